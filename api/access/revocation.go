package access

import (
	"context"
	"errors"

	"leat/api"
	"leat/eventstore/domain"
)

// watchedAccess is a connection, or a long request, that must end when its user loses the right to it.
type watchedAccess struct {
	check  func() error
	cancel context.CancelCauseFunc
}

// Hold returns a context that ends within a second after the identity has lost the right, for example
// because its token was revoked. The cause of the context says why. Call release at the end.
func (g *Guard) Hold(parent context.Context, id Identity, need Right, channel string) (ctx context.Context, release func()) {
	return g.watch(parent, func() error { return g.checkAuthorized(id, need, channel) })
}

// HoldCommand is like Hold, for a command that ends by itself, and so may outlive the expiry of its credentials. Call
// watch with each right that the command relies on.
func (g *Guard) HoldCommand(parent context.Context, id Identity) (ctx context.Context, watch func(need Right, channel string), release func()) {
	type grant struct {
		need    Right
		channel string
	}
	var grants []grant // guarded by g.mu
	began := g.databaseNow()
	login := g.snapshot.Load().loginsByID[id.loginID]
	ctx, release = g.watch(parent, func() error {
		if login != nil && login.checkActive(g.databaseNow()) != nil && g.snapshot.Load().loginsByID[id.loginID] == nil {
			id.loginID = "" // an expired session was cleaned up, which is no revocation
		}
		for _, granted := range grants {
			if err := g.checkAt(id, granted.need, granted.channel, began); err != nil {
				return err
			}
		}
		return nil
	})
	return ctx, func(need Right, channel string) {
		g.mu.Lock()
		defer g.mu.Unlock()
		grants = append(grants, grant{need, channel})
	}, release
}

// watch returns a context that ends when check fails. It calls check with g.mu held.
func (g *Guard) watch(parent context.Context, check func() error) (ctx context.Context, release func()) {
	ctx, end := context.WithCancelCause(parent)
	h := &watchedAccess{check, end}
	g.mu.Lock()
	defer g.mu.Unlock()
	g.watchedAccesses[h] = struct{}{}
	if err := check(); err != nil { // the right may have been revoked since the last check
		end(err)
	}
	return ctx, func() {
		g.mu.Lock()
		delete(g.watchedAccesses, h)
		g.mu.Unlock()
		end(nil)
	}
}

// checkAuthorized returns an error if the connection is no longer authorized. If its credentials have merely expired, the error is
// TokenExpired, which tells the client to reconnect with new ones.
func (g *Guard) checkAuthorized(id Identity, need Right, channel string) error {
	err := g.Check(id, need, channel)
	if errors.Is(err, errExpired) {
		return domain.NewError(api.TokenExpired, "The token or session has expired: connect again with a new one.")
	}
	return err
}

// cancelUnauthorized cancels the connections and long requests that are no longer authorized.
func (g *Guard) cancelUnauthorized() {
	g.mu.Lock()
	defer g.mu.Unlock()
	for h := range g.watchedAccesses {
		if err := h.check(); err != nil {
			h.cancel(err)
		}
	}
}
