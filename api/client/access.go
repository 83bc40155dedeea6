package client

import (
	"context"
	"net/http"
	"net/url"

	"leat/api"
	"leat/api/internal/tokentext"
)

// Users returns all users, ordered by name.
func (c *Client) Users(ctx context.Context) ([]api.User, error) {
	list, err := call[api.UserList](ctx, c, request{method: http.MethodGet, path: []string{"v1", "users"}})
	return list.Users, err
}

// User returns a user.
func (c *Client) User(ctx context.Context, name string) (api.User, error) {
	return call[api.User](ctx, c, request{method: http.MethodGet, path: []string{"v1", "users", name}})
}

// CreateUser creates a user. If spec asks for a token, only this response has it.
func (c *Client) CreateUser(ctx context.Context, spec api.UserSpec) (api.User, error) {
	return call[api.User](ctx, c, request{method: http.MethodPost, path: []string{"v1", "users"}, body: spec})
}

// AlterUser changes a user.
func (c *Client) AlterUser(ctx context.Context, name string, patch api.UserPatch) (api.User, error) {
	return call[api.User](ctx, c, request{method: http.MethodPatch, path: []string{"v1", "users", name}, body: patch})
}

// DeleteUser deletes a user with its tokens.
func (c *Client) DeleteUser(ctx context.Context, name string) error {
	_, err := call[struct{}](ctx, c, request{method: http.MethodDelete, path: []string{"v1", "users", name}})
	return err
}

// Tokens returns the tokens of a user, or of all users for "".
func (c *Client) Tokens(ctx context.Context, user string) ([]api.Token, error) {
	query := url.Values{}
	if user != "" {
		query.Set("user", user)
	}
	list, err := call[api.TokenList](ctx, c, request{method: http.MethodGet, path: []string{"v1", "tokens"}, query: query})
	return list.Tokens, err
}

// CreateToken creates a token for a user. Only this response has the token itself.
func (c *Client) CreateToken(ctx context.Context, user string, spec api.TokenSpec) (api.Token, error) {
	return call[api.Token](ctx, c, request{method: http.MethodPost, path: []string{"v1", "users", user, "tokens"}, body: spec})
}

// RevokeToken revokes the token with an id. Given the token itself, it sends only the id.
func (c *Client) RevokeToken(ctx context.Context, id string) error {
	_, err := call[struct{}](ctx, c, request{method: http.MethodDelete, path: []string{"v1", "tokens", tokentext.ID(id)}})
	return err
}

// Session returns the user that the client is authenticated as.
func (c *Client) Session(ctx context.Context) (api.Session, error) {
	return call[api.Session](ctx, c, request{method: http.MethodGet, path: []string{"v1", "session"}})
}

// Ticket returns a ticket, with which a browser can open one connection.
func (c *Client) Ticket(ctx context.Context) (api.Ticket, error) {
	return call[api.Ticket](ctx, c, request{method: http.MethodPost, path: []string{"v1", "tickets"}})
}
