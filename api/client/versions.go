package client

import (
	"context"
	"errors"
	"net/http"
	"net/url"
	"slices"
	"time"

	"leat/api"
	"leat/eventstore/domain"
	"leat/eventstore/supervise"
)

// KeyFilter selects a page of a key. The zero value selects its oldest messages.
type KeyFilter struct {
	From      int64 // version of the first message; 0: the oldest, or the newest if Backwards
	Backwards bool
	Limit     int // 1 to 1000; 0 is the server's default
}

// ReadKey returns a page of a routing key in a versioned stream.
func (c *Client) ReadKey(ctx context.Context, stream, key string, f KeyFilter) (api.KeyPage, error) {
	v := url.Values{"routingKey": {key}} // a path cannot hold every key
	setNumber(v, "from", f.From)
	setNumber(v, "limit", int64(f.Limit))
	if f.Backwards {
		v.Set("backwards", "true")
	}
	return call[api.KeyPage](ctx, c, request{method: http.MethodGet, path: []string{"v1", "streams", stream, "keys", "-"}, query: v})
}

// Keys returns a page of the routing keys of a versioned stream. A limit of 0 is the server's default.
func (c *Client) Keys(ctx context.Context, stream, cursor string, limit int) (api.KeyHeadPage, error) {
	v := url.Values{}
	set(v, "cursor", cursor)
	setNumber(v, "limit", int64(limit))
	return call[api.KeyHeadPage](ctx, c, request{method: http.MethodGet, path: []string{"v1", "streams", stream, "keys"}, query: v})
}

// Load returns all messages of a key that the stream keeps, as one page.
func (c *Client) Load(ctx context.Context, stream, key string) (all api.KeyPage, err error) {
	for {
		page, err := c.ReadKey(ctx, stream, key, KeyFilter{From: all.Next, Limit: 1000})
		if err != nil {
			return api.KeyPage{}, err
		}
		if page.First <= all.Next { // otherwise retention has overtaken the earlier pages
			page.First, page.Messages = all.First, append(all.Messages, page.Messages...)
		}
		if all = page; all.Next == 0 {
			return all, nil
		}
	}
}

// Append stores messages under a key if the key is at the expected version, which is 0 for a new key.
// Otherwise the error is an *api.Problem with the code version_conflict.
func (c *Client) Append(ctx context.Context, stream, key string, expected int64, messages ...api.Message) (api.PublishResult, error) {
	messages = slices.Clone(messages)
	for i := range messages {
		messages[i].RoutingKey, messages[i].ExpectedVersion = key, new(expected+int64(i))
	}
	return c.PublishBatch(ctx, stream, Batch{Messages: messages})
}

// Update loads a key and appends the messages that decide returns. After a version conflict it starts over,
// until the context ends, so decide must have no side effects. Without messages, the result is empty.
func (c *Client) Update(ctx context.Context, stream, key string, decide func(api.KeyPage) ([]api.Message, error)) (api.PublishResult, error) {
	retries := supervise.Backoff{Min: 2 * time.Millisecond, Max: 200 * time.Millisecond}
	for pause := time.Duration(0); ; {
		history, err := c.Load(ctx, stream, key)
		if err != nil {
			return api.PublishResult{}, err
		}
		messages, err := decide(history)
		if err != nil || len(messages) == 0 {
			return api.PublishResult{}, err
		}
		result, err := c.Append(ctx, stream, key, history.Version, messages...)
		// A conflict at an unchanged version would repeat for ever: only some of the messages were duplicates.
		if p, ok := errors.AsType[*api.Problem](err); !ok || p.Current == nil || p.Current.Version == history.Version {
			return result, err
		}
		pause = retries.Next(pause)
		supervise.Sleep(ctx, pause)
	}
}

// Transact publishes, acks and commits points atomically. It is idempotent if it has an ack or a commit, or
// if all its messages have a DedupID.
func (c *Client) Transact(ctx context.Context, t api.Transaction) (api.TransactionResult, error) {
	return call[api.TransactionResult](ctx, c, request{method: http.MethodPost, path: []string{"v1", "transactions"}, body: t})
}

// WaitForPoint returns when a point has committed an offset. After wait, which is at most 30 s, the error is busy.
func (c *Client) WaitForPoint(ctx context.Context, stream, point string, offset domain.Offset, wait time.Duration) (api.Point, error) {
	v := url.Values{"minOffset": {offset.String()}, "wait": {wait.String()}}
	return call[api.Point](ctx, c, request{method: http.MethodGet, path: pointPath(stream, point), query: v})
}

// FailPoint reports a failed attempt at the next message of a point, whose failure policy decides the outcome.
func (c *Client) FailPoint(ctx context.Context, stream, point string, offset domain.Offset, reason string) (api.PointOutcome, error) {
	body := api.PointFailure{Offset: &offset, Reason: reason}
	return call[api.PointOutcome](ctx, c, request{method: http.MethodPost, path: pointPath(stream, point, "fail"), body: body})
}
