package client

import (
	"context"
	"net/http"
	"net/url"
	"slices"

	"leat/api"
	"leat/eventstore/domain"
)

// KeyFilter selects a page of one routing key's messages. The zero value selects the oldest.
type KeyFilter struct {
	From      int64 // version of the first message; 0: the oldest, or the newest if Backwards
	Backwards bool
	Limit     int // page size, 1 to 1000; 0 is the server's default
}

// ReadKey returns a page of one routing key's messages in a versioned stream. Their payloads and headers share one buffer,
// so copy those that you keep for long.
func (c *Client) ReadKey(ctx context.Context, stream, key string, f KeyFilter) (api.KeyPage, error) {
	v := url.Values{}
	setIfNotZero(v, "from", f.From)
	setIfNotZero(v, "limit", int64(f.Limit))
	if f.Backwards {
		v.Set("backwards", "true")
	}
	return c.fetchKeyPage(ctx, stream, key, v)
}

func (c *Client) fetchKeyPage(ctx context.Context, stream, key string, v url.Values) (api.KeyPage, error) {
	v.Set("routingKey", key) // in the query, because not every key is valid in a URL path
	return call[api.KeyPage](ctx, c, request{method: http.MethodGet, path: []string{"v1", "streams", stream, "keys", "-"}, query: v})
}

// Keys returns a page of the routing keys of a versioned stream. A limit of 0 is the server's default.
func (c *Client) Keys(ctx context.Context, stream, cursor string, limit int) (api.KeyHeadPage, error) {
	v := url.Values{}
	setIfNotEmpty(v, "cursor", cursor)
	setIfNotZero(v, "limit", int64(limit))
	return call[api.KeyHeadPage](ctx, c, request{method: http.MethodGet, path: []string{"v1", "streams", stream, "keys"}, query: v})
}

// Transact publishes, acks and commits points atomically. It is idempotent if it has an ack or a commit, or
// if all its messages have a DedupID.
func (c *Client) Transact(ctx context.Context, t api.Transaction) (api.TransactionResult, error) {
	return c.transact(ctx, t, call)
}

func (c *Client) transact(ctx context.Context, t api.Transaction, attempt attemptFunc[api.TransactionResult]) (api.TransactionResult, error) {
	if t.NoAutoCause {
		ctx = withoutAutoCause(ctx)
	}
	t.Publish = slices.Clone(t.Publish)
	for i, part := range t.Publish {
		if err := validateMessageJSON(part.Messages...); err != nil {
			return api.TransactionResult{}, err
		}
		t.Publish[i].Messages = c.withCauses(ctx, part.Messages)
	}
	return attempt(ctx, c, request{method: http.MethodPost, path: []string{"v1", "transactions"}, body: t})
}

// FailPoint reports a failed attempt at the next message of a point, whose failure policy decides the outcome. If the
// point parks the message and holds its key, the error is point_moved, with the subcode parked.
func (c *Client) FailPoint(ctx context.Context, stream, point string, offset domain.Offset, reason string) (api.PointOutcome, error) {
	body := api.PointFailure{Offset: &offset, Reason: reason}
	return call[api.PointOutcome](ctx, c, request{method: http.MethodPost, path: pointPath(stream, point, "fail"), body: body})
}
