package access

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"

	"leat/api"
	"leat/api/internal/tokentext"
	"leat/commands"
	"leat/eventstore"
)

// Denied describes a denied request. No field may contain a secret. The caller sets Route and Channel, and Guard.Note
// fills in the rest.
type Denied struct {
	Route   string          `json:"route"` // route pattern, without names and ids
	Channel string          `json:"channel,omitempty"`
	Code    eventstore.Code `json:"code"`
	User    string          `json:"user,omitempty"`
	Token   string          `json:"token,omitempty"`  // id of the token or session
	Remote  string          `json:"remote,omitempty"` // address of the client
}

// Note asynchronously appends an access.denied event if err is an authentication or authorization error. Events are
// rate-limited so that an attacker cannot fill the log: a burst of 5 and then one every 10 seconds per address, and one
// per second overall.
func (g *Guard) Note(r *http.Request, err error, id Identity, actor string, d Denied) {
	refusal, ok := errors.AsType[*eventstore.Error](err)
	if !ok || refusal.Code != api.Unauthenticated && refusal.Code != api.Forbidden && refusal.Code != api.TooManyAttempts && !errors.Is(err, errExpired) {
		return
	}
	if g.denialLimiter.take(Address(r)) > 0 || g.globalDenialLimiter.take("") > 0 {
		return
	}
	d.Code, d.User, d.Token, d.Remote = refusal.Code, id.User, id.loginID, r.RemoteAddr
	d.Channel = tokentext.Redact(d.Channel)
	if !eventstore.IsLabel(d.Channel) { // the name comes from the URL path, so it may be invalid
		d.Channel = ""
	}
	data, err := json.Marshal(d)
	if err != nil {
		return // marshaling strings cannot fail
	}
	select {
	case g.pendingDenials <- commands.Denial{Actor: actor, Data: data}:
	default: // backlog full, as in a database outage: drop the event; the process log still has it
	}
}

// recordDenialsLoop appends access.denied events in the background, so that requests do not block. When ctx ends, it flushes
// the remaining events.
func (g *Guard) recordDenialsLoop(ctx context.Context) {
	for {
		var batch []commands.Denial
		select {
		case first := <-g.pendingDenials:
			batch = append(batch, first)
		case <-ctx.Done():
		}
		for len(g.pendingDenials) > 0 {
			batch = append(batch, <-g.pendingDenials)
		}
		if len(batch) == 0 {
			return
		}
		bounded, cancel := context.WithTimeout(context.WithoutCancel(ctx), refreshTimeout)
		if err := g.config.Commands.NoteDenials(bounded, batch); err != nil {
			g.config.Logger.WarnContext(ctx, "write refused requests to the log", "events", len(batch), "error", err)
		}
		cancel()
	}
}
