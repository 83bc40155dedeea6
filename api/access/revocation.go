package access

import (
	"context"
	"errors"

	"leat/api"
	"leat/eventstore"
)

// watchedAccess is a connection, or a long request, that must end when its user loses the right to it.
type watchedAccess struct {
	id            Identity
	requiredRight Right
	channel       string
	cancel        context.CancelCauseFunc
}

// Hold returns a context that ends within a second after the identity has lost the right, for example
// because its token was revoked. The cause of the context says why. Call release at the end.
func (g *Guard) Hold(parent context.Context, id Identity, need Right, channel string) (ctx context.Context, release func()) {
	ctx, end := context.WithCancelCause(parent)
	h := &watchedAccess{id, need, channel, end}
	g.mu.Lock()
	g.watchedAccesses[h] = struct{}{}
	g.mu.Unlock()
	if err := g.checkAuthorized(h); err != nil { // the right may have been revoked since the last check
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
func (g *Guard) checkAuthorized(h *watchedAccess) error {
	err := g.Check(h.id, h.requiredRight, h.channel)
	if errors.Is(err, errExpired) {
		return eventstore.NewError(api.TokenExpired, "The token or session has expired: connect again with a new one.")
	}
	return err
}

// cancelUnauthorized cancels the connections and long requests that are no longer authorized.
func (g *Guard) cancelUnauthorized() {
	g.mu.Lock()
	defer g.mu.Unlock()
	for h := range g.watchedAccesses {
		if err := g.checkAuthorized(h); err != nil {
			h.cancel(err)
		}
	}
}
