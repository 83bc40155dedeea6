package httpapi

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"

	"leat/api"
	"leat/api/access"
	"leat/api/internal/entry"
	"leat/api/internal/strict"
	"leat/commands"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/literal"
	"leat/eventstore/spec"
	"leat/queries"
)

// deadLetterParameters returns the query parameters that filter dead letters, followed by the given ones. values.deadLetters
// parses the filters.
func deadLetterParameters(more ...parameter) []parameter {
	return append([]parameter{
		queryParameter[string]("routingKey", "only dead letters with this routing key"),
		queryParameter[string]("reason", "only dead letters with this reason: "+strings.Join(eventstore.DeathReasons(), ", ")),
		queryParameter[string]("detail", "only dead letters whose last consumer gave this reason; empty: it gave none"),
		queryParameter[string]("errorClass", "only dead letters whose last consumer gave this error class; empty: it gave none"),
		queryParameter[string]("diedAfter", "only messages dead-lettered at this time or later (RFC 3339)"),
		queryParameter[string]("diedBefore", "only messages dead-lettered before this time (RFC 3339)"),
	}, more...)
}

func (v *queryValues) deadLettersFilter() queries.DeadLettersFilter {
	return queries.DeadLettersFilter{
		RoutingKey: v.optionalText("routingKey"),
		Reason:     v.keyword("reason", eventstore.DeathReasons()...),
		Detail:     v.optionalText("detail"),
		ErrorClass: v.optionalText("errorClass"),
		DiedAfter:  v.time("diedAfter"),
		DiedBefore: v.time("diedBefore"),
		Limit:      v.limit(queries.MaxLimit),
	}
}

var groupDeadLettersDoc = operation{
	id: "groupDeadLetters", cacheable: true, summary: "Count the dead letters of all queues by queue and reason, the largest groups first",
	description: "To list or recover exactly a group, filter by its reason, detail and errorClass, empty where the group has none. The broker counts for about a second; complete tells whether it has counted all.",
	query: deadLetterParameters(
		queryParameter[string]("channel", "only dead letters of this queue; default: of all queues whose dead letters the user may see"),
		queryParameter[string]("by", "reason (the default); cause: divides the groups by values that repeat, such as status codes; errorClass: ignores the details; routingKey: divides the groups by routing key, too"),
		queryParameter[string]("cursor", "nextCursor of the page before"),
		queryParameter[int]("limit", "maximum number of groups, 1 to 1000; default 100"),
		queryParameter[string]("like", "id of a dead letter: only its group, which decides the channel; excludes reason and errorClass")),
	responses: okResponses[api.DeadLetterGroups]("The groups."),
}

func (s *server) groupDeadLetters(c *call) (err error) {
	q := &c.query
	filter := queries.DeadLetterGroupsFilter{DeadLettersFilter: q.deadLettersFilter(), Queue: q.nonEmptyText("channel")}
	filter.Cursor = q.text("cursor")
	switch literal.Keyword(q.text("by"), "reason", "cause", "errorClass", "routingKey") {
	case "cause":
		filter.ByCause = true
	case "errorClass":
		filter.ByClass = true
	case "routingKey":
		filter.ByKey = true
	case "", "reason":
	default:
		q.addError("by", "must be reason, cause, errorClass or routingKey")
	}
	like := q.nonEmptyText("like")
	if q.err != nil {
		return q.err
	}
	if like != "" {
		if err := s.narrowToGroupOf(c, like, &filter); err != nil {
			return err
		}
	}
	if filter.Queue != "" {
		err = s.authorize(c, access.Recover|access.Read, filter.Queue)
	} else {
		filter.Channels, _, err = s.permittedChannels(c, access.Recover|access.Read, "")
	}
	if err != nil {
		return err
	}
	found, err := s.Queries.DeadLetterGroups(c.ctx(), filter)
	if err != nil {
		return err
	}
	groups := api.DeadLetterGroups{Groups: make([]api.DeadLetterGroup, len(found.Groups)), Messages: found.Messages, Complete: found.Complete}
	unlisted := found.Messages
	for i, g := range found.Groups {
		unlisted -= g.Messages
		groups.Groups[i] = api.DeadLetterGroup{
			Channel: g.Channel, Reason: g.Reason, ErrorClass: g.ErrorClass, Detail: g.Detail, RoutingKey: g.RoutingKey,
			Messages: g.Messages, FirstAt: g.FirstAt.UTC(), LastAt: g.LastAt.UTC(), LastMessageID: g.LastMessage, PartOf: g.PartOf,
		}
	}
	if like != "" {
		groups.Messages -= unlisted
		return c.respond(http.StatusOK, groups)
	}
	if found.Next != "" {
		groups.NextCursor = c.cursorWithLogID(found.Next)
		groups.Omitted = []api.Omission{omittedByLimit(len(found.Groups))}
	}
	errorQueues, err := s.Queries.ErrorQueueBacklogs(c.ctx(), filter.Queue)
	if err != nil {
		return err
	}
	groups.ErrorQueues = s.errorQueuesOf(c, errorQueues)
	return c.respond(http.StatusOK, groups)
}

// narrowToGroupOf makes a filter select the group of one dead letter.
func (s *server) narrowToGroupOf(c *call, messageID string, filter *queries.DeadLetterGroupsFilter) error {
	id, err := domain.ParseMessageID(messageID)
	if err != nil {
		return invalidFieldError("like", "must be a message id")
	}
	if filter.Reason != "" || filter.ErrorClass != nil {
		return invalidFieldError("like", "cannot be given with reason or errorClass")
	}
	m, err := s.Queries.Message(c.ctx(), id)
	if err != nil {
		return err
	}
	if err := s.authorizeHidingNames(c, access.Recover|access.Read, m.Channel); err != nil {
		return err
	}
	if filter.Queue != "" && filter.Queue != m.Channel {
		return domain.NewError(domain.MessageNotFound, "Queue %s has no message %d.", filter.Queue, id)
	}
	if m.State != queries.Dead {
		return domain.NewError(domain.MessageNotDead, "Message %d is no dead letter: its state is %s.", id, stateName(m.State))
	}
	filter.Queue = m.Channel
	filter.Reason = m.Reason
	filter.ErrorClass = &m.ErrorClass
	filter.Like = &m.Detail
	return nil
}

var listDeadLettersDoc = operation{
	id: "listDeadLetters", summary: "List the dead letters of a queue, by message id", description: asOfDescription, readsMessages: true,
	query:     withPagingParameters(deadLetterParameters(asOfParameter(), payloadParameter, payloadLimitParameter)...),
	responses: append(okResponses[api.DeadLetterPage]("A page of dead letters."), csvResponse),
}

func (s *server) listDeadLetters(c *call) error {
	q := &c.query
	filter := q.deadLettersFilter()
	filter.Cursor = q.text("cursor")
	filter.Payload = q.payloadLimit()
	if q.err != nil {
		return q.err
	}
	var err error
	if filter.AsOf, err = s.resolveAsOf(c); err != nil {
		return err
	}
	if c.wantsCSV() {
		return s.exportDeadLetters(c, filter)
	}
	messages, next, err := s.Queries.DeadLetters(c.ctx(), c.nameParam(), filter)
	if err != nil {
		return err
	}
	page := api.DeadLetterPage{DeadLetters: s.queuedMessages(c, messages, filter.Payload > 0), NextCursor: c.cursorWithLogID(next)}
	if len(messages) == 0 && filter.Cursor == "" && filter.AsOf == nil {
		if page.ErrorQueues, err = s.visibleErrorQueues(c); err != nil {
			return err
		}
	}
	return c.respond(http.StatusOK, page)
}

const progressResponseDoc = "If Accept asks for NDJSON: a line with the results so far after each step. The last line is the response."

var recoverDeadLettersDoc = operation{
	id: "recoverDeadLetters", summary: "Recover or redrive dead letters, in batches of about 100,000",
	bodies: jsonBody[api.RecoverRequest](),
	responses: []responseSpec{
		jsonResponse[api.RecoverResult](http.StatusOK, "The result for all selected dead letters. If the request ends earlier, the steps before its end stay done."),
		{http.StatusOK, progressResponseDoc, nil, ndjsonType},
	},
}

func (s *server) recoverDeadLetters(c *call) error {
	var wire api.RecoverRequest
	if err := c.decodeBody(&wire); err != nil {
		return err
	}
	chosen, err := c.deadLetterSelection(wire.IDs, wire.Filter, wire.All)
	if err != nil {
		return err
	}
	chosen.DryRun, c.op.readOnly = wire.DryRun, wire.DryRun
	req := commands.RecoverRequest{
		DeadLetters: chosen, TTL: time.Duration(wire.TTL), Overtake: wire.Overtake, CloseCircuits: wire.CloseCircuits, RenewTTL: wire.RenewTTL,
		LetExpire: wire.LetExpire, OpenedBefore: wire.OpenedBefore,
	}
	if wire.To != nil {
		if *wire.To == "" {
			return invalidFieldError("to", "must not be empty: leave it out to recover into the queue itself")
		}
		if err := s.authorizeEntry(c, entry.Redrive, chosen.Queue, *wire.To); err != nil {
			return err
		}
		req.To = *wire.To
	}
	var errorQueues []string
	resultOf := func(r commands.DeadLettersResult) api.RecoverResult { return recoverResultOf(r, errorQueues) }
	return runWithProgress(c, resultOf, func(progress func(commands.DeadLettersResult)) (commands.DeadLettersResult, error) {
		req.Progress = progress
		result, err := s.Commands.Recover(c.ctx(), req)
		if err == nil && result.Done == 0 {
			errorQueues, err = s.visibleErrorQueues(c)
		}
		return result, err
	})
}

var correctDeadLetterDoc = operation{
	id: "correctDeadLetter", summary: "Replace a dead letter with a corrected message; the log keeps both",
	description: "The caller also needs the right publish on the channel that gets the correction. A repeated request gets message_not_dead, and publishes nothing.",
	bodies:      jsonBody[api.CorrectRequest](),
	responses:   []responseSpec{jsonResponse[api.CorrectResult](http.StatusCreated, "The correction is stored, and the dead letter has left its queue.")},
}

func (s *server) correctDeadLetter(c *call) error {
	id, err := messageIDParam(c)
	if err != nil {
		return err
	}
	var wire api.CorrectRequest
	if err := c.decodeBodyUpTo(s.PublishBody, &wire); err != nil {
		return err
	}
	req := commands.CorrectRequest{
		Queue: c.nameParam(), ID: id, Actor: c.actor, To: *cmp.Or(wire.To, new(c.nameParam())), TTL: time.Duration(wire.TTL),
		ContentType: wire.ContentType, Headers: nilIfJSONNull(wire.Headers), RoutingKey: wire.RoutingKey,
	}
	if req.To == "" {
		return invalidFieldError("to", "must not be empty: leave it out to send the correction to the queue itself")
	}
	if wire.Payload != nil || wire.PayloadBase64 != nil {
		if req.Payload, _, err = spec.Payload(wire.Payload, wire.PayloadBase64, ""); err != nil {
			return err
		}
	}
	if err := s.authorizeEntry(c, entry.Redrive, req.Queue, req.To); err != nil {
		return err
	}
	if req.ContentType, err = s.correctionContentType(c, &req); err != nil {
		return err
	}
	r, err := s.Commands.Correct(c.ctx(), req)
	if err != nil {
		return err
	}
	return c.respond(http.StatusCreated, api.CorrectResult{
		MessageID: r.MessageID, Channel: req.To, CircuitOpen: r.CircuitOpen, DeadLettered: r.DeadLettered, Position: r.Position,
	})
}

// correctionContentType keeps a non-JSON payload from inheriting the dead letter's JSON content type. It gets the default type
// of a publish instead.
func (s *server) correctionContentType(c *call, req *commands.CorrectRequest) (string, error) {
	if req.ContentType != "" || req.Payload == nil || strict.Valid(req.Payload) {
		return req.ContentType, nil
	}
	dead, err := s.Queries.Message(c.ctx(), req.ID)
	switch {
	case errors.Is(err, &domain.Error{Code: domain.MessageNotFound}): // leave it to the correction command, whose error is more specific
		return spec.ContentBytes, nil
	case err != nil:
		return "", err
	case api.IsJSON(dead.ContentType):
		return spec.ContentBytes, nil
	}
	return "", nil
}

var purgeDeadLettersDoc = operation{
	id: "purgeDeadLetters", summary: "Purge dead letters, in batches of about 100,000; the log keeps them",
	bodies: jsonBody[api.PurgeDeadLettersRequest](),
	responses: []responseSpec{
		jsonResponse[api.PurgeDeadLettersResult](http.StatusOK, "The result for all selected dead letters."),
		{http.StatusOK, progressResponseDoc, nil, ndjsonType},
	},
}

func (s *server) purgeDeadLetters(c *call) error {
	var wire api.PurgeDeadLettersRequest
	if err := c.decodeBody(&wire); err != nil {
		return err
	}
	req, err := c.deadLetterSelection(wire.IDs, wire.Filter, wire.All)
	if err != nil {
		return err
	}
	req.DryRun, c.op.readOnly = wire.DryRun, wire.DryRun
	return runWithProgress(c, purgeResultOf, func(progress func(commands.DeadLettersResult)) (commands.DeadLettersResult, error) {
		req.Progress = progress
		return s.Commands.PurgeDeadLetters(c.ctx(), req)
	})
}

// deadLetterSelection builds the dead-letter selection from a request's ids, filter or "all" flag. It rejects a filter whose
// reason is present but empty, which would select more than the caller meant.
func (c *call) deadLetterSelection(ids []domain.MessageID, filter *api.DeadLettersFilter, all bool) (commands.DeadLetters, error) {
	d := commands.DeadLetters{Queue: c.nameParam(), Actor: c.actor, IDs: ids, All: all}
	if filter != nil {
		d.Filter = &commands.DeadLettersFilter{
			RoutingKey: filter.RoutingKey, WithoutKey: filter.WithoutKey, Detail: filter.Detail, ErrorClass: filter.ErrorClass,
			FromID: filter.FromID, ToID: filter.ToID,
		}
		if filter.Reason != nil {
			if *filter.Reason == "" {
				return d, invalidFieldError("filter.reason", "must not be empty")
			}
			d.Filter.Reason = *filter.Reason
		}
		if filter.DiedAfter != nil {
			d.Filter.DiedAfter = *filter.DiedAfter
		}
		if filter.DiedBefore != nil {
			d.Filter.DiedBefore = *filter.DiedBefore
		}
	}
	return d, nil
}

// runWithProgress runs a command that may take many steps. If Accept asks for NDJSON, the response has a line
// for each step. An error after the first line gets a last line of its own, and breaks the connection.
func runWithProgress[R, T any](c *call, wire func(R) T, run func(progress func(R)) (R, error)) error {
	c.mayHaveCommitted = true // each step commits, so a later error does not mean that nothing changed
	if !strings.Contains(c.r.Header.Get("Accept"), ndjsonType) {
		result, err := run(nil)
		if err != nil {
			return err
		}
		return c.respond(http.StatusOK, wire(result))
	}
	began := false
	line := func(r R) error {
		if !began {
			began = true
			c.w.Header().Set("Content-Type", ndjsonType)
			c.w.WriteHeader(http.StatusOK)
		}
		data, err := api.Marshal(wire(r))
		if err != nil {
			return err
		}
		c.page.Add(2 * len(data)) // a search still has the messages of the line
		if _, err := c.w.Write(append(data, '\n')); err != nil {
			return err
		}
		return http.NewResponseController(c.w).Flush()
	}
	result, err := run(func(r R) {
		_ = line(r) // if the client has disconnected, the context ends, and so does the command
	})
	if err == nil {
		err = line(result)
	}
	if p := c.skippedFilesProblem(); p != nil && began && err == nil {
		err = json.NewEncoder(c.w).Encode(map[string]*api.Problem{"error": p})
	}
	if err != nil && began {
		return fmt.Errorf("%w: %w", errResponseInterrupted, err)
	}
	return err
}

func recoverResultOf(r commands.DeadLettersResult, errorQueues []string) api.RecoverResult {
	return api.RecoverResult{
		Recovered: r.Done, CircuitOpen: r.CircuitOpen, Remaining: r.Remaining, Failed: failedMessages(r.Failed), Position: r.Position,
		Warning: r.Warning, ErrorQueues: errorQueues, QueueFull: r.QueueFull, Kept: r.Kept,
		Closed: r.Closed, ByClosing: r.ByClosing, Expired: r.Expired, WouldExpire: r.WouldExpire, Preview: deadLettersPreviewOf(r.Preview),
	}
}

func purgeResultOf(r commands.DeadLettersResult) api.PurgeDeadLettersResult {
	return api.PurgeDeadLettersResult{
		Purged: r.Done, Remaining: r.Remaining, Failed: failedMessages(r.Failed), Position: r.Position, Event: r.Event,
		Preview: deadLettersPreviewOf(r.Preview),
	}
}

func deadLettersPreviewOf(p *commands.DeadLettersPreview) *api.DeadLettersPreview {
	if p == nil {
		return nil
	}
	return &api.DeadLettersPreview{
		Selected: p.Selected, Circuits: p.Circuits, Skipped: p.Skipped, Overtaking: p.Overtaking,
		NextExpiryAt: utcOrNil(p.NextExpiryAt), CountedAt: p.CountedAt.UTC(),
	}
}

func failedMessages(failed []commands.FailedMessage) []api.FailedMessage {
	list := make([]api.FailedMessage, len(failed))
	for i, f := range failed {
		list[i] = api.FailedMessage{ID: f.ID, Code: f.Code, Detail: f.Message}
	}
	return list
}
