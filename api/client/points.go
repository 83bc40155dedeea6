package client

import (
	"cmp"
	"context"
	"net/http"

	"leat/api"
	"leat/eventstore/domain"
)

// Points returns the replication points of a stream, ordered by name.
func (c *Client) Points(ctx context.Context, stream string) (api.PointPage, error) {
	return call[api.PointPage](ctx, c, request{method: http.MethodGet, path: []string{"v1", "streams", stream, "points"}})
}

// Point returns a replication point.
func (c *Client) Point(ctx context.Context, stream, point string) (api.Point, error) {
	return call[api.Point](ctx, c, request{method: http.MethodGet, path: pointPath(stream, point)})
}

// DeclarePoint creates a replication point, by default at the earliest message. An existing point keeps its position.
// If a configuration has pruned the point, the error is point_not_found, unless the spec has Recreate.
func (c *Client) DeclarePoint(ctx context.Context, stream, point string, spec api.PointSpec) (api.Point, error) {
	spec.From = cmp.Or(spec.From, "earliest")
	return call[api.Point](ctx, c, request{method: http.MethodPut, path: pointPath(stream, point), body: spec})
}

// CommitPoint records that all messages up to and including an offset were processed, in
// all partitions, whichever members read them. Subscriptions commit by themselves.
func (c *Client) CommitPoint(ctx context.Context, stream, point string, commit api.PointCommit) (api.Point, error) {
	return call[api.Point](ctx, c, request{method: http.MethodPost, path: pointPath(stream, point, "commit"), body: commit})
}

// Commit records that a subscription's message and all earlier ones in its partition were processed. It is for
// subscriptions that turn off automatic commits with NoCommit. It does nothing if the message is already committed, or
// was delivered before a reset of the replication point. The error is point_taken if another reader has taken over.
func (c *Client) Commit(ctx context.Context, stream, point string, m Message) error {
	_, err := c.withLogID(m.Log).CommitPoint(ctx, stream, point, m.PointCommit())
	if hasErrorCode(err, domain.CommitBehind) || hasErrorCode(err, domain.PointMoved) {
		return nil
	}
	return err
}

// ResetPoint moves a replication point to any position. Its subscribers continue there.
func (c *Client) ResetPoint(ctx context.Context, stream, point string, to api.PointStart) (api.Point, error) {
	return call[api.Point](ctx, c, request{method: http.MethodPost, path: pointPath(stream, point, "reset"), body: to})
}

// AlignPoint compares a replication point with the offsets that its read model has stored. Package projection does this for you.
func (c *Client) AlignPoint(ctx context.Context, stream, point string, stored domain.AlignRequest) (domain.Alignment, error) {
	return call[domain.Alignment](ctx, c, request{method: http.MethodPost, path: pointPath(stream, point, "align"), body: stored})
}

// ReadPointKeys returns messages from which the rows of a key in a read model are rebuilt. Package projection does this for you.
func (c *Client) ReadPointKeys(ctx context.Context, stream, point string, r domain.PointKeysRequest) (api.PointKeysPage, error) {
	return call[api.PointKeysPage](ctx, c, request{method: http.MethodPost, path: pointPath(stream, point, "keys"), body: r})
}

// SkipPoint moves a replication point past its next message, and resumes it if it has stopped there.
func (c *Client) SkipPoint(ctx context.Context, stream, point string, skip api.PointSkip) (api.Point, error) {
	return call[api.Point](ctx, c, request{method: http.MethodPost, path: pointPath(stream, point, "skip"), body: skip})
}

// AlterPoint pauses or resumes a replication point, or changes its settings.
func (c *Client) AlterPoint(ctx context.Context, stream, point string, patch api.PointPatch) (api.Point, error) {
	return call[api.Point](ctx, c, request{method: http.MethodPatch, path: pointPath(stream, point), body: patch})
}

// DeletePoint deletes a replication point and ends its subscriptions.
func (c *Client) DeletePoint(ctx context.Context, stream, point string) error {
	_, err := call[struct{}](ctx, c, request{method: http.MethodDelete, path: pointPath(stream, point)})
	return err
}

func pointPath(stream, point string, verb ...string) []string {
	return append([]string{"v1", "streams", stream, "points", point}, verb...)
}
