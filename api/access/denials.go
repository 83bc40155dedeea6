package access

import (
	"context"
	"encoding/json"
	"errors"
	"maps"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"leat/api"
	"leat/api/internal/tokentext"
	"leat/commands"
	"leat/eventstore"
	"leat/eventstore/domain"
)

// Denied describes a denied request. No field may contain a secret. The caller sets Route and Channel, and Guard.Note
// fills in the rest.
type Denied struct {
	Route   string      `json:"route"` // route pattern, without names and ids
	Channel string      `json:"channel,omitempty"`
	Code    domain.Code `json:"code"`
	User    string      `json:"user,omitempty"`
	Token   string      `json:"token,omitempty"`  // id of the token or session
	Remote  string      `json:"remote,omitempty"` // address of the client
}

// denial is an access.denied event.
type denial struct {
	Denied
	Address string `json:"address"`           // unlike Remote, it looks through a local proxy
	Omitted int    `json:"omitted,omitempty"` // further refusals that have no event of their own

	actor   string
	account string // the user whose allowance of events it uses; "" is shared by all strangers
}

// key is equal for the repeats of a refusal. All refusals of strangers at one address count as repeats.
func (d *denial) key() string {
	if d.account == "" {
		return " " + d.Address
	}
	return strings.Join([]string{d.account, d.Address, d.Token, d.Route, d.Channel, string(d.Code)}, " ")
}

const (
	denialSummaryInterval = 10 * time.Second
	maxDenialSummaries    = 20 // beyond this, there is one for each account
)

// denialLog holds refusals until they are in the event log. It limits their events, so that nobody can fill the log,
// and counts the rest.
type denialLog struct {
	byKey, byAccount *limiter
	pending          chan denial

	mu        sync.Mutex
	summaries map[string]denial
}

func newDenialLog() *denialLog {
	return &denialLog{
		byKey: newLimiter(5, time.Minute), byAccount: newLimiter(20, time.Second), pending: make(chan denial, 100), summaries: map[string]denial{},
	}
}

// summarize keeps a refusal for the next summary, where it stands for the earlier ones like it.
func (l *denialLog) summarize(d denial) {
	l.mu.Lock()
	defer l.mu.Unlock()
	key := d.key()
	if _, known := l.summaries[key]; !known && len(l.summaries) >= maxDenialSummaries {
		key = d.account
	}
	if earlier, known := l.summaries[key]; known {
		d.Omitted += earlier.Omitted + 1
	}
	l.summaries[key] = d
}

func (l *denialLog) takeSummaries() []denial {
	l.mu.Lock()
	defer l.mu.Unlock()
	defer clear(l.summaries)
	return slices.Collect(maps.Values(l.summaries))
}

// Note asynchronously appends an access.denied event if err is an authentication or authorization error. After 5
// repeats of a refusal, or 20 refusals of a user, further ones are counted, and summarized every 10 seconds.
func (g *Guard) Note(r *http.Request, err error, id Identity, actor string, d Denied) {
	d.Remote = r.RemoteAddr
	g.noteDenial(addressOf(r), err, id, actor, d)
}

// NoteConnection is Note for a client that does not speak HTTP.
func (g *Guard) NoteConnection(conn net.Conn, err error, id Identity, actor string, d Denied) {
	d.Remote = conn.RemoteAddr().String()
	g.noteDenial(clientAddress(d.Remote, nil), err, id, actor, d)
}

func (g *Guard) noteDenial(address string, err error, id Identity, actor string, d Denied) {
	refusal, ok := errors.AsType[*domain.Error](err)
	if !ok || refusal.Code != api.Unauthenticated && refusal.Code != api.Forbidden && refusal.Code != api.TooManyAttempts && !errors.Is(err, errExpired) {
		return
	}
	d.Code = refusal.Code
	d.User = id.User
	d.Token = id.loginID
	d.Channel = tokentext.Redact(d.Channel)
	if !eventstore.IsLabel(d.Channel) { // the name comes from the URL path, so it may be invalid
		d.Channel = ""
	}
	event := denial{Denied: d, Address: address, actor: actor}
	if _, known := g.User(id); known { // a public OIDC issuer gives a name to anyone
		event.account = id.User
	}
	if g.denials.byKey.take(event.key()) == 0 && g.denials.byAccount.take(event.account) == 0 {
		select {
		case g.denials.pending <- event:
			return
		default: // the backlog is full, as in a database outage
		}
	}
	g.denials.summarize(event)
}

// recordDenialsLoop appends access.denied events in the background, so that requests do not block. When ctx ends, it flushes
// the remaining events.
func (g *Guard) recordDenialsLoop(ctx context.Context) {
	tick := time.NewTicker(denialSummaryInterval)
	defer tick.Stop()
	for {
		select {
		case first := <-g.denials.pending:
			g.recordDenials(ctx, first)
		case <-tick.C:
			g.recordDenials(ctx, g.denials.takeSummaries()...)
		case <-ctx.Done():
			g.recordDenials(ctx, g.denials.takeSummaries()...)
			return
		}
	}
}

// recordDenials appends these refusals and the pending ones. If that fails, they join the next summary.
func (g *Guard) recordDenials(ctx context.Context, batch ...denial) {
	for len(g.denials.pending) > 0 {
		batch = append(batch, <-g.denials.pending)
	}
	if len(batch) == 0 {
		return
	}
	events := make([]commands.Denial, len(batch))
	for i, d := range batch {
		data, _ := json.Marshal(d) // strings and a number cannot fail
		events[i] = commands.Denial{Actor: d.actor, Data: data}
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), refreshTimeout)
	defer cancel()
	if err := g.config.Commands.NoteDenials(ctx, events); err != nil {
		g.config.Logger.WarnContext(ctx, "write refused requests to the log", "events", len(batch), "error", err)
		for _, d := range batch {
			g.denials.summarize(d)
		}
	}
}
