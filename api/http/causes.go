package httpapi

import (
	"cmp"
	"errors"
	"net/http"
	"slices"
	"time"

	"leat/api"
	"leat/api/access"
	"leat/commands"
	"leat/eventstore/domain"
	"leat/queries"
)

// causeAuthorizer returns the AllowCause callback of a publish. It gives the same error for a forbidden message and an
// unknown one, so that the caller learns nothing by probing ids.
func (s *server) causeAuthorizer(c *call, messages []commands.Message) func(channel string) error {
	if !slices.ContainsFunc(messages, func(m commands.Message) bool { return len(m.CausedBy) > 0 }) || s.hasRight(c, access.NameCause, "") {
		return nil
	}
	return func(channel string) error {
		err := s.authorize(c, access.NameCause, channel)
		if errors.Is(err, &domain.Error{Code: api.Forbidden}) {
			return access.ForeignCause(c.identity)
		}
		return err
	}
}

var getFlowDoc = operation{
	id: "getFlow", summary: "Get the flow of a message: what caused it and what it caused, through copies too",
	description: "Pages go outward: first the message, then its ancestors, its descendants, and other relatives, each from near to far. " +
		"Messages of channels that the user may not read are left out.",
	query: withPagingParameters(queryParameter[string]("scope",
		"ancestors or descendants of the message, or direct for both; default all: its ancestors, and everything that descends from them"),
		queryParameter[string]("wait", "wait up to this long, at most 30s, until the message and its descendants are finished or one has failed, whatever the scope; the response has the outcome"),
		queryParameter[bool]("ignorePoints", "with wait: leave out the replication points of streams")),
	responses: okResponses[api.Flow]("A page of the flow."),
}

func (s *server) getFlow(c *call) error {
	id, err := messageIDParam(c)
	if err != nil {
		return err
	}
	q := &c.query
	filter := queries.FlowFilter{Scope: q.keyword("scope", queries.FlowScopes()...), Cursor: q.text("cursor"), Limit: q.limit(queries.MaxLimit)}
	wait := s.parseFlowWait(q)
	ignorePoints := q.boolean("ignorePoints", false)
	if q.err != nil {
		return q.err
	}
	response := api.Flow{MessageID: id, Messages: []api.FlowMessage{}}
	if wait > 0 {
		if err := s.awaitFlow(c, wait, ignorePoints, &response); err != nil {
			return err
		}
	}
	filter.Allow = func(channel string) error { return s.authorizeHidingNames(c, access.Read, channel) }
	if !s.hasRight(c, access.Read, "") {
		filter.Visible = func(channel string) bool { return s.hasRight(c, access.Read, channel) }
	}
	flow, err := s.Queries.Flow(c.ctx(), id, filter)
	if err != nil {
		return err
	}
	response.NextCursor = c.cursorWithLogID(flow.Next)
	response.Truncated = flow.Truncated
	response.Behind = flow.Behind
	var channels []string
	for _, step := range response.Unfinished {
		channels = append(channels, step.Channel)
	}
	for i := range flow.Messages {
		m := &flow.Messages[i]
		response.Messages = append(response.Messages, s.flowMessageOf(c, m))
		channels = append(channels, m.Channel)
	}
	response.Missing = flow.Missing
	response.Truncated = response.Truncated || len(response.Missing) > 0
	response.Omitted = slices.Concat(flow.Omitted, s.omittedByRights(c, access.Read))
	if err := s.authorizeAndAuditRead(c, id, channels...); err != nil {
		return err
	}
	return c.respond(http.StatusOK, response)
}

func (s *server) flowMessageOf(c *call, m *queries.FlowMessage) api.FlowMessage {
	return api.FlowMessage{
		MessageID:       m.ID,
		OriginMessageID: m.OriginID,
		ParentMessageID: m.ParentID,
		Via:             copyCauseName(m.Cause),
		CausedBy:        m.CausedBy,
		Channel:         m.Channel,
		RoutingKey:      m.RoutingKey,
		State:           stateName(m.State),
		Attempts:        m.Attempts,
		PublishedAt:     m.PublishedAt.UTC(),
		DeliveredAt:     utcOrNil(m.DeliveredAt),
		SettledAt:       utcOrNil(m.SettledAt),
		Reason:          m.Reason,
		Cancelled:       m.Cancelled,
		Publisher:       m.Publisher,
		Type:            m.Type,
		Preview:         m.Preview,
		Erased:          m.Erased,
		ForeignCauses:   m.ForeignCauses,
		Forwarded:       s.forwardedOf(c, m.Forwarded),
		Returned:        s.returnedOf(c, m.Returned),
	}
}

var listFlowsDoc = operation{
	id: "listFlows", summary: "List between which channels messages have caused others",
	description: "The projection causes counts them. The list leaves out deleted channels, and those that the user may neither read nor configure.",
	query: []parameter{
		queryParameter[string]("channel", "only flows from or to this channel"),
		queryParameter[string]("since", "count from the beginning of this day in UTC; default: 7 days ago"),
	},
	responses: okResponses[api.ObservedFlows]("The flows."),
}

func (s *server) listFlows(c *call) (err error) {
	filter := queries.ObservedFlowsFilter{Channel: c.query.nonEmptyText("channel"), Since: c.query.time("since")}
	if c.query.err != nil {
		return c.query.err
	}
	if filter.Channels, _, err = s.permittedChannels(c, access.Configure|access.Read, ""); err != nil {
		return err
	}
	flows, complete, err := s.Queries.ObservedFlows(c.scanContext(), filter)
	if err != nil {
		return err
	}
	response := api.ObservedFlows{Flows: make([]api.ObservedFlow, len(flows)), Complete: complete}
	if response.Omitted, err = s.Queries.Pruned(c.ctx(), cmp.Or(filter.Since, time.Now().AddDate(0, 0, -7)), time.Time{}); err != nil {
		return err
	}
	response.Omitted = append(response.Omitted, s.omittedByRights(c, access.Configure|access.Read)...)
	for i, f := range flows {
		f.LastAt = f.LastAt.UTC()
		response.Flows[i] = api.ObservedFlow(f)
	}
	return c.respond(http.StatusOK, response)
}
