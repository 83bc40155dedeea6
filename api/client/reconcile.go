package client

import (
	"context"
	"net/http"

	"leat/api"
)

// Reconcile returns a page of the check that each message of one channel has caused exactly one message in another. For the
// next page, repeat the request with NextCursor as its Cursor, until that is "". The counts of the pages add up.
func (c *Client) Reconcile(ctx context.Context, r api.ReconcileRequest) (api.Reconciliation, error) {
	return call[api.Reconciliation](ctx, c, request{method: http.MethodPost, path: []string{"v1", "reconcile"}, body: r})
}
