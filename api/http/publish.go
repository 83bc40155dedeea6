package httpapi

import (
	"encoding/json"
	"errors"
	"mime"
	"net/http"
	"reflect"
	"slices"
	"strings"
	"time"

	"leat/api"
	"leat/api/internal/budget"
	"leat/api/internal/strict"
	"leat/commands"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
)

var publishDoc = operation{
	id: "publish", summary: "Publish messages atomically; with partial=true, all valid ones", highTraffic: true,
	query: append([]parameter{
		queryParameter[bool]("partial", "store the valid messages even if others are rejected, and return a result for each; default false"),
	}, rawQueryParameters...),
	headers: append([]parameter{
		headerParameter[string]("Prefer", "wait=0: do not wait for an open transaction that holds a routing key or the stream; its messages get busy"),
		headerParameter[string](api.LogHeader, "ID of the log that the causes belong to; those of another log are kept in the header leat-foreign-causes"),
	}, rawHeaderParameters...),
	bodies: []bodySpec{
		{jsonType, reflect.TypeFor[api.PublishRequest](), false},
		{ndjsonType, nil, false},
		{"*/*", nil, false},
	},
	responses: []responseSpec{jsonResponse[api.PublishResult](http.StatusCreated,
		"The messages are stored. With partial=true, the response says for each message whether it is stored, or why not. If none is, the response is a problem.")},
	example: `{"messages":[{"routingKey":"customer-1","payload":{"order":4711}}]}`,
}

// maxItemErrors is the maximum number of invalid items listed in one response.
const maxItemErrors = 100

// publishBody is a parsed publish request: its valid messages, and the errors of the invalid ones.
type publishBody struct {
	messages         []commands.Message
	originalIndexes  []int // index of each message in the request
	itemErrors       []domain.Error
	totalMessages    int // number of messages in the request, bad ones included
	expectedVersions map[string]*int64
}

// add adds the next message, or its validation error.
func (p *publishBody) add(m commands.Message, err error) error {
	index := p.totalMessages
	p.totalMessages++
	if err == nil {
		p.messages = append(p.messages, m)
		p.originalIndexes = append(p.originalIndexes, index)
		return nil
	}
	e, ok := errors.AsType[*domain.Error](err)
	if !ok {
		return err
	}
	fault := *e
	fault.Index = index
	p.itemErrors = append(p.itemErrors, fault)
	return nil
}

func (s *server) publish(c *call) error {
	partial := c.query.boolean("partial", false)
	if c.query.err != nil {
		return c.query.err
	}
	if err := c.admitPublish(); err != nil {
		return err
	}
	p, err := s.parsePublishBody(c)
	if err != nil {
		return err
	}
	if len(p.itemErrors) > 0 && (!partial || len(p.messages) == 0) {
		return combineItemErrors(p.itemErrors)
	}
	result, err := s.Messages.Publish(c.ctx(), commands.PublishRequest{
		Channel: c.nameParam(), Actor: c.actor, Messages: p.messages, Partial: partial, ExpectedVersions: expectedVersions(p.expectedVersions).withoutNulls(),
		Impatient: c.r.Header.Get("Prefer") == api.PreferNoWait, AllowCause: s.causeAuthorizer(c, p.messages), CauseLog: c.requestedLogID,
	})
	if err != nil {
		return p.remapErrorIndexes(err)
	}
	wire, err := p.buildResponse(result)
	if err != nil {
		return err
	}
	if len(p.itemErrors) > 0 {
		first, _ := api.ProblemOf(&p.itemErrors[0])
		s.logRejectedItems(c, len(p.itemErrors), first.Code, first.Detail)
	}
	return c.respond(http.StatusCreated, wire)
}

// parsePublishBody reads the messages of a request, in any of the accepted content types.
func (s *server) parsePublishBody(c *call) (*publishBody, error) {
	given := c.r.Header.Get("Content-Type")
	media, _, err := mime.ParseMediaType(given)
	if given != "" && err != nil {
		return nil, domain.NewError(api.UnsupportedMediaType, "The Content-Type %q is malformed.", given)
	}
	if isCloudEvent(c.r.Header) {
		media = bytesType
	}
	if media == "application/x-www-form-urlencoded" {
		return nil, domain.NewError(api.UnsupportedMediaType,
			"The Content-Type says that the body is a form, as curl -d does by default. Add the header Content-Type: application/json, or the content type of the payload.")
	}
	data, err := c.readBody(s.PublishBody)
	if err != nil {
		return nil, err
	}
	switch media {
	case jsonType:
		return parseJSONBody(c, data)
	case ndjsonType, "application/ndjson", "application/jsonl":
		return parseNDJSONBody(c, data)
	case "", "text/plain":
		if looksLikePublishRequest(data) {
			return nil, domain.NewError(api.UnsupportedMediaType, "The body has messages as JSON, but no Content-Type that says so. "+
				"Send Content-Type: application/json, or application/octet-stream to publish the body itself.")
		}
	}
	return parseRawBody(c, data, given)
}

// looksLikePublishRequest reports whether a body looks like a PublishRequest. Some clients, such as fetch, send JSON as text/plain.
// Without this check, the broker would store the whole request as the payload of one message.
func looksLikePublishRequest(data []byte) bool {
	n := 0
	err := strict.DecodeMessages(data, new(map[string]*int64), func(*json.RawMessage) error {
		n++
		if n > strict.MaxMessages {
			return strict.ErrTooManyMessages
		}
		return nil
	})
	return err == nil && n > 0 || n > strict.MaxMessages
}

// rejectRawPayloadParameters rejects the query parameters and headers that apply only when the body is a raw payload. Of the query
// parameters, that is every one except "partial".
func rejectRawPayloadParameters(c *call) error {
	for name := range c.query.raw {
		if name != "partial" {
			e := domain.NewError(domain.UnknownField, "is a query parameter for raw bodies only: put it into each message of the JSON")
			e.Field = name
			return e
		}
	}
	return rejectMessageHeaders(c.r.Header)
}

func parseJSONBody(c *call, data []byte) (*publishBody, error) {
	if err := rejectRawPayloadParameters(c); err != nil {
		return nil, err
	}
	if len(data) == 0 {
		return nil, domain.NewError(domain.InvalidRequest, `The request needs a body, such as {"messages":[{"payload":{"order":1}}]}.`)
	}
	p, err := parseMessagesAs(c, data, messageOf)
	if isMalformed(err) { // decode the messages one by one, to find the invalid ones
		p, err = parseMessagesAs(c, data, func(item *json.RawMessage) (commands.Message, error) { return decodeMessage(*item) })
	}
	if isMalformed(err) {
		err = addBodyExample(err)
	}
	return p, err
}

func isMalformed(err error) bool {
	return err != nil && !errors.Is(err, strict.ErrTooManyMessages) && !errors.Is(err, budget.ErrExhausted)
}

func parseMessagesAs[T any](c *call, data []byte, convert func(*T) (commands.Message, error)) (*publishBody, error) {
	p := &publishBody{}
	return p, strict.DecodeMessages(data, &p.expectedVersions, func(item *T) error {
		if err := p.checkMessageLimits(c); err != nil {
			return err
		}
		return p.add(convert(item))
	})
}

// messagesPerBudgetCharge is the number of messages whose overhead is charged to the memory budget at once. Requests with fewer are
// charged only for their bytes.
const messagesPerBudgetCharge = 64

// checkMessageLimits checks that the request may have one more message.
func (p *publishBody) checkMessageLimits(c *call) error {
	switch {
	case p.totalMessages == strict.MaxMessages:
		return strict.ErrTooManyMessages
	case (p.totalMessages+1)%messagesPerBudgetCharge == 0:
		return c.memoryAccount.Take(messagesPerBudgetCharge * budget.Message)
	default:
		return nil
	}
}

// addBodyExample adds an example of a correct body to the error. New users often send only the payload.
func addBodyExample(err error) error {
	e, ok := errors.AsType[*domain.Error](err)
	if !ok || e.Code == domain.InvalidRequest {
		return err
	}
	shown := *e
	shown.Message = strings.TrimSuffix(e.Message, ".") + `. Wrap each payload: {"messages":[{"payload":{"order":1}}]}`
	return &shown
}

// decodeMessage reads one message.
func decodeMessage(item []byte) (commands.Message, error) {
	var wire api.Message
	if err := strict.DecodeMessage(item, &wire); err != nil {
		return commands.Message{}, err
	}
	return messageOf(&wire)
}

// messageOf converts an API message to a commands.Message. It takes the payload from Payload or PayloadBase64, and
// treats "headers": null as no headers.
func messageOf(m *api.Message) (commands.Message, error) {
	payload, contentType, err := spec.Payload(m.Payload, m.PayloadBase64, m.ContentType)
	if err != nil {
		return commands.Message{}, err
	}
	if len(m.CausedBy) > domain.MaxCauses { // check early: a long list takes more memory once decoded than as JSON
		return commands.Message{}, invalidFieldError("causedBy", "must have at most %d message ids", domain.MaxCauses)
	}
	return commands.Message{
		RoutingKey:  m.RoutingKey,
		Payload:     payload,
		ContentType: contentType,
		Headers:     nilIfJSONNull(m.Headers),
		Priority:    m.Priority,
		Delay:       time.Duration(m.Delay),
		DeliverAt:   timeOrZero(m.DeliverAt),
		TTL:         time.Duration(m.TTL),
		ExpiresAt:   timeOrZero(m.ExpiresAt),
		DedupID:     m.DedupID,

		ExpectedVersion: m.ExpectedVersion,
		ExpectedBasis:   m.ExpectedBasis,
		CausedBy:        m.CausedBy,
	}, nil
}

func timeOrZero(t *time.Time) time.Time {
	if t == nil {
		return time.Time{}
	}
	return *t
}

// combineItemErrors combines the errors of several messages into one.
func combineItemErrors(faults []domain.Error) error {
	e := faults[0]
	if len(faults) > 1 {
		e.Errors = slices.Clone(faults[:min(len(faults), maxItemErrors)])
	}
	return &e
}

// remapErrorIndexes translates the message indexes in an error from indexes among the valid messages to indexes in the original
// request. The two differ only if the request has invalid messages.
func (p *publishBody) remapErrorIndexes(err error) error {
	e, ok := errors.AsType[*domain.Error](err)
	if !ok || len(p.itemErrors) == 0 {
		return err
	}
	moved := *e
	moved.Index = p.originalIndex(e.Index)
	moved.Errors = slices.Clone(e.Errors)
	for i := range moved.Errors {
		moved.Errors[i].Index = p.originalIndex(moved.Errors[i].Index)
	}
	return &moved
}

func (p *publishBody) originalIndex(index int) int {
	if index < 0 || index >= len(p.originalIndexes) {
		return index
	}
	return p.originalIndexes[index]
}

// buildResponse builds the response, with the results in request order. If no message was stored, it returns an error.
func (p *publishBody) buildResponse(result commands.PublishResult) (api.PublishResult, error) {
	wire := api.PublishResult{Messages: make([]api.Published, p.totalMessages), Position: result.Position}
	for i := range wire.Messages {
		wire.Messages[i].RoutedTo = []string{}
	}
	for i, m := range result.Messages {
		at := p.originalIndexes[i]
		if m.Err != nil {
			fault := *m.Err
			if fault.Uncertain { // fail the whole request: a per-message result cannot express an unknown outcome
				fault.Index = -1
				return wire, &fault
			}
			fault.Index = at
			p.itemErrors = append(p.itemErrors, fault)
			continue
		}
		wire.Messages[at] = publishedOf(m)
	}
	slices.SortFunc(p.itemErrors, func(a, b domain.Error) int { return a.Index - b.Index })
	if len(p.itemErrors) == p.totalMessages && p.totalMessages > 0 {
		return wire, combineItemErrors(p.itemErrors)
	}
	for i := range p.itemErrors {
		item := api.ProblemItemOf(&p.itemErrors[i])
		wire.Messages[p.itemErrors[i].Index].Error = &item
	}
	return wire, nil
}

func publishedOf(m commands.Published) api.Published {
	wire := api.Published{
		MessageID: m.MessageID, OriginMessageID: m.OriginMessageID, Offset: m.Offset, Version: m.Version, Duplicate: m.Duplicate,
		DeadLettered: m.DeadLettered, DeadLetteredIn: m.DeadLetteredIn, RoutedTo: append([]string{}, m.RoutedTo...), Unroutable: m.Unroutable,
	}
	if !m.PublishedAt.IsZero() {
		wire.PublishedAt = new(m.PublishedAt.UTC())
	}
	return wire
}
