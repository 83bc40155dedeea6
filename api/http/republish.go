package httpapi

import (
	"cmp"
	"context"
	"maps"
	"net/http"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"leat/api"
	"leat/api/access"
	"leat/commands"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/queries"
)

var republishDoc = operation{
	id: "republish", summary: "Republish a range of a channel's past messages",
	description: "The target gets new messages in the old order. They have the payloads, origins, headers, keys and priorities of the old ones, " +
		"but not their times, and they follow the links of the target. The request ends when the whole range is published. If it ends " +
		"earlier, the new messages stay, and you can resume the republish. Then no message is missed or repeated. " +
		"With ackedBy, ids, again or skipRecalled it is a recall, which copies no message into a queue in which it still waits. " +
		"A recall of a queue into itself has again, skipLinks and skipRecalled by default, and in a FIFO queue it may need newer. " +
		"The user needs the rights read and recover on the source, and publish on the target. Without publish, a queue can still be " +
		"republished into itself, but the copies follow no links.",
	bodies: jsonBody[api.RepublishRequest](),
	responses: []responseSpec{
		jsonResponse[api.Republish](http.StatusOK, "The finished republish."),
		{http.StatusOK, "If Accept asks for NDJSON: a line with the republish at its start and after each step. The last line is the response.", nil, ndjsonType},
	},
}

// republishBody tells the options that a request omits from those that it turns off.
type republishBody struct {
	api.RepublishRequest
	Again        *bool `json:"again"`
	SkipRecalled *bool `json:"skipRecalled"`
	SkipLinks    *bool `json:"skipLinks"`
}

func (s *server) republish(c *call) error {
	wire := republishBody{IDs: new([]domain.MessageID)} // only null makes the pointer nil
	if err := c.decodeBody(&wire); err != nil {
		return err
	}
	c.op.readOnly = wire.DryRun
	skipLinks, err := s.authorizeRepublish(c, wire.Source, wire.Target)
	if err != nil {
		return err
	}
	req := commands.RepublishRequest{
		Source: wire.Source, Target: wire.Target, Actor: c.actor, From: wire.From, To: wire.To, FromOffset: wire.FromOffset,
		ToOffset: wire.ToOffset, Rate: wire.Rate, DryRun: wire.DryRun, Wait: time.Duration(wire.Wait),
		AckedBy: *cmp.Or(wire.AckedBy, new(string)), Again: wire.Again, SkipLinks: wire.SkipLinks, SkipRecalled: wire.SkipRecalled, Newer: wire.Newer,
	}
	if skipLinks {
		req.SkipLinks = new(true)
	}
	switch {
	case wire.IDs == nil: // many encoders write an empty list as null, which must not select all messages
		return invalidFieldError("ids", "must not be null: an empty list selects no message, and without the field all are selected")
	case wire.AckedBy != nil && req.AckedBy == "":
		return invalidFieldError("ackedBy", "must not be empty")
	case wire.Limit < 0 || wire.Limit > maxPreviewLimit:
		return invalidFieldError("limit", "must be from 1 to %d", maxPreviewLimit)
	}
	req.IDs = *wire.IDs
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
	warning, err := s.Queries.RepublishWarning(c.ctx(), req.Source, req.Target, isOn(req.SkipLinks))
	if err != nil {
		return err
	}
	withWarning := func(r eventstore.Republish) api.Republish {
		republish := republishOf(r)
		if !r.SkipLinks || r.Source != r.Target { // a recall skips the links by default
			republish.Warning = warning
		}
		return republish
	}
	if req.DryRun && (req.AckedBy != "" || req.IDs != nil || isOn(req.Again) || isOn(req.SkipRecalled)) {
		return s.previewRecall(c, req, cmp.Or(wire.Limit, defaultPreviewLimit), withWarning)
	}
	return runWithProgress(c, withWarning, func(progress func(eventstore.Republish)) (eventstore.Republish, error) {
		req.Progress = progress
		return s.Commands.Republish(c.ctx(), req)
	})
}

func isOn(option *bool) bool { return option != nil && *option }

// The default and the maximum number of messages that the preview of a recall lists.
const (
	defaultPreviewLimit = 1000
	maxPreviewLimit     = 100_000
)

// previewRecall answers the dry run of a recall.
func (s *server) previewRecall(c *call, req commands.RepublishRequest, limit int, toWire func(eventstore.Republish) api.Republish) error {
	if err := s.auditRead(c, 0, req.Source); err != nil {
		return err
	}
	preview := &api.RecallPreview{Messages: []api.RecalledMessage{}, Effects: []api.ChannelEffects{}}
	effects := s.Queries.CountEffects()
	counting, ctx := errgroup.WithContext(c.ctx()) // counts the effects of one page while the next is selected
	counting.SetLimit(1)
	req.Describe = limit
	req.Selected = func(ids []domain.MessageID, described []commands.SelectedMessage) error {
		for _, m := range described {
			if m.AckedAt != nil {
				m.AckedAt = new(m.AckedAt.UTC())
			}
			preview.Messages = append(preview.Messages, api.RecalledMessage{
				MessageID: m.ID, RoutingKey: m.RoutingKey, AckedBy: m.AckedBy, AckedAt: m.AckedAt, Recalled: m.Recalled, Newer: m.Newer,
			})
		}
		counting.Go(func() error { return effects.Add(c.scanContext(), ids) })
		return context.Cause(ctx)
	}
	req.Reached = func(all map[string]commands.RepublishDestination) {
		preview.Destinations = s.visibleDestinations(c, all)
	}
	return runWithProgress(c, func(r api.Republish) api.Republish { return r }, func(progress func(api.Republish)) (api.Republish, error) {
		if progress != nil {
			req.Progress = func(r eventstore.Republish) { progress(toWire(r)) }
		}
		done, err := s.Commands.Republish(c.ctx(), req)
		err = cmp.Or(counting.Wait(), err)
		var hidden int64
		for _, channel := range slices.Sorted(maps.Keys(effects.ByChannel)) {
			if s.hasRight(c, access.Read, channel) {
				preview.Effects = append(preview.Effects, api.ChannelEffects{Channel: channel, Messages: effects.ByChannel[channel]})
			} else {
				hidden += effects.ByChannel[channel]
			}
		}
		if hidden > 0 {
			preview.Effects = append(preview.Effects, api.ChannelEffects{Messages: hidden})
		}
		result := toWire(done)
		result.Preview = preview
		preview.Behind = effects.Behind
		return result, err
	})
}

// visibleDestinations lists the channels that the caller may see, and adds up the copies in the others.
func (s *server) visibleDestinations(c *call, all map[string]commands.RepublishDestination) []api.RecallDestination {
	visible := []api.RecallDestination{}
	hidden := api.RecallDestination{}
	for _, channel := range slices.Sorted(maps.Keys(all)) {
		if d := all[channel]; s.hasRight(c, access.OnChannel, channel) {
			visible = append(visible, api.RecallDestination{Channel: channel, Copies: d.Copies, Waiting: d.Waiting, Full: d.Full})
		} else {
			hidden.Copies += d.Copies
		}
	}
	if hidden.Copies > 0 {
		return append(visible, hidden)
	}
	return visible
}

var resumeRepublishDoc = operation{
	id: "resumeRepublish", summary: "Resume a republish where it stopped",
	description: "If another client still runs the republish, that client gets republish_taken and stops. A finished republish stays as it is.",
	responses: []responseSpec{
		jsonResponse[api.Republish](http.StatusOK, "The finished republish, with the results of all runs."),
		{http.StatusOK, "If Accept asks for NDJSON: a line with the republish after each step.", nil, ndjsonType},
	},
}

func (s *server) resumeRepublish(c *call) error {
	republish, err := s.findRepublish(c)
	if err == nil {
		err = s.authorizeResume(c, &republish)
	}
	if err != nil {
		return err
	}
	return runWithProgress(c, republishOf, func(progress func(eventstore.Republish)) (eventstore.Republish, error) {
		return s.Commands.ResumeRepublish(c.ctx(), commands.ResumeRequest{ID: republish.ID, Actor: c.actor, Progress: progress})
	})
}

var listRepublishesDoc = operation{
	id: "listRepublishes", cacheable: true, summary: "List republishes, the newest first",
	query:     withPagingParameters(),
	responses: okResponses[api.RepublishPage]("A page of republishes."),
}

func (s *server) listRepublishes(c *call) error {
	q := &c.query
	filter := queries.RepublishesFilter{Cursor: q.text("cursor"), Limit: q.limit(queries.MaxLimit)}
	if q.err != nil {
		return q.err
	}
	republishes, next, err := s.Queries.Republishes(c.ctx(), filter)
	if err != nil {
		return err
	}
	page := api.RepublishPage{Republishes: make([]api.Republish, len(republishes)), NextCursor: c.cursorWithLogID(next)}
	for i := range republishes {
		page.Republishes[i] = republishOf(republishes[i])
	}
	if page.Omitted, err = s.Queries.Pruned(c.ctx(), time.Time{}, time.Time{}); err != nil {
		return err
	}
	return c.respond(http.StatusOK, page)
}

var getRepublishDoc = operation{
	id: "getRepublish", summary: "Get a republish and its progress",
	responses: okResponses[api.Republish]("The republish."),
}

func (s *server) getRepublish(c *call) error {
	republish, err := s.findRepublish(c)
	if err == nil {
		err = s.authorizeHidingNames(c, access.Read, republish.Source)
	}
	if err == nil {
		err = s.authorizeHidingNames(c, access.OnChannel, republish.Target)
	}
	if err != nil {
		return err
	}
	return c.respond(http.StatusOK, republishOf(republish))
}

// findRepublish returns the republish with the {id} of the path. For text that is not an id, the error is
// republish_not_found.
func (s *server) findRepublish(c *call) (eventstore.Republish, error) {
	id, err := domain.ParsePosition(c.pathParam("id"))
	if err != nil {
		return eventstore.Republish{}, domain.NewError(domain.RepublishNotFound, "There is no republish %.300q.", c.pathParam("id"))
	}
	return s.Queries.Republish(c.ctx(), id)
}

func republishOf(r eventstore.Republish) api.Republish {
	var goneUntil *time.Time
	if !r.GoneUntil.IsZero() {
		goneUntil = new(r.GoneUntil.UTC())
	}
	return api.Republish{
		ID: r.ID, Source: r.Source, Target: r.Target, From: r.From, To: r.To, Rate: r.Rate, Messages: r.Messages, Bytes: r.Bytes,
		Copies: r.Copies, Dead: r.Dead, Unroutable: r.Unroutable, Gone: r.Gone, Done: r.Done, Finished: r.Finished,
		StartedAt: r.StartedAt.UTC(), ChangedAt: r.ChangedAt.UTC(), AckedBy: r.AckedBy, Again: r.Again, SkipLinks: r.SkipLinks,
		SkipRecalled: r.SkipRecalled, Waiting: r.Waiting, Superseded: r.Superseded, Recalled: r.Recalled, GoneUntil: goneUntil,
		Newer: r.Newer, NewerMessages: r.NewerMessages, Stalled: r.Stalled,
	}
}
