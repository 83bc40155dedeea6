package client

import (
	"context"

	"leat/api"
)

// Restore undoes a purge or a cancellation. If progress is not nil, Restore calls it after each step with the counts so
// far. After an error, or if the queue had no room for all, call it again: it leaves out what is done.
func (c *Client) Restore(ctx context.Context, queue string, r api.RestoreRequest, progress func(api.RestoreResult)) (api.RestoreResult, error) {
	return callWithProgress(ctx, c, queueActionRequest(queue, "restore", r), progress)
}
