package httpapi

import (
	"cmp"
	"math"
	"net/http"
	"strings"

	"leat/api"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/literal"
	"leat/queries"
)

var listEventsDoc = operation{
	id: "listEvents", summary: "Read the log in pages, or as a whole in NDJSON, which can also follow new events", readsMessages: true,
	description: "An open transaction that has published holds back the end of the log. The response waits for it for 5 seconds. Then it has the events " +
		"before the transaction, and after them the error busy, which names the session. With follow=true the response waits without a limit. " +
		"A position or a cursor that the log has not reached is refused as position_ahead.\n\n" +
		"A request that names a time, position or message that only the broker's archive has continues into the archive. " +
		"So does one with a channel, kind, actor, routingKey or dedupId but no start, unless it follows new events in ascending order. " +
		"The field omitted says what is left out. In NDJSON and Server-Sent Events, the header " + headerOmitted + " has that list.\n\n" +
		"In NDJSON, an empty line shows that the broker still searches. If the response ends early, its last line is {\"error\": Problem}: " +
		"continue after the last position that came. In Server-Sent Events, the position is the id, and the response always follows new events.",
	query: withPagingParameters(
		queryParameter[int64]("from", "first position"),
		queryParameter[int64]("to", "last position"),
		queryParameter[string]("since", "only events at this time or later (RFC 3339)"),
		queryParameter[string]("until", "only events before this time (RFC 3339)"),
		queryParameter[string]("channel", "only events of this channel, which may be deleted"),
		queryParameter[string]("kind", "only events of these kinds, separated by commas: "+eventKindNames()),
		queryParameter[int64]("messageId", "only events that name this message"),
		queryParameter[string]("actor", "only events that this actor, or this user with any client, caused; * stands for any text, so */web-1 is that client of any user"),
		queryParameter[string]("routingKey", "only events about this routing key: message.published, copies that all have the key, and circuits"),
		queryParameter[string]("dedupId", "only the message.published events with this dedupId"),
		queryParameter[string]("order", "asc (the default), or desc: the last event first"),
		queryParameter[bool]("kept", "also return the events that retention has kept before the beginning of the log, instead of events_gone"),
		queryParameter[bool]("acrossGaps", "read on where positions are missing from the log, as after a restore without a damaged file, instead of events_gone"),
		queryParameter[bool]("follow", "do not wait for open transactions, but come back for their events. NDJSON continues with new events, without an end, or up to the position to. A page has the settledPosition, after which the next request begins"),
		payloadParameter,
		logIDParameter,
		ticketParameter),
	headers: []parameter{headerParameter[string]("Last-Event-ID", "Server-Sent Events only: continue after this position, instead of from; browsers send it")},
	responses: []responseSpec{
		jsonResponse[api.EventPage](http.StatusOK, "A page of events. An index finds those of a routingKey, a dedupId or a channel, and in the archive also those of an actor or a kind. Otherwise a page searches a bounded part of the log, so it may be empty. There may be more events as long as there is a nextCursor."),
		{http.StatusOK, "If Accept asks for NDJSON: all selected events, one in each line.", nil, ndjsonType},
		{http.StatusOK, "", nil, sseType},
		csvResponse,
	},
}

func (s *server) listEvents(c *call) error {
	accept := c.r.Header.Get("Accept")
	var f eventFraming
	switch {
	case strings.Contains(accept, ndjsonType):
		f = ndjson{}
	case strings.Contains(accept, sseType):
		f = sse{}
	}
	most := int64(queries.MaxLimit)
	if f != nil {
		most = math.MaxInt
	}
	filter, err := eventsFilter(c, f, most)
	if err != nil {
		return err
	}
	if c.wantsCSV() {
		return s.exportEvents(c, filter)
	}
	if f != nil {
		return s.streamAllEvents(c, f, filter)
	}
	var settled domain.Position
	if filter.Follow {
		if settled, err = s.Queries.Settled(c.ctx()); err != nil {
			return err
		}
		if filter.From <= settled+1 { // stop at the last position that is final; a From beyond it is rejected below
			filter.To = min(cmp.Or(filter.To, settled), settled)
		}
	}
	var omitted []api.Omission
	filter.OnOmitted = func(o api.Omission) { omitted = append(omitted, o) }
	events, next, err := s.Queries.Events(c.ctx(), filter)
	if err != nil {
		return err
	}
	page := eventsOf(events)
	if filter.WithoutPayload {
		for i := range page {
			page[i].Payload, page[i].PayloadBase64 = nil, nil
		}
	}
	return c.respond(http.StatusOK, api.EventPage{Events: page, NextCursor: c.cursorWithLogID(next), SettledPosition: settled, Omitted: omitted})
}

func eventsFilter(c *call, f eventFraming, most int64) (filter queries.EventsFilter, err error) {
	q := &c.query
	filter = queries.EventsFilter{
		From:       q.position("from"),
		To:         q.position("to"),
		Since:      q.time("since"),
		Until:      q.time("until"),
		Channel:    q.nonEmptyText("channel"),
		Kinds:      parseEventKinds(q),
		MessageID:  domain.MessageID(q.position("messageId")),
		Actor:      q.nonEmptyText("actor"),
		RoutingKey: q.optionalText("routingKey"),
		DedupID:    q.nonEmptyText("dedupId"),
		Kept:       q.boolean("kept", false),
		AcrossGaps: q.boolean("acrossGaps", false),
		Backwards:  isDescendingOrder(q),
		Follow:     q.boolean("follow", f == sse{}),
		Cursor:     q.text("cursor"),
		Limit:      q.limit(most),

		WithoutPayload: !q.boolean("payload", true),
		WithArchive:    true,
	}
	if id := c.r.Header.Get("Last-Event-ID"); id != "" && f == (sse{}) {
		last, err := domain.ParsePosition(id)
		if err != nil {
			q.addError("Last-Event-ID", "must be a position of the log")
		}
		filter.From = last + 1
	}
	if filter.Follow && f != nil {
		checkFollowParameters(q, &filter)
	}
	return filter, q.err
}

// checkFollowParameters rejects parameters that cannot be combined with follow.
func checkFollowParameters(q *queryValues, filter *queries.EventsFilter) {
	switch {
	case filter.Backwards:
		q.addError("order", "must be asc with follow=true")
	case !filter.Until.IsZero():
		q.addError("until", "cannot be given with follow=true")
	}
}

func isDescendingOrder(q *queryValues) bool {
	switch text := literal.Keyword(q.text("order"), "asc", "desc"); {
	case !q.has("order") || text == "asc":
		return false
	case text == "desc":
		return true
	}
	q.addError("order", "must be asc or desc")
	return false
}

func eventKindNames() string {
	var names []string
	for _, kind := range eventstore.Kinds() {
		names = append(names, string(kind))
	}
	return strings.Join(names, ", ")
}

func parseEventKinds(q *queryValues) (list []domain.Kind) {
	if !q.has("kind") {
		return nil
	}
	known := literal.List(eventKindNames())
	names := literal.List(q.text("kind"))
	if len(names) == 0 {
		q.addError("kind", "must not be empty")
	}
	for _, name := range names {
		kind, err := eventstore.ParseKind(literal.Keyword(name, known...))
		if err != nil {
			q.addError("kind", "has the unknown kind %.100q; the kinds are %s", name, eventKindNames())
			return nil
		}
		list = append(list, kind)
	}
	return list
}

func eventsOf(events []queries.Event) []api.Event {
	list := make([]api.Event, len(events))
	for i := range events {
		list[i] = EventOf(&events[i])
	}
	return list
}

// eventWithoutContent makes the JSON type of an event, without the fields that only message.published has.
func eventWithoutContent(e *queries.Event) api.Event {
	event := api.Event{
		Position:   e.Position,
		At:         e.At.UTC(),
		Kind:       string(e.Kind),
		Channel:    e.Channel,
		Actor:      e.Actor,
		Messages:   e.MessageIDs,
		Origins:    e.OriginIDs,
		Offset:     e.Offset,
		DueAt:      utcOrNil(e.DueAt),
		ExpiresAt:  utcOrNil(e.ExpiresAt),
		RoutingKey: e.RoutingKey,
		Data:       e.Data,
	}
	if e.Delivery != nil {
		event.Delivery = *e.Delivery
	}
	if e.Priority != nil {
		event.Priority = new(int(*e.Priority))
	}
	for _, r := range e.MessageRanges {
		event.Ranges = append(event.Ranges, [2]domain.MessageID{r.First, r.Last})
	}
	return event
}

// EventOf returns an event as the API shows it.
func EventOf(e *queries.Event) api.Event {
	event := eventWithoutContent(e)
	if e.Kind != eventstore.MessagePublished {
		event.Headers = e.Headers // on a copy event, these override the original message's headers
	} else {
		if event.Priority == nil {
			event.Priority = new(0)
		}
		event.Messages = []domain.MessageID{domain.MessageID(e.Position)}
		event.Content = publishedContent(e)
	}
	return event
}

// publishedContent returns the content of a publish event, filling in the defaults that the log omits.
func publishedContent(e *queries.Event) api.Content {
	contentType := api.ContentJSON
	if e.ContentType != nil {
		contentType = *e.ContentType
	}
	headers := e.Headers
	if headers == nil {
		headers = []byte("{}")
	}
	return api.NewContent(e.Payload, contentType, headers)
}
