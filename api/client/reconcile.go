package client

import (
	"context"
	"net/http"

	"leat/api"
)

// Reconcile checks that each message of one channel has caused exactly one message in another, and returns one page of
// results. For the next page, repeat the request with Cursor set to NextCursor, until NextCursor is "". Sum the counts
// of all pages to get the totals.
func (c *Client) Reconcile(ctx context.Context, r api.ReconcileRequest) (api.Reconciliation, error) {
	return call[api.Reconciliation](ctx, c, request{method: http.MethodPost, path: []string{"v1", "reconcile"}, body: r})
}
