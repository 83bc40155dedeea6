package client

import (
	"context"
	"net/http"

	"leat/api"
)

// Mirrors returns all mirrors, ordered by name.
func (c *Client) Mirrors(ctx context.Context) ([]api.Mirror, error) {
	list, err := call[api.MirrorList](ctx, c, request{method: http.MethodGet, path: []string{"v1", "mirrors"}})
	return list.Mirrors, err
}

// Mirror returns a mirror.
func (c *Client) Mirror(ctx context.Context, name string) (api.Mirror, error) {
	return call[api.Mirror](ctx, c, request{method: http.MethodGet, path: []string{"v1", "mirrors", name}})
}

// DeclareMirror creates a mirror, or gives an existing one these settings.
func (c *Client) DeclareMirror(ctx context.Context, name string, spec api.MirrorSpec) (api.Mirror, error) {
	return call[api.Mirror](ctx, c, request{method: http.MethodPut, path: []string{"v1", "mirrors", name}, body: spec})
}

// DeleteMirror stops a mirror permanently.
func (c *Client) DeleteMirror(ctx context.Context, name string) error {
	_, err := call[struct{}](ctx, c, request{method: http.MethodDelete, path: []string{"v1", "mirrors", name}})
	return err
}

// SkipMirror makes a mirror leave out the next message, which must have this offset.
func (c *Client) SkipMirror(ctx context.Context, name string, offset int64) (api.Mirror, error) {
	return call[api.Mirror](ctx, c, request{
		method: http.MethodPost, path: []string{"v1", "mirrors", name, "skip"}, body: api.MirrorSkip{Offset: offset},
	})
}
