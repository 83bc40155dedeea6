package client

import (
	"context"
	"net/http"
	"net/url"
	"strconv"

	"leat/api"
	"leat/eventstore/domain"
)

// Checkpoint returns the last signed checkpoint. since is the size of an older one, or 0.
func (c *Client) Checkpoint(ctx context.Context, since int64) (api.LogCheckpoint, error) {
	return call[api.LogCheckpoint](ctx, c, request{method: http.MethodGet, path: []string{"v1", "log", "checkpoint"}, query: sinceQuery(since)})
}

// Proof returns the history of a message's family with inclusion proofs. since is the size of an
// older checkpoint that the proof should be consistent with, or 0.
func (c *Client) Proof(ctx context.Context, id domain.MessageID, since int64) (api.Proof, error) {
	return call[api.Proof](ctx, c, request{method: http.MethodGet, path: []string{"v1", "messages", id.String(), "proof"}, query: sinceQuery(since)})
}

func sinceQuery(since int64) url.Values {
	if since == 0 {
		return nil
	}
	return url.Values{"since": {strconv.FormatInt(since, 10)}}
}

// LogSegments returns the first parts of the Merkle tree for a range of the log, as archives store them.
func (c *Client) LogSegments(ctx context.Context, from, to domain.Position) (api.LogSegments, error) {
	query := url.Values{"from": {from.String()}, "to": {to.String()}}
	return call[api.LogSegments](ctx, c, request{method: http.MethodGet, path: []string{"v1", "log", "segments"}, query: query})
}
