package client

import (
	"context"
	"net/http"
	"net/url"

	"leat/api"
)

// CircuitsFilter selects circuits. A zero field does not restrict the selection.
type CircuitsFilter struct {
	Channel    string
	RoutingKey *string
	State      string // open, halfOpen or closing
	Cursor     string // NextCursor of the previous page
	Limit      int    // page size, 1 to 1000
}

// Circuits returns a page of the circuits that are not closed, ordered by queue and routing
// key.
func (c *Client) Circuits(ctx context.Context, f CircuitsFilter) (api.CircuitPage, error) {
	query := url.Values{}
	setIfNotEmpty(query, "channel", f.Channel)
	setIfNotNil(query, "routingKey", f.RoutingKey)
	setIfNotEmpty(query, "state", f.State)
	setIfNotEmpty(query, "cursor", f.Cursor)
	setIfNotZero(query, "limit", int64(f.Limit))
	return call[api.CircuitPage](ctx, c, request{method: http.MethodGet, path: []string{"v1", "circuits"}, query: query})
}

// OpenCircuit opens the circuit of a routing key.
func (c *Client) OpenCircuit(ctx context.Context, queue, routingKey string) (api.CircuitResult, error) {
	return c.postCircuitAction(ctx, queue, routingKey, "open", nil)
}

// CloseCircuit closes the circuit of a routing key.
func (c *Client) CloseCircuit(ctx context.Context, queue, routingKey string, r api.CloseCircuitRequest) (api.CircuitResult, error) {
	return c.postCircuitAction(ctx, queue, routingKey, "close", r)
}

// CloseCircuits closes a page of a queue's circuits. To close them all, repeat it with the result's NextCursor until that is empty.
func (c *Client) CloseCircuits(ctx context.Context, queue string, r api.CloseCircuitsRequest) (api.CloseCircuitsResult, error) {
	return call[api.CloseCircuitsResult](ctx, c, request{method: http.MethodPost, path: []string{"v1", "queues", queue, "circuits", "close-all"}, body: r})
}

func (c *Client) postCircuitAction(ctx context.Context, queue, routingKey, verb string, body any) (api.CircuitResult, error) {
	return call[api.CircuitResult](ctx, c, request{
		method: http.MethodPost, path: []string{"v1", "queues", queue, "circuits", verb},
		query: url.Values{"routingKey": {routingKey}}, body: body,
	})
}
