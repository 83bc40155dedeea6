package client

import (
	"context"
	"net/http"
	"net/url"

	"leat/api"
)

// Channels returns all channels with their counts, ordered by name.
func (c *Client) Channels(ctx context.Context) ([]api.Channel, error) {
	list, err := c.ChannelPage(ctx, ChannelsFilter{})
	return list.Channels, err
}

// ChannelsFilter selects and sorts channels.
type ChannelsFilter struct {
	Search string // part of the name, in any case; "" is all
	Kind   string // queue, stream or exchange; "" is all
	Paused bool   // only paused queues, and streams with a paused replication point
	Sort   string // dead, ready, oldest or name; "" is by name
	Cursor string // NextCursor of the previous page
	Limit  int    // page size, 1 to 1000; 0 is the server's default
	Rates  bool   // whether each channel has its recent messages per second
}

// ChannelPage returns a page of channels, with their number and the sum of their counts. With
// the zero filter it returns all channels.
func (c *Client) ChannelPage(ctx context.Context, f ChannelsFilter) (api.ChannelList, error) {
	query := url.Values{}
	setIfNotEmpty(query, "search", f.Search)
	setIfNotEmpty(query, "kind", f.Kind)
	setIfNotEmpty(query, "sort", f.Sort)
	setIfNotEmpty(query, "cursor", f.Cursor)
	setIfNotZero(query, "limit", int64(f.Limit))
	if f.Paused {
		query.Set("paused", "true")
	}
	if f.Rates {
		query.Set("rates", "true")
	}
	return call[api.ChannelList](ctx, c, request{method: http.MethodGet, path: []string{"v1", "channels"}, query: query})
}

// Channel returns a channel with its counts.
func (c *Client) Channel(ctx context.Context, name string) (api.Channel, error) {
	return call[api.Channel](ctx, c, request{method: http.MethodGet, path: []string{"v1", "channels", name}})
}

// DeclareChannel creates a channel, or confirms that it exists with these settings.
func (c *Client) DeclareChannel(ctx context.Context, name string, spec api.ChannelSpec) (api.Channel, error) {
	return call[api.Channel](ctx, c, request{method: http.MethodPut, path: []string{"v1", "channels", name}, body: spec})
}

// AlterChannel changes settings in a channel's policy.
func (c *Client) AlterChannel(ctx context.Context, name string, patch api.ChannelPatch) (api.Channel, error) {
	return call[api.Channel](ctx, c, request{method: http.MethodPatch, path: []string{"v1", "channels", name}, body: patch})
}

// DeleteChannel deletes a channel. A channel with messages needs force.
func (c *Client) DeleteChannel(ctx context.Context, name string, force bool) error {
	r := request{method: http.MethodDelete, path: []string{"v1", "channels", name}}
	if force {
		r.query = url.Values{"force": {"true"}}
	}
	_, err := call[struct{}](ctx, c, r)
	return err
}

// PlanChannelDeletion lists what DeleteChannel would affect. It changes nothing.
func (c *Client) PlanChannelDeletion(ctx context.Context, name string) (api.ChannelDeletion, error) {
	return call[api.ChannelDeletion](ctx, c, request{method: http.MethodGet, path: []string{"v1", "channels", name, "deletion"}})
}
