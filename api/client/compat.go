package client

import (
	"context"

	"leat/api"
	"leat/eventstore/domain"
)

// ReplayConfig is the former name of CopyConfig.
//
// Deprecated: Use CopyConfig.
type ReplayConfig = CopyConfig

// PublishLines publishes NDJSON, one message per line.
//
// Deprecated: Use PublishBatch with Batch.Lines.
func (c *Client) PublishLines(ctx context.Context, channel string, lines []byte, partial bool) (api.PublishResult, error) {
	return c.PublishBatch(ctx, channel, Batch{Lines: lines, Partial: partial})
}

// Replay returns the progress of a republish.
//
// Deprecated: Use RepublishState.
func (c *Client) Replay(ctx context.Context, id domain.Position) (api.Republish, error) {
	return c.RepublishState(ctx, id)
}

// Replays returns a page of republishes.
//
// Deprecated: Use Republishes.
func (c *Client) Replays(ctx context.Context, cursor string, limit int) (api.ReplayPage, error) {
	page, err := c.Republishes(ctx, cursor, limit)
	return api.ReplayPage{Replays: page.Republishes, NextCursor: page.NextCursor}, err
}

// ResumeReplay continues a republish.
//
// Deprecated: Use ResumeRepublish.
func (c *Client) ResumeReplay(ctx context.Context, id domain.Position, progress func(api.Republish)) (api.Republish, error) {
	return c.ResumeRepublish(ctx, id, progress)
}
