package httpapi

import (
	"errors"
	"net/http"

	"leat/api"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/queries"
)

var readStreamDoc = operation{
	id: "readStream", summary: "Read a stream in pages, without waiting for new messages",
	query: []parameter{
		queryParameter[string]("from", "earliest (the default), latest, an offset, or a time (RFC 3339)"),
		queryParameter[int64]("epoch", "epoch of the offset; the request is refused if the stream has another epoch now"),
		queryParameter[string]("key", "pattern of routing keys: words with dots between them, where * is one word and # is any number of words"),
		queryParameter[int]("limit", "maximum number of messages, 1 to 1000; default 100"),
	},
	responses: okResponses[api.StreamPage]("A page of messages. With a key, a page searches a bounded part of the stream, so it may be empty. There may be more messages as long as next is below end."),
}

func (s *server) readStream(c *call) error {
	q := &c.query
	epoch := q.position("epoch")
	from := q.nonEmptyText("from")
	if !q.has("from") {
		from = "earliest"
	}
	start, err := parseStreamStart(from, epoch)
	pattern, patternErr := routingKeyPatternOf(q)
	limit := q.limit(queries.MaxLimit)
	if err := errors.Join(q.err, err, patternErr); err != nil {
		return s.auditPageRead(c, false, err)
	}
	if err := s.Commands.Touch(c.ctx(), c.nameParam(), 0); err != nil {
		return s.auditPageRead(c, false, err)
	}
	page, err := s.Queries.StreamMessages(c.ctx(), c.nameParam(), queries.StreamFilter{Start: start, Pattern: pattern, Limit: limit})
	if err := s.auditPageRead(c, page.Audited, err); err != nil {
		return err
	}
	wire := api.StreamPage{
		Stream: c.nameParam(), Epoch: page.Epoch, First: page.First, End: page.End, Next: page.Next,
		Messages: make([]api.StreamMessage, len(page.Messages)),
	}
	for i, m := range page.Messages {
		wire.Messages[i] = api.StreamMessageOf(m)
	}
	return c.respond(http.StatusOK, wire)
}

// routingKeyPatternOf reads the parameter key. Without it, the pattern matches all routing keys.
func routingKeyPatternOf(q *queryValues) (eventstore.Pattern, error) {
	if !q.has("key") {
		return eventstore.Pattern{}, nil
	}
	return parsePattern("key", q.text("key"))
}

// parsePattern parses the pattern in a field.
func parsePattern(field, text string) (eventstore.Pattern, error) {
	pattern, err := eventstore.ParsePattern(text)
	if e, ok := errors.AsType[*domain.Error](err); ok {
		e.Field = field
	}
	return pattern, err
}
