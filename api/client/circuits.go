package client

import (
	"context"
	"errors"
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

// CloseCircuit closes the circuit of a routing key. With the zero request, its failed and held messages return to the queue,
// in order, and the skipped ones do not.
func (c *Client) CloseCircuit(ctx context.Context, queue, routingKey string, r api.CloseCircuitRequest) (api.CircuitResult, error) {
	body, err := closeBodyOf(api.CloseCircuitsRequest{CloseCircuitRequest: r})
	if err != nil {
		return api.CircuitResult{}, err
	}
	return c.postCircuitAction(ctx, queue, routingKey, "close", body)
}

// CloseCircuits closes a page of a queue's circuits. To close them all, repeat it with the result's NextCursor until that is empty.
func (c *Client) CloseCircuits(ctx context.Context, queue string, r api.CloseCircuitsRequest) (api.CloseCircuitsResult, error) {
	body, err := closeBodyOf(r)
	if err != nil {
		return api.CloseCircuitsResult{}, err
	}
	return call[api.CloseCircuitsResult](ctx, c, request{method: http.MethodPost, path: []string{"v1", "queues", queue, "circuits", "close-all"}, body: body})
}

// closeBody spells out what becomes of the dead letters, because the defaults depend on the broker's release.
type closeBody struct {
	api.CloseCircuitsRequest
	Recover       bool `json:"recover"`
	ExceptSkipped bool `json:"exceptSkipped"`
}

func closeBodyOf(r api.CloseCircuitsRequest) (closeBody, error) {
	switch {
	case r.RoutingKeys != nil && len(*r.RoutingKeys) == 0: // a nil list would be sent as null, which selects all
		return closeBody{}, errors.New("close circuits: RoutingKeys is empty")
	case r.Abandon && (r.Recover || r.ReplaySkipped):
		return closeBody{}, errors.New("close a circuit: Abandon excludes Recover and ReplaySkipped")
	case r.ReplaySkipped && r.ExceptSkipped:
		return closeBody{}, errors.New("close a circuit: ReplaySkipped excludes ExceptSkipped")
	}
	return closeBody{CloseCircuitsRequest: r, Recover: !r.Abandon, ExceptSkipped: !r.Abandon && !r.ReplaySkipped}, nil
}

func (c *Client) postCircuitAction(ctx context.Context, queue, routingKey, verb string, body any) (api.CircuitResult, error) {
	return call[api.CircuitResult](ctx, c, request{
		method: http.MethodPost, path: []string{"v1", "queues", queue, "circuits", verb},
		query: url.Values{"routingKey": {routingKey}}, body: body,
	})
}
