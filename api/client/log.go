package client

import (
	"context"
	"net/http"
	"net/url"
	"strconv"

	"leat/api"
	"leat/api/internal/handled"
	"leat/eventstore/domain"
)

// Log returns the partitions and other properties of the log in the database.
func (c *Client) Log(ctx context.Context) (api.Log, error) {
	return call[api.Log](ctx, c, request{method: http.MethodGet, path: []string{"v1", "log"}})
}

// LogIdentity returns the ID and the name of the broker's log.
func (c *Client) LogIdentity(ctx context.Context) (api.LogIdentity, error) {
	return call[api.LogIdentity](ctx, c, request{method: http.MethodGet, path: []string{"v1", "log", "identity"}})
}

// NameLog gives the log a name for people, such as "production". "" removes the name.
func (c *Client) NameLog(ctx context.Context, name string) (api.LogIdentity, error) {
	return call[api.LogIdentity](ctx, c, request{method: http.MethodPatch, path: []string{"v1", "log", "identity"}, body: api.LogName{Name: name}})
}

// SealLog adds the complete part of the log to its tamper-evident hash chain, and returns the last seal (entry of that
// chain).
func (c *Client) SealLog(ctx context.Context) (api.SealResult, error) {
	return call[api.SealResult](ctx, c, request{method: http.MethodPost, path: []string{"v1", "log", "seal"}})
}

// NoteArchive records that an archive contains a range of the log.
func (c *Client) NoteArchive(ctx context.Context, r api.ArchivedRange) (api.ArchiveResult, error) {
	return call[api.ArchiveResult](ctx, c, request{method: http.MethodPost, path: []string{"v1", "log", "archived"}, body: r})
}

// TakeOverArchive declares that a restored database replaces its original. Its mirrors then continue, and it may write to
// the original's archives, which the original loses. It needs no archive.
//
// The broker first repeats the erasures and revocations that its continuous archive records, and the database lacks. If it
// cannot, it takes over anyway, and says why in Failures.
func (c *Client) TakeOverArchive(ctx context.Context) (api.Takeover, error) {
	return call[api.Takeover](ctx, c, request{method: http.MethodPost, path: []string{"v1", "log", "archive", "takeover"}})
}

// LogTransactions returns the first and last positions of transactions in a range of the log. Callers that split the
// log need them to avoid cutting through a transaction.
func (c *Client) LogTransactions(ctx context.Context, from, to domain.Position) (api.LogTransactions, error) {
	query := url.Values{"from": {from.String()}, "to": {to.String()}}
	return call[api.LogTransactions](ctx, c, request{method: http.MethodGet, path: []string{"v1", "log", "transactions"}, query: query})
}

// VerifyLog checks a page of the log against its seals, the stored hash chain. It begins at the start of the log, or at
// the NextCursor of the previous page. expect is a digest that the chain must contain, or "".
func (c *Client) VerifyLog(ctx context.Context, cursor, expect string) (api.ChainPage, error) {
	query := url.Values{}
	if cursor != "" {
		query.Set("cursor", cursor)
	}
	if expect != "" {
		query.Set("expect", expect)
	}
	return call[api.ChainPage](ctx, c, request{method: http.MethodPost, path: []string{"v1", "log", "verify"}, query: query})
}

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

// withLogID returns a client whose requests say that their IDs and offsets belong to a log.
func (c *Client) withLogID(log domain.LogID) *Client {
	other := *c
	other.logID = log
	return &other
}

// setMessageLogIDs gives the messages of a response or frame their log, which the broker says only once.
func setMessageLogIDs(reply any, log domain.LogID) {
	switch r := reply.(type) {
	case *api.PollResult:
		setMessageLogIDs(r.Deliveries, log)
	case []api.Delivery:
		for i := range r {
			r[i].Log = log
		}
	case *api.StreamPage:
		r.Log = log
	case *api.PointKeysPage:
		r.Log = log
	case *api.KeyPage:
		r.Log = log
	}
}

func (s *subscription) identify(m *Message) handled.Message {
	return handled.Message{Log: m.Log, ID: m.MessageID, Origin: m.OriginMessageID, Headers: m.Headers, Channel: s.stream, Stream: true}
}
