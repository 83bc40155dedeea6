package client

import (
	"context"
	"net/http"
	"net/url"

	"leat/api"
	"leat/eventstore/domain"
)

// Log returns the partitions and other properties of the log in the database.
func (c *Client) Log(ctx context.Context) (api.Log, error) {
	return call[api.Log](ctx, c, request{method: http.MethodGet, path: []string{"v1", "log"}})
}

// LogIdentity returns the ID and the name of the broker's log. A broker before 1.5.0 responds with not_found.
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
func (c *Client) TakeOverArchive(ctx context.Context) error {
	_, err := call[struct{}](ctx, c, request{method: http.MethodPost, path: []string{"v1", "log", "archive", "takeover"}})
	return err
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
