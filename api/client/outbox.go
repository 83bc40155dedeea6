package client

import (
	"context"
	"net/http"

	"leat/api"
)

// Outbox returns what the broker knows of an outbox in an application's own database.
func (c *Client) Outbox(ctx context.Context, name string) (api.Outbox, error) {
	return call[api.Outbox](ctx, c, request{method: http.MethodGet, path: []string{"v1", "outboxes", name}})
}

// ReportOutbox replaces the last report of an outbox. leat outbox run calls it every few seconds.
func (c *Client) ReportOutbox(ctx context.Context, name string, report api.OutboxReport) error {
	_, err := call[struct{}](ctx, c, request{method: http.MethodPut, path: []string{"v1", "outboxes", name, "report"}, body: report})
	return err
}
