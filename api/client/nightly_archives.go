package client

import (
	"context"
	"net/http"

	"leat/api"
)

// ReportNightlyArchive tells the broker what a nightly archive has, as leat archive does. Retention keeps all later events.
func (c *Client) ReportNightlyArchive(ctx context.Context, id string, r api.NightlyArchiveReport) error {
	_, err := call[struct{}](ctx, c, request{method: http.MethodPut, path: []string{"v1", "log", "archives", id}, body: r})
	return err
}

// AdvanceNightlyErasures reports the progress of erasures in a nightly archive, as leat archive does, and returns those that remain.
func (c *Client) AdvanceNightlyErasures(ctx context.Context, id string, r api.NightlyErasuresRequest) (api.NightlyErasures, error) {
	return call[api.NightlyErasures](ctx, c, request{method: http.MethodPost, path: []string{"v1", "log", "archives", id, "erasures"}, body: r})
}

// ForgetNightlyArchive gives up a nightly archive, so that neither retention nor erasures wait for it. It returns the archive's
// last state. Status lists the IDs.
func (c *Client) ForgetNightlyArchive(ctx context.Context, id string) (api.NightlyArchive, error) {
	return call[api.NightlyArchive](ctx, c, request{method: http.MethodDelete, path: []string{"v1", "log", "archives", id}})
}
