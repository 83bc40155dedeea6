package httpapi

import (
	"cmp"
	"errors"
	"net/http"
	"time"

	"leat/api"
	"leat/api/access"
	"leat/api/internal/entry"
	"leat/commands"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/priority"
	"leat/eventstore/spec"
	"leat/eventstore/supervise"
)

const maxPointWait = 30 * time.Second

var pointWaitParameters = []parameter{
	queryParameter[int64]("minOffset", "wait until the point has passed this offset, in the partition of that message, to read your own writes from its read model"),
	queryParameter[string]("wait", "how long to wait for minOffset before the response is busy; default 5s, at most 30s"),
}

// awaitPoint responds when the point has committed minOffset. It polls, because SQL callers commit without a broker.
func (s *server) awaitPoint(c *call) error {
	offset := domain.Offset(c.query.number("minOffset"))
	wait := cmp.Or(c.query.duration("wait"), 5*time.Second)
	if wait > maxPointWait {
		c.query.addError("wait", "must be at most %v", maxPointWait)
	}
	if c.query.err != nil {
		return c.query.err
	}
	backoff := supervise.Backoff{Min: 2 * time.Millisecond, Max: 100 * time.Millisecond}
	for deadline, pause := time.Now().Add(wait), time.Duration(0); ; {
		outcome, err := s.Queries.PointOutcome(c.ctx(), c.nameParam(), c.pathParam("point"), offset)
		if err != nil {
			return err
		}
		if outcome != "pending" || time.Now().After(deadline) {
			return s.respondWithWaitOutcome(c, offset, outcome)
		}
		s.Points.Flush(c.ctx(), c.nameParam(), c.pathParam("point"))
		supervise.Sleep(c.ctx(), pause) // no pause the first time: flushing pending commits may have been enough
		pause = backoff.Next(pause)
	}
}

// respondWithWaitOutcome responds with the outcome of waiting for an offset.
func (s *server) respondWithWaitOutcome(c *call, offset domain.Offset, outcome string) error {
	point, err := s.Queries.Point(c.ctx(), c.nameParam(), c.pathParam("point"))
	if err != nil {
		return err
	}
	if outcome != "pending" {
		wire := pointOf(&point)
		wire.Outcome = outcome
		return c.respond(http.StatusOK, wire)
	}
	e := domain.NewError(domain.Busy, "Point %s has not committed offset %d yet.", point.Name, offset)
	if point.Paused != "" {
		e.Message += " It is paused: " + point.Paused
	}
	e.RetryAfter = time.Second
	e.Resume = &point.Next
	return e
}

// patchPoint changes a replication point's settings. Setting a queue in which to park failed messages needs the right
// to publish to it.
func (s *server) patchPoint(c *call, patch api.PointPatch) error {
	if patch == (api.PointPatch{}) {
		return invalidFieldError("paused", "must be given, or match, maxAttempts, parkIn, holdKeys, retry, partitions, singleActive or expectedWait")
	}
	if patch.Paused != nil && !eventstore.IsLabel(*patch.Paused) {
		return invalidFieldError("paused", eventstore.LabelRule)
	}
	if patch.ParkIn != nil && *patch.ParkIn != "" {
		if err := s.authorizeEntry(c, entry.Park, c.nameParam(), *patch.ParkIn); err != nil {
			return err
		}
	}
	if err := s.authorizeHolding(c, patch); err != nil {
		return err
	}
	settings := commands.PointPatch{
		Match: patch.Match, MaxAttempts: patch.MaxAttempts, ParkIn: patch.ParkIn, Retry: patch.Retry, Partitions: patch.Partitions, SingleActive: patch.SingleActive,
		ExpectedWait: (*time.Duration)(patch.ExpectedWait), HoldKeys: patch.HoldKeys,
	}
	if settings != (commands.PointPatch{}) {
		s.Points.Flush(c.ctx(), c.nameParam(), c.pathParam("point")) // store pending commits first: a new generation ends the readers' leases
		err := s.Commands.AlterPoint(c.ctx(), c.actor, c.nameParam(), c.pathParam("point"), settings)
		s.Points.Changed()
		if err != nil || patch.Paused == nil {
			return err
		}
		c.mayHaveCommitted = true
	}
	return s.Points.Pause(c.ctx(), c.actor, c.nameParam(), c.pathParam("point"), *patch.Paused)
}

// authorizeHolding checks the right to begin holding keys in a queue. That restricts the queue's settings, which is not for
// someone who may only publish to it.
func (s *server) authorizeHolding(c *call, patch api.PointPatch) error {
	const need = access.Consume | access.Configure
	if patch.HoldKeys == nil && patch.ParkIn == nil || patch.HoldKeys != nil && !*patch.HoldKeys {
		return nil
	}
	point, err := s.Queries.Point(c.ctx(), c.nameParam(), c.pathParam("point"))
	if err != nil {
		return err
	}
	name := *cmp.Or(patch.ParkIn, &point.ParkIn)
	staysAsItIs := name == point.ParkIn && (point.HoldKeys || patch.HoldKeys == nil)
	if name == "" || staysAsItIs || s.hasRight(c, need, name) {
		return nil
	}
	if queue, err := s.Queries.Channel(c.ctx(), name); err != nil || queue.Mode != spec.FIFO {
		return err
	}
	return s.authorize(c, need, name)
}

var failPointDoc = operation{
	id: "failPoint", summary: "Count a failed attempt at the next message of a point, and apply its failure policy",
	description: "If the point parks the message and holds its key, the response is point_moved with the subcode parked: the reader has to " +
		"discard the messages that it has received, because they may have that key.",
	bodies: jsonBody[api.PointFailure](), responses: okResponses[api.PointOutcome]("What became of the message."),

	inputClass: priority.Settlement,
}

func (s *server) failPoint(c *call) error {
	var failure api.PointFailure
	if err := c.decodeBody(&failure); err != nil {
		return err
	}
	if failure.Offset == nil {
		return invalidFieldError("offset", "must be given: that of the message that failed")
	}
	s.Points.Flush(c.ctx(), c.nameParam(), c.pathParam("point"))
	outcome, delay, err := s.Commands.ReportFailure(c.ctx(), commands.PointFailure{
		Stream: c.nameParam(), Point: c.pathParam("point"), Actor: c.actor, Offset: *failure.Offset, Reason: failure.Reason,
		Lease: failure.Lease, Generation: failure.Generation, Reader: failure.Reader, ReportID: failure.ReportID,
	})
	if e, ok := errors.AsType[*domain.Error](err); ok && e.Code == domain.PointMoved {
		s.Points.Changed()
	}
	if err != nil {
		return err
	}
	return c.respond(http.StatusOK, api.PointOutcome{Outcome: outcome, RetryAfterSeconds: api.SecondsOf(delay)})
}

var skipPointDoc = operation{
	id: "skipPoint", summary: "Skip the next message of a point, and resume the point if it has stopped at that message",
	bodies: jsonBody[api.PointSkip](), responses: okResponses[api.Point]("The point as it is now."),
}

func (s *server) skipPoint(c *call) error {
	var skip api.PointSkip
	if err := c.decodeBody(&skip); err != nil {
		return err
	}
	if skip.Offset == nil {
		return invalidFieldError("offset", "must be given: that of the message to skip")
	}
	s.Points.Flush(c.ctx(), c.nameParam(), c.pathParam("point"))
	if err := s.Commands.SkipPoint(c.ctx(), c.actor, c.nameParam(), c.pathParam("point"), *skip.Offset, skip.Reason); err != nil {
		return err
	}
	s.Points.Changed()
	return s.respondWithPoint(c)
}
