package access

import (
	"context"
	"errors"

	"leat/api"
	"leat/eventstore"
)

// hold is a connection, or a long request, that must end when its user loses the right to it.
type hold struct {
	id      Identity
	need    Right
	channel string
	end     context.CancelCauseFunc
}

// Hold returns a context that ends within a second after the identity has lost the right, for example
// because its token was revoked. The cause of the context says why. Call release at the end.
func (g *Guard) Hold(parent context.Context, id Identity, need Right, channel string) (ctx context.Context, release func()) {
	ctx, end := context.WithCancelCause(parent)
	h := &hold{id, need, channel, end}
	g.mu.Lock()
	g.holds[h] = struct{}{}
	g.mu.Unlock()
	if err := g.checkAuthorized(h); err != nil { // the right may have been revoked since the last check
		end(err)
	}
	return ctx, func() {
		g.mu.Lock()
		delete(g.holds, h)
		g.mu.Unlock()
		end(nil)
	}
}

// checkAuthorized returns an error if the connection is no longer authorized. If its credentials have merely expired, the error is
// TokenExpired, which tells the client to reconnect with new ones.
func (g *Guard) checkAuthorized(h *hold) error {
	err := g.Check(h.id, h.need, h.channel)
	if errors.Is(err, errExpired) {
		return eventstore.NewError(api.TokenExpired, "The token or session has expired: connect again with a new one.")
	}
	return err
}

// endHolds cancels the connections and long requests that are no longer authorized.
func (g *Guard) endHolds() {
	g.mu.Lock()
	defer g.mu.Unlock()
	for h := range g.holds {
		if err := g.checkAuthorized(h); err != nil {
			h.end(err)
		}
	}
}
