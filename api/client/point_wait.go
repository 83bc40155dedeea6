package client

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"time"

	"leat/api"
	"leat/eventstore/domain"
)

// NotProcessedError says that a replication point has passed a message that no handler has finished, so its read model lacks it.
type NotProcessedError struct {
	Point  api.Point // Point.Outcome is parked or skipped
	Offset domain.Offset
}

// Error says what became of the message.
func (e *NotProcessedError) Error() string {
	return fmt.Sprintf("point %s of %s has %s offset %d, so its readers have not processed that message", e.Point.Point, e.Point.Stream, e.Point.Outcome, e.Offset)
}

// WaitForPoint blocks until a replication point has committed the given offset. The wait parameter is the timeout, at
// most 30 s, after which it fails with the error code "busy". In a consumer group, it waits only for that message's partition.
//
// If the point has parked or skipped the message, it returns the point with a *NotProcessedError.
func (c *Client) WaitForPoint(ctx context.Context, stream, point string, offset domain.Offset, wait time.Duration) (api.Point, error) {
	v := url.Values{"minOffset": {offset.String()}, "wait": {wait.String()}}
	found, err := call[api.Point](ctx, c, request{method: http.MethodGet, path: pointPath(stream, point), query: v})
	if err == nil && (found.Outcome == "parked" || found.Outcome == "skipped") {
		err = &NotProcessedError{found, offset}
	}
	return found, err
}
