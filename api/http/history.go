package httpapi

import (
	"net/http"
	"slices"

	"leat/api"
	"leat/api/access"
	"leat/queries"
)

var getHistoryDoc = operation{
	id: "getHistory", summary: "List a message's events in order, with its lineage",
	query:     withPagingParameters(queryParameter[bool]("lineage", "whether the first page also has the family of the message; default true")),
	responses: okResponses[api.History]("A page of the message's history."),
}

func (s *server) getHistory(c *call) error {
	id, err := messageIDParam(c)
	if err != nil {
		return err
	}
	q := &c.query
	filter := queries.HistoryFilter{Cursor: q.text("cursor"), Limit: q.limit(queries.MaxLimit)}
	withLineage := q.boolean("lineage", true) && filter.Cursor == ""
	if q.err != nil {
		return q.err
	}
	history, next, err := s.Queries.History(c.ctx(), id, filter)
	if err != nil {
		return err
	}
	if visible := s.visibleEvents(c, history.Events); len(visible) > 0 { // if none is visible, keep them all, so that the check below denies access
		history.Events = visible
	}
	response := api.History{
		MessageID: id, OriginMessageID: history.OriginID, Events: eventsOf(history.Events), NextCursor: c.cursorWithLogID(next), Missing: history.Missing,
		Omitted: history.Omitted,
	}
	var channels []string
	for i := range history.Events {
		channels = append(channels, history.Events[i].Channel) // an event without a channel needs the right on all channels
	}
	if withLineage {
		family, err := s.Queries.Lineage(c.ctx(), id, queries.LineageFilter{})
		if err != nil {
			return err
		}
		s.hideUnreadableMessages(c, &family)
		channels = append(channels, lineageChannels(&family)...)
		lineage := s.lineageOf(c, &family)
		lineage.Omitted = slices.Concat(family.Omitted, s.omittedByRights(c, access.Read))
		response.Lineage = &lineage
	}
	if err := s.authorizeAndAuditRead(c, id, channels...); err != nil {
		return err
	}
	return c.respond(http.StatusOK, response)
}

var getLineageDoc = operation{
	id: "getLineage", summary: "Get the lineage of a message: its origin and all copies, each with its history",
	query: []parameter{
		queryParameter[string]("cursor", "nextCopies of the message. Then the response has the message, its next copies, and their copies"),
		queryParameter[int]("limit", "how many messages, 1 to 1000; default 100. Messages between the origin and this message do not count"),
	},
	responses: okResponses[api.Lineage]("The family. It is the same for each of its messages. For a large family, the response has the messages that are closest to the path from the origin to the message."),
}

func (s *server) getLineage(c *call) error {
	id, err := messageIDParam(c)
	if err != nil {
		return err
	}
	filter := queries.LineageFilter{Cursor: c.query.text("cursor"), Limit: c.query.limit(queries.MaxLimit), PointFailures: true}
	if c.query.err != nil {
		return c.query.err
	}
	family, err := s.Queries.Lineage(c.ctx(), id, filter)
	if err != nil {
		return err
	}
	s.hideUnreadableMessages(c, &family)
	if err := s.authorizeAndAuditRead(c, id, lineageChannels(&family)...); err != nil {
		return err
	}
	lineage := s.lineageOf(c, &family)
	lineage.Omitted = slices.Concat(family.Omitted, s.omittedByRights(c, access.Read))
	for _, step := range family.PointFailures {
		shown := func(m queries.Member) bool { return m.ID == step.ID }
		if len(lineage.PointFailures) < maxUnfinishedSteps && slices.ContainsFunc(family.Members, shown) {
			lineage.PointFailures = append(lineage.PointFailures, s.flowStepOf(c, step))
		}
	}
	return c.respond(http.StatusOK, lineage)
}

// lineageChannels returns the channel of each message in a lineage.
func lineageChannels(family *queries.Lineage) []string {
	channels := make([]string, len(family.Members))
	for i := range family.Members {
		channels[i] = family.Members[i].Channel
	}
	return channels
}

func (s *server) lineageOf(c *call, l *queries.Lineage) api.Lineage {
	family := api.Lineage{
		MessageID:       l.MessageID,
		OriginMessageID: l.OriginID,
		Messages:        make([]api.LineageMessage, len(l.Members)),
		Truncated:       l.Truncated,
		ForeignCauses:   l.ForeignCauses,
		Missing:         l.Missing,
	}
	for i := range l.Members {
		m := &l.Members[i]
		family.Messages[i] = api.LineageMessage{
			MessageID:       m.ID,
			OriginMessageID: m.OriginID,
			ParentMessageID: m.ParentID,
			Depth:           m.Depth,
			Cause:           copyCauseName(m.Cause),
			Channel:         m.Channel,
			RoutingKey:      m.RoutingKey,
			State:           stateName(m.State),
			Events:          eventsWithoutPayloads(m.Events),
			NextEvents:      m.NextEvents,
			NextCopies:      m.NextCopies,
			Forwarded:       s.forwardedOf(c, m.Forwarded),
			Returned:        s.returnedOf(c, m.Returned),
		}
	}
	return family
}

// copyCauseName converts the reason why a message was copied to the API's camelCase spelling.
func copyCauseName(cause string) string {
	if cause == queries.CauseDeadLetter {
		return "deadLetter"
	}
	return cause
}

// eventsWithoutPayloads converts events to their API representation, with headers but without payloads.
func eventsWithoutPayloads(events []queries.Event) []api.Event {
	list := make([]api.Event, len(events))
	for i := range events {
		list[i] = eventWithoutContent(&events[i])
		list[i].Headers = events[i].Headers
	}
	return list
}
