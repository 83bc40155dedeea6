package client

import (
	"context"
	"net/http"

	"leat/api"
)

// Erase removes the payloads and headers of messages permanently. If progress is not nil, Erase calls it after each
// step with the result so far. To resume after an error, call Erase again with r.From set to the Next field of the last
// result.
func (c *Client) Erase(ctx context.Context, r api.EraseRequest, progress func(api.Erasure)) (api.Erasure, error) {
	return callWithProgress(ctx, c, request{method: http.MethodPost, path: []string{"v1", "erase"}, body: r}, progress)
}
