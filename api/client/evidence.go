package client

import (
	"context"
	"net/http"
	"net/url"
	"strconv"

	"leat/api"
	"leat/eventstore/domain"
)

// Checkpoint returns the last signed checkpoint of the log's Merkle tree. To also get a consistency proof from an older
// checkpoint, set since to that checkpoint's tree size; otherwise pass 0.
func (c *Client) Checkpoint(ctx context.Context, since int64) (api.LogCheckpoint, error) {
	return call[api.LogCheckpoint](ctx, c, request{method: http.MethodGet, path: []string{"v1", "log", "checkpoint"}, query: sinceQuery(since)})
}

// Proof returns the history of a message, its origin and its copies, with Merkle inclusion proofs. since is the tree
// size of an older checkpoint that the proof should be consistent with, or 0.
func (c *Client) Proof(ctx context.Context, id domain.MessageID, since int64) (api.Proof, error) {
	return call[api.Proof](ctx, c, request{method: http.MethodGet, path: []string{"v1", "messages", id.String(), "proof"}, query: sinceQuery(since)})
}

func sinceQuery(since int64) url.Values {
	if since == 0 {
		return nil
	}
	return url.Values{"since": {strconv.FormatInt(since, 10)}}
}

// LogSegments returns the first page of Merkle tree segments for a range of the log, in the form that archives store.
func (c *Client) LogSegments(ctx context.Context, from, to domain.Position) (api.LogSegments, error) {
	query := url.Values{"from": {from.String()}, "to": {to.String()}}
	return call[api.LogSegments](ctx, c, request{method: http.MethodGet, path: []string{"v1", "log", "segments"}, query: query})
}
