package catalog

import (
	"context"
	"time"

	"leat/commands/internal/access"
	"leat/commands/internal/check"
	"leat/eventstore"
)

// TokenSpec describes a new token.
type TokenSpec struct {
	User   string
	Secret access.Secret
	Label  string        // human-readable description
	TTL    time.Duration // 0: never expires
}

type createToken TokenSpec

func (c createToken) encode(f *check.Faults) request {
	f.Label("label", c.Label)
	if c.TTL < 0 {
		f.Invalid(-1, "ttl", "must be greater than 0s")
	}
	return request{
		"op": "create_token", "name": c.Secret.ID, "user": check.ToStorable(c.User), "digest": access.Digest(c.Secret),
		"label": c.Label, "ttl": interval(c.TTL),
	}
}

// CreateToken makes a token for a user. It returns when the token was made, and when it expires.
func (d Declarations) CreateToken(ctx context.Context, actor string, spec TokenSpec) (created time.Time, expires *time.Time, err error) {
	r, err := first(d.Change(ctx, actor, createToken(spec)))
	return r.createdAt, r.expiresAt, err
}

// RevokeToken revokes a token, and ends its sessions. It is idempotent.
func (d Declarations) RevokeToken(ctx context.Context, actor, id string) error {
	_, err := d.Change(ctx, actor, objectChange{op: "revoke_token", name: id, notFoundCode: eventstore.TokenNotFound})
	return err
}
