package client

import (
	"context"
	"net/http"

	"leat/api"
)

// PlanReset says what ResetPoint would mean for the readers of a point, or returns its refusal. It changes nothing.
func (c *Client) PlanReset(ctx context.Context, stream, point string, to api.PointStart) (api.ResetPlan, error) {
	return call[api.ResetPlan](ctx, c, request{method: http.MethodPost, path: []string{"v1", "streams", stream, "points", point, "reset", "plan"}, body: to})
}
