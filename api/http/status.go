package httpapi

import (
	"math"
	"net/http"
	"time"

	"leat/api"
	"leat/eventstore"
	"leat/eventstore/priority"
	"leat/projections"
)

var getStatusDoc = operation{
	id: "getStatus", cacheable: true, summary: "Get the state of the broker and its database",
	responses: okResponses[api.Status]("The status."),
}

func (s *server) getStatus(c *call) error {
	status, err := s.Queries.Status(c.ctx())
	if err != nil {
		return err
	}
	identity, err := s.Queries.LogIdentity(c.ctx())
	if err != nil {
		return err
	}
	wire := api.Status{
		Identity:        api.LogIdentity(identity),
		Version:         s.Version,
		StartedAt:       s.started,
		DatabaseURL:     s.DatabaseURL,
		Open:            s.Access.Open(),
		Database:        api.Database{ServerVersion: status.ServerVersion, Name: status.Database, StartedAt: status.StartedAt.UTC(), Now: status.Now.UTC()},
		LastPosition:    status.LastPosition,
		SettledPosition: status.SettledPosition,
		SettledHolder:   blockingSessionOf(status.SettledHolder),
		PartitionedTo:   status.PartitionedTo,
		Checkpoint:      status.Checkpoint,
		CheckpointAt:    utcOrNil(status.CheckpointAt),
		ViewsAlive:      status.ViewsAlive,
		OpenCircuits:    status.OpenCircuits,
		Paused:          status.Paused,
		PausedSchedules: status.PausedSchedules,
		FullQueues:      status.FullQueues,
		Unplaced:        status.Unplaced,
		Horizon:         blockingSessionOf(status.Horizon),
		Tasks:           []api.Task{},
		Sessions:        make([]api.Sessions, len(status.Sessions)),
		Tail:            s.Tail(status.WALEnd),
		Brokers:         make([]api.Broker, len(status.Brokers)),
	}
	if wire.Disk, err = s.Disk(c.ctx()); err != nil {
		return err
	}
	if wire.Configuration, err = s.appliedConfiguration(c.ctx()); err != nil {
		return err
	}
	if a := status.Archive; a != nil {
		wire.Archive = &api.Archive{
			Location: a.Location, To: a.To, Files: a.Files, LagSeconds: api.SecondsOf(a.Lag), IntervalSeconds: api.SecondsOf(a.Interval),
			PendingErasures: a.Erasures, LastErasureEnd: a.LastErasureEnd, Failure: a.Failure, NeedsTakeover: a.NeedsTakeover, DamagedFiles: a.DamagedFiles,
		}
	}
	wire.NightlyArchives = make([]api.NightlyArchive, len(status.NightlyArchives))
	for i, a := range status.NightlyArchives {
		wire.NightlyArchives[i] = nightlyArchiveOf(a)
	}
	if status.Restored != nil {
		wire.Restored = &api.Restored{Position: status.Restored.Position, At: status.Restored.At.UTC()}
	}
	if which := status.Copy; which != nil {
		wire.Copy = &api.Copy{ID: which.ID, Position: which.Position, NeedsTakeover: which.NeedsTakeover, TakenOverAt: utcOrNil(which.TakenOverAt)}
	}
	if !status.ViewsAlive {
		wire.Rebuild = &api.Progress{Done: status.Rebuild.Done, Total: status.Rebuild.Total}
	}
	for _, b := range status.Backfills {
		wire.Backfills = append(wire.Backfills, api.Backfill{Name: b.Name, Done: b.Done, Total: b.Total})
	}
	if wire.Projections, err = s.projections(c.ctx()); err != nil {
		return err
	}
	for _, t := range s.Tasks.List() {
		wire.Tasks = append(wire.Tasks, taskOf(t))
	}
	for i, b := range status.Brokers {
		wire.Brokers[i] = api.Broker{ID: b.ID, Since: b.Since.UTC()}
	}
	for i, n := range status.Sessions {
		wire.Sessions[i] = api.Sessions{Application: n.Application, Count: n.Count}
	}
	return c.respond(http.StatusOK, wire)
}

var getDoctorDoc = operation{
	id: "getDoctor", cacheable: true, summary: "Diagnose database problems and suggest fixes",
	responses: okResponses[api.Examination]("The examination. Its status is 200 even if something is wrong."),
}

func (s *server) runDoctor(c *call) error { return c.respond(http.StatusOK, s.Examine(c.ctx())) }

func taskOf(t eventstore.Task) api.Task {
	task := api.Task{Name: t.Name, TookSeconds: api.SecondsOf(t.Took), Failed: t.Failed, SucceededAt: t.SucceededAt.UTC()}
	if !t.StartedAt.IsZero() {
		task.StartedAt = utcOrNil(&t.StartedAt)
	}
	if t.Err != nil {
		task.Error = t.Err.Error()
	}
	return task
}

func blockingSessionOf(h *eventstore.Holder) *api.Holder {
	if h == nil {
		return nil
	}
	holder := api.Holder(*h)
	holder.Since = utcOrNil(h.Since)
	return &holder
}

var verifyViewsDoc = operation{
	id: "verifyProjections", summary: "Compare the queue views with the log, message by message", readOnly: true,
	bodies: optionalJSONBody[struct{}](),
	query: []parameter{
		queryParameter[bool]("fromCheckpoint", "compare only the events since the last checkpoint of the queue views; default false"),
		queryParameter[int]("limit", "maximum number of differences, 1 to 1000; default 100"),
	},
	responses: okResponses[api.VerifyResult]("The differences."),
}

func (s *server) verifyViews(c *call) error {
	fromCheckpoint := c.query.boolean("fromCheckpoint", false)
	limit := c.query.limit(1000)
	if c.query.err != nil {
		return c.query.err
	}
	if limit == 0 {
		limit = 100
	}
	var none struct{}
	if err := c.decodeBody(&none); err != nil {
		return err
	}
	differences, err := s.Views.Verify(priority.With(c.ctx(), priority.Verification), fromCheckpoint, limit)
	if err != nil {
		return err
	}
	result := Verified(differences)
	if result.Missing, err = s.Queries.MissingRanges(c.ctx(), 1, math.MaxInt64); err != nil {
		return err
	}
	return c.respond(http.StatusOK, result)
}

// Verified builds the API response from the differences found between the queue views and the log.
func Verified(found []projections.Difference) api.VerifyResult {
	result := api.VerifyResult{Equal: len(found) == 0, Differences: make([]api.Difference, len(found))}
	for i, d := range found {
		result.Differences[i] = api.Difference{ChannelID: d.ChannelID, MessageID: d.MessageID, View: d.View, Log: d.Log}
	}
	return result
}

var rebuildViewsDoc = operation{
	id: "rebuildProjections", summary: "Rebuild the queue views from the log; polls and settlements can fail with views_rebuilding meanwhile",
	description: "The rebuild begins when no open transaction uses the views. Until then, other requests continue. If transactions keep overlapping, new ones wait for a few seconds.",
	bodies:      optionalJSONBody[struct{}](),
	query: []parameter{
		queryParameter[api.Duration]("wait", "how long to wait for open transactions that use the views; default 5s. After that the response is busy, and names the session"),
	},
	responses: okResponses[api.RebuildResult]("The queue views are complete again."),
}

func (s *server) rebuildViews(c *call) error {
	wait := c.query.duration("wait")
	if c.query.err != nil {
		return c.query.err
	}
	var none struct{}
	if err := c.decodeBody(&none); err != nil {
		return err
	}
	started := time.Now()
	messages, err := s.Views.RebuildAs(c.ctx(), wait, c.actor)
	if err != nil {
		return err
	}
	return c.respond(http.StatusOK, api.RebuildResult{Messages: messages, TookSeconds: api.SecondsOf(time.Since(started))})
}
