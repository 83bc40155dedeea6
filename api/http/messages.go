package httpapi

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"time"

	"leat/api"
	"leat/api/access"
	"leat/commands"
	"leat/eventstore/domain"
	"leat/queries"
)

var peekDoc = operation{
	id: "peekMessages", summary: "List the messages of a queue by message id, without consuming them", description: asOfDescription, readsMessages: true,
	query: withPagingParameters(
		asOfParameter(),
		queryParameter[string]("state", "only messages in this state: ready, delayed, inFlight or dead; default: all"),
		queryParameter[string]("routingKey", "only messages with this routing key"),
		queryParameter[string]("consumer", "only the messages that this consumer has in flight; excludes asOf"),
		payloadParameter, payloadLimitParameter),
	responses: append(okResponses[api.MessagePage]("A page of messages."), csvResponse),
}

func (s *server) peek(c *call) error {
	q := &c.query
	filter := queries.MessagesFilter{
		State:      parseState(q.keyword("state", "ready", "delayed", inFlightStateName, "dead")),
		RoutingKey: q.optionalText("routingKey"),
		Consumer:   q.optionalText("consumer"),
		Cursor:     q.text("cursor"),
		Limit:      q.limit(queries.MaxLimit),
		Payload:    q.payloadLimit(),
	}
	if q.err != nil {
		return q.err
	}
	var err error
	if filter.AsOf, err = s.resolveAsOf(c); err != nil {
		return err
	}
	if c.wantsCSV() {
		return s.exportMessages(c, filter)
	}
	messages, next, err := s.Queries.Messages(c.ctx(), c.nameParam(), filter)
	if err != nil {
		return err
	}
	return c.respond(http.StatusOK, api.MessagePage{Messages: s.queuedMessages(c, messages, filter.Payload > 0), NextCursor: c.cursorWithLogID(next)})
}

var alterMessageDoc = operation{
	id: "alterMessage", summary: "Reschedule a ready or delayed message, or change its priority",
	description: "A message of a FIFO queue keeps its place: until it is due, the rest of its routing key waits behind it.",
	bodies:      jsonBody[api.MessagePatch](), responses: okResponses[api.WaitingMessage]("The message as it waits now."),
}

func (s *server) alterMessage(c *call) error {
	id, err := messageIDParam(c)
	if err != nil {
		return err
	}
	var patch api.MessagePatch
	if err := c.decodeBody(&patch); err != nil {
		return err
	}
	if patch == (api.MessagePatch{}) {
		return invalidFieldError("priority", "must be given, or delay, or deliverAt")
	}
	m, err := s.Commands.AlterMessage(c.ctx(), c.actor, c.nameParam(), id, commands.MessagePatch{
		Delay: (*time.Duration)(patch.Delay), DeliverAt: patch.DeliverAt, Priority: patch.Priority,
	})
	if err != nil {
		return s.explainNotWaiting(c, id, err)
	}
	return c.respond(http.StatusOK, api.WaitingMessage{MessageID: id, DueAt: m.DueAt.UTC(), Priority: m.Priority})
}

var cancelMessageDoc = operation{
	id: "cancelMessage", summary: "Cancel a ready, delayed or held message, or with inFlight a running one: it leaves its queue; the log keeps it",
	query:     []parameter{queryParameter[bool]("inFlight", "also cancel the message if it is in flight, and revoke its lease; no retry or dead letter follows; default false")},
	responses: []responseSpec{{status: http.StatusNoContent, doc: "The message has left the queue."}},
}

func (s *server) cancelMessage(c *call) error {
	id, err := messageIDParam(c)
	if err != nil {
		return err
	}
	cancel := s.Commands.CancelMessage
	if c.query.boolean("inFlight", false) {
		cancel = s.Commands.CancelInFlight
	}
	if c.query.err != nil {
		return c.query.err
	}
	if err := cancel(c.ctx(), c.actor, c.nameParam(), id); err != nil {
		return s.explainNotWaiting(c, id, err)
	}
	c.w.WriteHeader(http.StatusNoContent)
	return nil
}

var cancelMessagesDoc = operation{
	id: "cancel", summary: "Cancel the ready, delayed and held messages of a routing key; messages in flight and other dead letters stay",
	bodies: jsonBody[api.CancelRequest](), responses: okResponses[api.CancelResult]("The number of cancelled messages."),
}

func (s *server) cancelMessages(c *call) error {
	var req api.CancelRequest
	if err := c.decodeBody(&req); err != nil {
		return err
	}
	if req.DryRun {
		c.op.readOnly = true
		result, err := s.Commands.PreviewRemoval(c.ctx(), commands.PurgeRequest{Queue: c.nameParam(), ToID: req.ToID}, &req.RoutingKey)
		if err != nil {
			return err
		}
		return c.respond(http.StatusOK, api.CancelResult{Cancelled: result.Removed, Held: result.Held, InFlight: result.InFlight, ToID: result.ToID})
	}
	result, err := s.Commands.Cancel(c.ctx(), commands.CancelRequest{Queue: c.nameParam(), Actor: c.actor, RoutingKey: req.RoutingKey, ToID: req.ToID})
	if err != nil {
		return err
	}
	return c.respond(http.StatusOK, cancelResultOf(result))
}

func cancelResultOf(r commands.Removal) api.CancelResult {
	return api.CancelResult{Cancelled: r.Removed, InFlight: r.InFlight, Warning: inFlightWarning(r.InFlight), Event: r.Event}
}

// inFlightWarning tells of the messages that a cancellation or a purge has left with consumers.
func inFlightWarning(messages int64) string {
	const advice = " To remove those that workers have not begun, pause the queue so that they give them back, and try again."
	switch messages {
	case 0:
		return ""
	case 1:
		return "1 message was in flight, and was left." + advice
	default:
		return fmt.Sprintf("%d messages were in flight, and were left.", messages) + advice
	}
}

var retryNowDoc = operation{
	id: "retryNow", summary: "Make the messages that wait for a retry due now; delayed and snoozed messages stay as they are",
	description: "The messages keep their attempts and their order.",
	bodies:      jsonBody[api.RetryNowRequest](),
	responses: []responseSpec{
		jsonResponse[api.RetryNowResult](http.StatusOK, "The number of messages. If the request ends earlier, the steps before its end stay done."),
		{http.StatusOK, progressResponseDoc, nil, ndjsonType},
	},
}

func (s *server) retryNow(c *call) error {
	var req api.RetryNowRequest
	if err := c.decodeBody(&req); err != nil {
		return err
	}
	c.op.readOnly = req.DryRun
	result := func(r commands.RetryNowResult) api.RetryNowResult {
		return api.RetryNowResult{Retried: r.Retried, CountedAt: utcOrNil(r.CountedAt)}
	}
	return runWithProgress(c, result, func(progress func(commands.RetryNowResult)) (commands.RetryNowResult, error) {
		return s.Commands.RetryNow(c.ctx(), commands.RetryNowRequest{
			Queue: c.nameParam(), Actor: c.actor, RoutingKey: req.RoutingKey, FailedBefore: req.FailedBefore, DryRun: req.DryRun, Progress: progress,
		})
	})
}

// explainNotWaiting adds the message's current state to a message_not_waiting error. If the queue never had the message, it
// returns message_not_found.
func (s *server) explainNotWaiting(c *call, id domain.MessageID, err error) error {
	if !errors.Is(err, &domain.Error{Code: domain.MessageNotWaiting}) {
		return err
	}
	m, err := s.Queries.Message(c.ctx(), id)
	switch {
	case err != nil:
		return err
	case m.Channel != c.nameParam():
		return domain.NewError(domain.MessageNotFound, "Queue %s has no message %d.", c.nameParam(), id)
	case m.State == queries.InFlight && c.r.Method == http.MethodDelete:
		return domain.NewError(domain.MessageNotWaiting,
			"Message %d does not wait: its state is inFlight. To cancel it while it runs, use --in-flight, or inFlight=true over HTTP.", id)
	default:
		return domain.NewError(domain.MessageNotWaiting, "Message %d does not wait: its state is %s.", id, stateName(m.State))
	}
}

var getMessageDoc = operation{
	id: "getMessage", summary: "Get a message and its state, even after it has left its queue", description: asOfDescription,
	query:     []parameter{asOfParameter(), payloadParameter},
	responses: okResponses[api.StoredMessage]("The message."),
}

func (s *server) getMessage(c *call) error {
	id, err := messageIDParam(c)
	if err != nil {
		return err
	}
	withPayload := c.query.boolean("payload", true)
	if c.query.err != nil {
		return c.query.err
	}
	moment, err := s.resolveAsOf(c)
	if err != nil {
		return err
	}
	var m queries.Message
	if moment != nil {
		m, err = s.Queries.MessageAsOf(c.ctx(), id, *moment)
	} else {
		m, err = s.Queries.Message(c.ctx(), id)
	}
	if err != nil {
		return err
	}
	if err := s.authorizeAndAuditRead(c, id, m.Channel); err != nil {
		return err
	}
	stored := storedMessage(&m, withPayload)
	stored.ForwardedFrom = s.visibleForwarding(c, m.ForwardedFrom)
	return c.respond(http.StatusOK, stored)
}

// authorizeAndAuditRead checks that the caller may read the channels of a message, and records the read in the log for those that
// are audited.
func (s *server) authorizeAndAuditRead(c *call, id domain.MessageID, channels ...string) error {
	if err := s.authorizeHidingNames(c, access.Read, channels...); err != nil {
		return err
	}
	return s.auditRead(c, id, channels...)
}

// auditPageRead records the read of a page whose own query has found out whether the channel is audited, which saves other
// channels a round trip. A read that failed with readErr has not, so the attempt is checked and recorded as usual. The
// page may be sent only if auditPageRead returns nil.
func (s *server) auditPageRead(c *call, audited bool, readErr error) error {
	if !audited && readErr == nil {
		return nil
	}
	return cmp.Or(readErr, s.auditRead(c, 0, c.channel))
}

// messageIDParam reads the {id} of the path. For text that is not an id, the error is message_not_found.
func messageIDParam(c *call) (domain.MessageID, error) {
	text := c.pathParam("id")
	id, err := domain.ParseMessageID(text)
	if err != nil {
		return 0, domain.NewError(domain.MessageNotFound, "There is no message %q: an id is a number greater than 0.", text)
	}
	return id, nil
}

// inFlightStateName is the name of queries.InFlight in JSON, where names are in camelCase.
const inFlightStateName = "inFlight"

func parseState(text string) queries.State {
	if text == inFlightStateName {
		return queries.InFlight
	}
	return queries.State(text)
}

func stateName(s queries.State) string {
	if s == queries.InFlight {
		return inFlightStateName
	}
	return string(s)
}

var (
	payloadParameter      = queryParameter[bool]("payload", "whether the response has payloads; default true")
	payloadLimitParameter = queryParameter[int]("payloadLimit", "bytes after which payloads are cut; default: they are whole")
)

// payloadLimit returns how many bytes of each payload the response has.
func (v *queryValues) payloadLimit() int {
	switch most := int(v.numberUpTo("payloadLimit", queries.WholePayload)); {
	case !v.boolean("payload", true):
		return 0
	case most > 0:
		return most
	default:
		return queries.WholePayload
	}
}

// queuedMessages is storedMessages for the list of a queue, which also says where forwarded messages have died.
func (s *server) queuedMessages(c *call, messages []queries.Message, withPayload bool) []api.StoredMessage {
	list := storedMessages(messages, withPayload)
	for i := range messages {
		list[i].ForwardedFrom = s.visibleForwarding(c, messages[i].ForwardedFrom)
	}
	return list
}

func storedMessages(messages []queries.Message, withPayload bool) []api.StoredMessage {
	list := make([]api.StoredMessage, len(messages))
	for i := range messages {
		list[i] = storedMessage(&messages[i], withPayload)
	}
	return list
}

func storedMessage(m *queries.Message, withPayload bool) api.StoredMessage {
	content := api.Content{ContentType: m.ContentType, Headers: m.Headers}
	switch {
	case withPayload && m.PayloadSize > 0:
		content.PayloadBase64 = &m.Payload // use base64: truncated JSON may be valid but wrong, such as 1 for 12
	case withPayload:
		content = api.ResponseContent(m.Payload, m.ContentType, m.Headers)
	}
	return api.StoredMessage{
		MessageID:       m.ID,
		OriginMessageID: m.OriginID,
		Channel:         m.Channel,
		RoutingKey:      m.RoutingKey,
		Content:         content,
		PayloadSize:     m.PayloadSize,
		Excerpt:         m.Excerpt,
		Priority:        m.Priority,
		Offset:          m.Offset,
		State:           stateName(m.State),
		Attempts:        m.Attempts,
		PublishedAt:     m.PublishedAt.UTC(),
		DueAt:           utcOrNil(m.DueAt),
		ExpiresAt:       utcOrNil(m.ExpiresAt),
		Delivery:        m.Delivery,
		LeaseUntil:      utcOrNil(m.LeaseUntil),
		Owner:           m.Owner,
		Reason:          m.Reason,
		Cancelled:       m.Cancelled,
		Detail:          m.Detail,
		ErrorClass:      m.ErrorClass,
		DiedAt:          utcOrNil(m.DiedAt),
		DeadKind:        m.DeadKind,
		CausedBy:        m.CausedBy,
	}
}

func utcOrNil(t *time.Time) *time.Time {
	if t == nil {
		return nil
	}
	u := t.UTC()
	return &u
}
