package httpapi

import (
	"net/http"
	"time"

	"leat/api"
	"leat/commands"
	"leat/eventstore"
	"leat/queries"
)

var republishDoc = operation{
	id: "republish", summary: "Republish a range of a channel's past messages",
	about: "The target gets new messages in the old order. They have the payloads, origins, headers, keys and priorities of the old ones, " +
		"but not their times, and they follow the links of the target. The request ends when the whole range is published. If it ends " +
		"earlier, the new messages stay, and you can resume the republish. Then no message is missed or repeated.",
	bodies: takes[api.RepublishRequest](),
	responses: []response{
		gives[api.Republish](http.StatusOK, "The finished republish."),
		{http.StatusOK, "If Accept asks for NDJSON: a line with the republish at its start and after each step. The last line is the response.", nil, ndjsonType},
	},
}

func (s *server) republish(c *call) error {
	var wire api.RepublishRequest
	if err := c.decode(&wire); err != nil {
		return err
	}
	req := commands.RepublishRequest{
		Source: wire.Source, Target: wire.Target, Actor: c.actor, From: wire.From, To: wire.To, FromOffset: wire.FromOffset,
		ToOffset: wire.ToOffset, Rate: wire.Rate, DryRun: wire.DryRun, Wait: time.Duration(wire.Wait),
	}
	if wire.Since != nil {
		req.Since = *wire.Since
	}
	if wire.Until != nil {
		req.Until = *wire.Until
	}
	if wire.Key != nil {
		pattern, err := parsePattern("key", *wire.Key)
		if err != nil {
			return err
		}
		req.Pattern = pattern
	}
	return inSteps(c, republishOf, func(progress func(eventstore.Republish)) (eventstore.Republish, error) {
		req.Progress = progress
		return s.Commands.Republish(c.ctx(), req)
	})
}

var resumeRepublishDoc = operation{
	id: "resumeRepublish", summary: "Resume a republish where it stopped",
	about: "If another client still runs the republish, that client gets republish_taken and stops. A finished republish stays as it is.",
	responses: []response{
		gives[api.Republish](http.StatusOK, "The finished republish, with the results of all runs."),
		{http.StatusOK, "If Accept asks for NDJSON: a line with the republish after each step.", nil, ndjsonType},
	},
}

func (s *server) resumeRepublish(c *call) error {
	id, err := republishID(c)
	if err != nil {
		return err
	}
	return inSteps(c, republishOf, func(progress func(eventstore.Republish)) (eventstore.Republish, error) {
		return s.Commands.ResumeRepublish(c.ctx(), commands.ResumeRequest{ID: id, Actor: c.actor, Progress: progress})
	})
}

var listRepublishesDoc = operation{
	id: "listRepublishes", shared: true, summary: "List republishes, the newest first",
	query:     paging(),
	responses: ok[api.RepublishPage]("A page of republishes."),
}

func (s *server) listRepublishes(c *call) error {
	page, err := s.republishPage(c)
	if err != nil {
		return err
	}
	return c.respond(http.StatusOK, page)
}

func (s *server) republishPage(c *call) (api.RepublishPage, error) {
	q := &c.query
	filter := queries.RepublishesFilter{Cursor: q.text("cursor"), Limit: q.limit(queries.MaxLimit)}
	if q.err != nil {
		return api.RepublishPage{}, q.err
	}
	republishes, next, err := s.Queries.Republishes(c.ctx(), filter)
	if err != nil {
		return api.RepublishPage{}, err
	}
	page := api.RepublishPage{Republishes: make([]api.Republish, len(republishes)), NextCursor: c.cursor(next)}
	for i := range republishes {
		page.Republishes[i] = republishOf(republishes[i])
	}
	return page, nil
}

var getRepublishDoc = operation{
	id: "getRepublish", summary: "Get a republish and its progress",
	responses: ok[api.Republish]("The republish."),
}

func (s *server) getRepublish(c *call) error {
	id, err := republishID(c)
	if err != nil {
		return err
	}
	republish, err := s.Queries.Republish(c.ctx(), id)
	if err != nil {
		return err
	}
	return c.respond(http.StatusOK, republishOf(republish))
}

// republishID reads the {id} of the path. For text that is not an id, the error is
// republish_not_found.
func republishID(c *call) (eventstore.Position, error) {
	id, err := eventstore.ParsePosition(c.param("id"))
	if err != nil {
		return 0, eventstore.NewError(eventstore.RepublishNotFound, "There is no republish %.300q.", c.param("id"))
	}
	return id, nil
}

func republishOf(r eventstore.Republish) api.Republish {
	return api.Republish{
		ID: r.ID, Source: r.Source, Target: r.Target, From: r.From, To: r.To, Rate: r.Rate, Messages: r.Messages, Bytes: r.Bytes,
		Copies: r.Copies, Dead: r.Dead, Unroutable: r.Unroutable, Gone: r.Gone, Done: r.Done, Finished: r.Finished,
		StartedAt: r.StartedAt.UTC(), ChangedAt: r.ChangedAt.UTC(),
	}
}
