package httpapi

import (
	"cmp"
	"net/http"

	"leat/api"
	"leat/commands"
	"leat/eventstore/literal"
	"leat/queries"
)

var listCircuitsDoc = operation{
	id: "listCircuits", cacheable: true, summary: "List circuit breakers that are not closed, by queue and routing key",
	description: asOfDescription + " A circuit that was closing at that moment is shown as open or half open.",
	query: withPagingParameters(
		asOfParameter(),
		queryParameter[string]("channel", "only circuits of this queue"),
		queryParameter[string]("routingKey", "only circuits of this key"),
		queryParameter[string]("state", "only circuits in this state: open, halfOpen or closing")),
	responses: okResponses[api.CircuitPage]("A page of circuits."),
}

// circuitStateByAPIName maps the names that clients use to states.
var circuitStateByAPIName = map[string]string{
	"open": queries.CircuitOpen, "halfOpen": queries.CircuitHalfOpen, "closing": queries.CircuitClosing,
}

func (s *server) listCircuits(c *call) error {
	q := &c.query
	filter := queries.CircuitsFilter{
		Channel: q.nonEmptyText("channel"), RoutingKey: q.optionalText("routingKey"),
		Cursor: q.text("cursor"), Limit: q.limit(queries.MaxLimit),
	}
	if q.has("state") {
		if filter.State = circuitStateByAPIName[literal.Keyword(q.text("state"), "open", "halfOpen", "closing")]; filter.State == "" {
			q.addError("state", "must be open, halfOpen or closing")
		}
	}
	if q.err != nil {
		return q.err
	}
	var err error
	if filter.AsOf, err = s.resolveAsOf(c); err != nil {
		return err
	}
	circuits, next, err := s.Queries.Circuits(c.ctx(), filter)
	if err != nil {
		return err
	}
	page := api.CircuitPage{Circuits: make([]api.KeyCircuit, len(circuits)), NextCursor: c.cursorWithLogID(next)}
	for i, circuit := range circuits {
		page.Circuits[i] = circuitOf(circuit)
	}
	return c.respond(http.StatusOK, page)
}

func circuitOf(q queries.Circuit) api.KeyCircuit {
	wire := api.KeyCircuit{
		Channel: q.Channel, RoutingKey: q.RoutingKey, State: q.State, MessageID: q.MessageID, Reason: q.Reason,
		OpenedAt: q.OpenedAt.UTC(), ChangedAt: q.ChangedAt.UTC(), Admitted: q.Admitted, DeadLetters: q.Dead,
		Detail: q.Detail, ErrorClass: q.ErrorClass,
	}
	if q.State == queries.CircuitHalfOpen {
		wire.State = "halfOpen"
	}
	if q.ProbeAt != nil {
		at := q.ProbeAt.UTC()
		wire.ProbeAt = &at
	}
	if q.Counts != nil {
		wire.Counts = new(api.CircuitCounts(*q.Counts))
		wire.Counts.NextExpiryAt = utcOrNil(q.Counts.NextExpiryAt)
	}
	return wire
}

const (
	openCircuitSummary  = "Open a circuit breaker: dead-letter all waiting and new messages of the routing key"
	closeCircuitSummary = "Close a circuit, and return the failed and held messages of the routing key, in order"
	circuitResponseDoc  = "The circuit is in this state now."
)

// A path cannot contain an empty key. So there are also routes that take the key from the query.
var circuitKeyParameters = []parameter{queryParameter[string]("routingKey", "routing key of the circuit; it may be empty, but must be given")}

var (
	openCircuitDoc = operation{
		id: "openCircuit", summary: openCircuitSummary, query: circuitKeyParameters,
		bodies: optionalJSONBody[struct{}](), responses: okResponses[api.CircuitResult](circuitResponseDoc),
	}
	openCircuitByPathDoc = operation{
		id: "openCircuitOf", summary: openCircuitSummary,
		bodies: optionalJSONBody[struct{}](), responses: okResponses[api.CircuitResult](circuitResponseDoc),
	}
	closeCircuitDoc = operation{
		id: "closeCircuit", summary: closeCircuitSummary, query: circuitKeyParameters,
		bodies: optionalJSONBody[api.CloseCircuitRequest](), responses: okResponses[api.CircuitResult](circuitResponseDoc),
	}
	closeCircuitByPathDoc = operation{
		id: "closeCircuitOf", summary: closeCircuitSummary,
		bodies: optionalJSONBody[api.CloseCircuitRequest](), responses: okResponses[api.CircuitResult](circuitResponseDoc),
	}
)

func (s *server) openCircuit(c *call) error {
	request, err := circuitRequest(c)
	if err != nil {
		return err
	}
	var none struct{}
	if err := c.decodeBody(&none); err != nil {
		return err
	}
	result, err := s.Commands.OpenCircuit(c.ctx(), request)
	if err != nil {
		return err
	}
	return c.respond(http.StatusOK, api.CircuitResult(result))
}

var closeCircuitDefaults = api.CloseCircuitRequest{Recover: true, ExceptSkipped: true}

func (s *server) closeCircuit(c *call) error {
	request, err := circuitRequest(c)
	if err != nil {
		return err
	}
	wire := closeCircuitDefaults
	if err := c.decodeBody(&wire); err != nil {
		return err
	}
	request.ReplaySkipped = !wire.ExceptSkipped
	request.RenewTTL = wire.RenewTTL
	request.LetExpire = wire.LetExpire
	result, err := s.Commands.CloseCircuit(c.ctx(), request, wire.Recover)
	if err != nil {
		return err
	}
	return c.respond(http.StatusOK, api.CircuitResult(result))
}

var closeCircuitsDoc = operation{
	id: "closeCircuits", summary: "Close all circuits of a queue, or those of some keys",
	description: "This includes those that were opened by hand. Set allPages, or repeat the request with cursor until there is no nextCursor. " +
		"If a request fails, the circuits that it has closed stay closed.",
	bodies: optionalJSONBody[api.CloseCircuitsRequest](),
	responses: []responseSpec{
		jsonResponse[api.CloseCircuitsResult](http.StatusOK, "The result for the circuits of this request."),
		{http.StatusOK, progressResponseDoc, nil, ndjsonType},
	},
}

func (s *server) closeCircuits(c *call) error {
	wire := api.CloseCircuitsRequest{CloseCircuitRequest: closeCircuitDefaults}
	if err := c.decodeBody(&wire); err != nil {
		return err
	}
	c.op.readOnly = wire.DryRun
	toWire := func(r commands.CloseCircuitsResult) api.CloseCircuitsResult {
		r.NextExpiryAt, r.CountedAt = utcOrNil(r.NextExpiryAt), utcOrNil(r.CountedAt)
		return api.CloseCircuitsResult(r)
	}
	return runWithProgress(c, toWire, func(progress func(commands.CloseCircuitsResult)) (commands.CloseCircuitsResult, error) {
		return s.Commands.CloseCircuits(c.ctx(), commands.CloseCircuitsRequest{
			Queue: c.nameParam(), Actor: c.actor, Recover: wire.Recover, ReplaySkipped: !wire.ExceptSkipped, RenewTTL: wire.RenewTTL,
			LetExpire: wire.LetExpire, Cursor: wire.Cursor, Limit: wire.Limit, RoutingKeys: *cmp.Or(wire.RoutingKeys, new([]string)),
			AllPages: wire.AllPages, OpenedBefore: wire.OpenedBefore, DryRun: wire.DryRun, Progress: progress,
		})
	})
}

// circuitRequest reads the routing key from the path or from the query.
func circuitRequest(c *call) (commands.CircuitRequest, error) {
	request := commands.CircuitRequest{Queue: c.nameParam(), RoutingKey: c.pathParam("routingKey"), Actor: c.actor}
	if len(c.op.query) > 0 {
		if !c.query.has("routingKey") {
			return request, invalidFieldError("routingKey", "must be given as a query parameter, even if it is empty")
		}
		request.RoutingKey = c.query.text("routingKey")
	}
	return request, nil
}
