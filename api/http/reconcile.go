package httpapi

import (
	"cmp"
	"net/http"
	"slices"
	"time"

	"leat/api"
	"leat/api/access"
	"leat/queries"
)

var reconcileDoc = operation{
	id: "reconcile", summary: "Check that each message of one channel has caused exactly one message in another", readOnly: true,
	description: "The user needs the right read on the channels that the request names. Other channels on the way are followed too, " +
		"but a message that has stopped in one that the user may not read is only counted as undecided.",
	bodies:    jsonBody[api.ReconcileRequest](),
	responses: okResponses[api.Reconciliation]("A page of the result."),
}

func (s *server) reconcile(c *call) error {
	var wire api.ReconcileRequest
	if err := c.decodeBody(&wire); err != nil {
		return err
	}
	cursor, err := c.stripCursorLogID(wire.Cursor)
	if err != nil {
		return err
	}
	filter := queries.ReconcileFilter{
		Source: wire.Source, Target: wire.Target, From: wire.From, To: wire.To,
		Since: *cmp.Or(wire.Since, new(time.Time)), Until: *cmp.Or(wire.Until, new(time.Time)),
		Match: wire.Match, Within: (*time.Duration)(wire.Within), AtLeastOne: wire.AtLeastOne, Cursor: cursor,
		MayRead: func(channel string) bool { return s.hasRight(c, access.Read, channel) },
	}
	switch {
	case wire.Direct && len(wire.Via) > 0:
		return invalidFieldError("direct", "cannot be combined with via")
	case wire.Direct || len(wire.Via) > 0:
		filter.Via = append([]string{}, wire.Via...)
	}
	named := slices.DeleteFunc(append([]string{wire.Source, wire.Target}, wire.Via...), func(name string) bool { return name == "" })
	if err := s.authorize(c, access.Read, named...); err != nil {
		return err
	}
	page, err := s.Queries.Reconcile(c.ctx(), filter)
	if err != nil {
		return err
	}
	if err := s.auditRead(c, 0, wire.Source, wire.Target); err != nil {
		return err
	}
	page.Next = c.cursorWithLogID(page.Next)
	return c.respond(http.StatusOK, reconciliationOf(&page))
}

func reconciliationOf(page *queries.Reconciliation) api.Reconciliation {
	r := api.Reconciliation{
		Messages: page.Messages, Matched: page.Matched, Apart: []api.ReconciledApart{},
		From: page.From, To: page.To, Reached: page.Reached, Dropped: page.Dropped,
		AsOf: page.AsOf.At.UTC(), AsOfPosition: page.AsOf.Position, Behind: page.Behind, NextCursor: page.Next,
		AwaitingOutbox: page.AwaitingOutbox,
	}
	for _, o := range page.Outboxes {
		o.ForwardedUntil = utcOrNil(o.ForwardedUntil)
		r.Outboxes = append(r.Outboxes, api.ReconciledOutbox(o))
	}
	r.Missing = reconciledMessages(page.Missing)
	r.Repeated = reconciledMessages(page.Repeated)
	r.Late = reconciledMessages(page.Late)
	counts := map[string]*int64{
		"underWay": &r.UnderWay, "dead": &r.Dead, "expired": &r.Expired, "cancelled": &r.Cancelled, "recalled": &r.Recalled,
		"withdrawn": &r.Withdrawn, "undecided": &r.Undecided,
	}
	for _, a := range page.Apart {
		*counts[a.Reason] += a.Messages
		r.Apart = append(r.Apart, api.ReconciledApart(a))
	}
	return r
}

func reconciledMessages(list []queries.ReconciledMessage) []api.ReconciledMessage {
	messages := make([]api.ReconciledMessage, len(list))
	for i, m := range list {
		messages[i] = api.ReconciledMessage{
			MessageID: m.ID, PublishedAt: m.At.UTC(), State: stateName(m.State), Effects: m.Effects, Took: api.Duration(m.Took),
		}
	}
	return messages
}
