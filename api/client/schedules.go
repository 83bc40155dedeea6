package client

import (
	"context"
	"net/http"
	"net/url"

	"leat/api"
)

// Schedules returns the schedules that the user may see, ordered by name.
func (c *Client) Schedules(ctx context.Context) ([]api.Schedule, error) {
	list, err := call[api.ScheduleList](ctx, c, request{method: http.MethodGet, path: []string{"v1", "schedules"}})
	return list.Schedules, err
}

// SchedulesWithLastRun is Schedules, and also looks up how the last run of each has ended.
func (c *Client) SchedulesWithLastRun(ctx context.Context) ([]api.Schedule, error) {
	r := request{method: http.MethodGet, path: []string{"v1", "schedules"}, query: url.Values{"lastRun": {"true"}}}
	list, err := call[api.ScheduleList](ctx, c, r)
	return list.Schedules, err
}

// Schedule returns a schedule.
func (c *Client) Schedule(ctx context.Context, name string) (api.Schedule, error) {
	return call[api.Schedule](ctx, c, request{method: http.MethodGet, path: []string{"v1", "schedules", name}})
}

// DeclareSchedule creates a schedule, or gives an existing one these settings.
func (c *Client) DeclareSchedule(ctx context.Context, name string, spec api.ScheduleSpec) (api.Schedule, error) {
	return call[api.Schedule](ctx, c, request{method: http.MethodPut, path: []string{"v1", "schedules", name}, body: spec})
}

// AlterSchedule pauses a schedule, or resumes it at its next regular time.
func (c *Client) AlterSchedule(ctx context.Context, name string, patch api.SchedulePatch) (api.Schedule, error) {
	return call[api.Schedule](ctx, c, request{method: http.MethodPatch, path: []string{"v1", "schedules", name}, body: patch})
}

// RunSchedule publishes the message of a schedule now. Its regular times stay as they are.
func (c *Client) RunSchedule(ctx context.Context, name string) (api.Published, error) {
	return call[api.Published](ctx, c, request{method: http.MethodPost, path: []string{"v1", "schedules", name, "run"}})
}

// DeleteSchedule deletes a schedule. Its messages stay.
func (c *Client) DeleteSchedule(ctx context.Context, name string) error {
	_, err := call[struct{}](ctx, c, request{method: http.MethodDelete, path: []string{"v1", "schedules", name}})
	return err
}
