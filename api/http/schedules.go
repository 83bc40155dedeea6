package httpapi

import (
	"errors"
	"net/http"
	"time"

	"leat/api"
	"leat/api/access"
	"leat/api/internal/entry"
	"leat/commands"
	"leat/eventstore/domain"
	"leat/queries"
)

var listSchedulesDoc = operation{
	id: "listSchedules", cacheable: true, summary: "List schedules by name, with their next run times",
	query:     []parameter{queryParameter[bool]("lastRun", "whether to look up how each schedule's last run has ended; default false")},
	responses: okResponses[api.ScheduleList]("The schedules of all channels that the user may publish to, or read."),
}

func (s *server) listSchedules(c *call) error {
	withLastRun := c.query.boolean("lastRun", false)
	if c.query.err != nil {
		return c.query.err
	}
	schedules, err := s.Queries.Schedules(c.ctx())
	if err != nil {
		return err
	}
	list := api.ScheduleList{Schedules: []api.Schedule{}}
	for i := range schedules {
		if s.Access.Check(c.identity, access.Publish|access.Read, schedules[i].Channel) != nil {
			continue
		}
		if !withLastRun {
			list.Schedules = append(list.Schedules, scheduleOf(&schedules[i]))
			continue
		}
		schedule, err := s.scheduleWithRuns(c, &schedules[i])
		if err != nil {
			return err
		}
		list.Schedules = append(list.Schedules, schedule)
	}
	return c.respond(http.StatusOK, list)
}

var declareScheduleDoc = operation{
	id: "declareSchedule", summary: "Create or update a schedule, which publishes a recurring message",
	description: "Who may publish to the channel may declare schedules for it.",
	bodies:      jsonBody[api.ScheduleSpec](),
	responses: []responseSpec{
		jsonResponse[api.Schedule](http.StatusCreated, "The schedule did not exist before."),
		jsonResponse[api.Schedule](http.StatusOK, "The schedule has these settings now."),
	},
}

func (s *server) declareSchedule(c *call) error {
	var spec api.ScheduleSpec
	if err := c.decodeBody(&spec); err != nil {
		return err
	}
	if err := s.authorizeEntry(c, entry.Publish, "", spec.Channel); err != nil {
		return err
	}
	if _, err := s.authorizedSchedule(c, access.Publish); err != nil && !errors.Is(err, &domain.Error{Code: domain.ScheduleNotFound}) {
		return err
	}
	wanted, err := commands.ScheduleSpecOf(c.pathParam("schedule"), spec)
	if err != nil {
		return err
	}
	created, err := s.Commands.DeclareSchedule(c.ctx(), c.actor, wanted)
	if err != nil {
		return err
	}
	c.mayHaveCommitted = true
	status := http.StatusOK
	if created {
		status = http.StatusCreated
	}
	schedule, err := s.authorizedSchedule(c, access.Publish)
	if err != nil {
		return err
	}
	return c.respond(status, scheduleOf(&schedule))
}

var getScheduleDoc = operation{
	id: "getSchedule", summary: "Get a schedule, with its next run times",
	responses: okResponses[api.Schedule]("The schedule."),
}

func (s *server) getSchedule(c *call) error {
	schedule, err := s.authorizedSchedule(c, access.Publish|access.Read)
	if err != nil {
		return err
	}
	response, err := s.scheduleWithRuns(c, &schedule)
	if err != nil {
		return err
	}
	return c.respond(http.StatusOK, response)
}

var alterScheduleDoc = operation{
	id: "alterSchedule", summary: "Pause a schedule, or resume it at its next regular time",
	description: "Who may publish to the channel may pause its schedules.",
	bodies:      jsonBody[api.SchedulePatch](),
	responses:   okResponses[api.Schedule]("The schedule."),
}

func (s *server) alterSchedule(c *call) error {
	var patch api.SchedulePatch
	if err := c.decodeBody(&patch); err != nil {
		return err
	}
	if _, err := s.authorizedSchedule(c, access.Publish); err != nil {
		return err
	}
	if patch.Paused == nil {
		return invalidFieldError("paused", "must be given")
	}
	if err := s.Commands.PauseSchedule(c.ctx(), c.actor, c.pathParam("schedule"), *patch.Paused); err != nil {
		return err
	}
	c.mayHaveCommitted = true
	return s.getSchedule(c)
}

var deleteScheduleDoc = operation{
	id: "deleteSchedule", summary: "Delete a schedule; its messages stay",
	responses: []responseSpec{{status: http.StatusNoContent, doc: "The schedule is deleted."}},
}

func (s *server) deleteSchedule(c *call) error {
	if _, err := s.authorizedSchedule(c, access.Publish); err != nil {
		return err
	}
	if err := s.Commands.DeleteSchedule(c.ctx(), c.actor, c.pathParam("schedule")); err != nil {
		return err
	}
	c.w.WriteHeader(http.StatusNoContent)
	return nil
}

var runScheduleDoc = operation{
	id: "runSchedule", summary: "Publish the message of a schedule now; its regular times stay as they are",
	description: "Who may publish to the channel may run its schedules.",
	responses:   []responseSpec{jsonResponse[api.Published](http.StatusCreated, "The message is stored.")},
}

func (s *server) runSchedule(c *call) error {
	if _, err := s.authorizedSchedule(c, entry.Publish.Target()); err != nil {
		return err
	}
	published, err := s.Commands.RunSchedule(c.ctx(), c.actor, c.pathParam("schedule"))
	if err != nil {
		return err
	}
	return c.respond(http.StatusCreated, publishedOf(published))
}

// authorizedSchedule returns the schedule of the path, if the user has the right on its channel.
func (s *server) authorizedSchedule(c *call, need access.Right) (queries.Schedule, error) {
	schedule, err := s.Queries.Schedule(c.ctx(), c.pathParam("schedule"))
	if err == nil {
		err = s.authorizeHidingNames(c, need, schedule.Channel)
	}
	return schedule, err
}

// upcomingRunCount is the number of upcoming run times in a response.
const upcomingRunCount = 5

// upcomingRuns is never empty, because released clients read its first item.
func upcomingRuns(s *queries.Schedule) []time.Time {
	next, err := commands.NextRuns(s.Cron, s.Zone, s.NextAt, upcomingRunCount+1)
	if err != nil { // declared by a newer release with unknown syntax; show only the stored next run
		return []time.Time{s.NextAt.UTC()}
	}
	if s.Paused != "" && len(next) > 1 {
		return next[1:] // the first is the current time
	}
	return next[:min(len(next), upcomingRunCount)]
}

func scheduleOf(s *queries.Schedule) api.Schedule {
	return api.Schedule{
		Schedule: s.Name, Cron: s.Cron, Zone: s.Zone, Channel: s.Channel, RoutingKey: s.RoutingKey,
		Content: api.ResponseContent(s.Payload, s.ContentType, s.Headers), Priority: s.Priority, TTL: api.Duration(s.TTL),
		Next: upcomingRuns(s), DueAt: utcOrNil(s.DueAt), MessageID: s.MessageID, Failure: s.Failure, FailedAt: utcOrNil(s.FailedAt),
		Actor: s.Actor, DeclaredAt: s.DeclaredAt.UTC(),
		Overlap: s.Overlap, Paused: s.Paused, SkippedSince: utcOrNil(s.SkippedSince), SkippedFor: s.SkippedFor,
	}
}
