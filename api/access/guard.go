package access

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"leat/api"
	"leat/commands"
	"leat/commands/rabbitmq"
	"leat/eventstore/domain"
	"leat/eventstore/supervise"
	"leat/queries"
)

const (
	refreshInterval       = 500 * time.Millisecond // interval of polling for changes made by other brokers
	minRefreshInterval    = 100 * time.Millisecond // minimum interval between refreshes caused by unknown tokens
	refreshTimeout        = 2 * time.Second
	tokenUseFlushInterval = time.Minute // interval of storing the last-used times of tokens
)

// Config holds the dependencies and settings of a Guard.
type Config struct {
	Commands *commands.Broker
	Queries  *queries.Queries
	Logger   *slog.Logger
	// Closed says that requests need credentials even if there are no users.
	Closed bool
	LogID  domain.LogID // part of the name of the session cookie; default: none
	Issuer Issuer       // external OIDC issuer; default: none
}

// Guard authenticates and authorizes requests from an in-memory copy of all users and tokens. Create it with New.
type Guard struct {
	config           Config
	snapshot         atomic.Pointer[accessSnapshot]
	createdAt        time.Time
	createdAtDBNanos atomic.Int64 // the database's time when the guard was created, in Unix nanoseconds

	freshAt atomic.Pointer[time.Time] // start of the last refresh that succeeded

	refreshMu   sync.Mutex // held during a refresh; protects the next two fields
	lastRefresh time.Time  // start of the last refresh
	refreshErr  error      // error of the last refresh
	refreshTask supervise.Task

	oidcVerifier *oidcVerifier // nil unless OIDC is configured
	logins       *loginGate
	denials      *denialLog

	mu              sync.Mutex
	watchedAccesses map[*watchedAccess]struct{}
}

// accessSnapshot is an immutable snapshot of the users and tokens in the database.
type accessSnapshot struct {
	version      string
	hadUsers     bool
	users        map[string]*user
	usersByClaim map[string][]*user // users that are not disabled, by claim
	loginsByID   map[string]*tokenOrSession
	vhosts       map[string]rabbitmq.VHost
}

// tokenOrSession is a token or a session.
type tokenOrSession struct {
	queries.Token
	lastUsed *atomic.Int64 // last use at this broker, in Unix seconds; shared between snapshots
}

// New returns a guard. Until the first Refresh it knows no users, and allows everything unless Config.Closed is set.
func New(config Config) *Guard {
	if config.Logger == nil {
		config.Logger = slog.Default()
	}
	g := &Guard{
		refreshTask: supervise.Task{Name: "users and tokens", Logger: config.Logger},
		config:      config, createdAt: time.Now(), logins: newLoginGate(), watchedAccesses: map[*watchedAccess]struct{}{},
		denials: newDenialLog(),
	}
	g.oidcVerifier = newOIDCVerifier(config.Issuer, g.databaseNow)
	g.snapshot.Store(&accessSnapshot{})
	return g
}

// Open reports whether requests need no credentials, because the database has never had users.
func (g *Guard) Open() bool { return !g.config.Closed && !g.snapshot.Load().hadUsers }

// HasUsers reports whether there are users.
func (g *Guard) HasUsers() bool { return len(g.snapshot.Load().users) > 0 }

// databaseNow returns the time of the database. It does not jump with the clock of this machine.
func (g *Guard) databaseNow() time.Time {
	return time.Unix(0, g.createdAtDBNanos.Load()).Add(time.Since(g.createdAt))
}

// Refresh reads users and tokens if they have changed. Then it ends the connections of users that have lost their rights.
func (g *Guard) Refresh(ctx context.Context) error {
	g.refreshMu.Lock()
	defer g.refreshMu.Unlock()
	return g.refresh(ctx)
}

// refresh reloads the users and tokens if they have changed. While the database is unavailable, the guard keeps its
// last snapshot. The caller holds refreshMu.
func (g *Guard) refresh(ctx context.Context) error {
	g.lastRefresh = time.Now()
	err := g.loadSnapshot(ctx)
	if !errors.Is(ctx.Err(), context.Canceled) {
		g.refreshTask.Report(err)
	}
	g.refreshErr = err
	if err == nil {
		g.freshAt.Store(new(g.lastRefresh))
	}
	return err
}

func (g *Guard) loadSnapshot(ctx context.Context) error {
	version, now, err := g.config.Queries.AccessVersion(ctx)
	if err != nil {
		return err
	}
	g.createdAtDBNanos.Store(now.Add(-time.Since(g.createdAt)).UnixNano())
	old := g.snapshot.Load()
	if version == old.version {
		return nil
	}
	a, err := g.config.Queries.Access(ctx)
	if err != nil {
		return err
	}
	fresh := &accessSnapshot{
		version: version, users: make(map[string]*user, len(a.Users)), usersByClaim: map[string][]*user{}, loginsByID: make(map[string]*tokenOrSession, len(a.Tokens)),
		vhosts: compileVHosts(a.VHosts), hadUsers: a.HadUsers,
	}
	for _, u := range a.Users {
		made, err := compileUser(u)
		if err != nil {
			return err
		}
		fresh.users[u.Name] = made
		for _, claim := range u.Claims {
			if !u.Disabled {
				fresh.usersByClaim[claim] = append(fresh.usersByClaim[claim], made)
			}
		}
	}
	for _, t := range a.Tokens {
		l := &tokenOrSession{Token: t, lastUsed: new(atomic.Int64)}
		if before := old.loginsByID[t.ID]; before != nil {
			l.lastUsed = before.lastUsed
		}
		fresh.loginsByID[t.ID] = l
	}
	g.snapshot.Store(fresh)
	g.cancelUnauthorized()
	return nil
}

// refreshThrottled does a rate-limited refresh, because another broker may have just created a user or token. If it fails, the
// guard cannot tell whether an unknown token is invalid.
func (g *Guard) refreshThrottled(ctx context.Context) error {
	return g.refreshSince(ctx, time.Now())
}

// refreshSince is refreshThrottled for a request that has waited: any refresh that began after its arrival is enough.
func (g *Guard) refreshSince(ctx context.Context, asked time.Time) error {
	if fresh := g.freshAt.Load(); fresh != nil && fresh.After(asked) { // on a slow database, the lock is nearly always held
		return nil
	}
	g.refreshMu.Lock()
	defer g.refreshMu.Unlock()
	if g.lastRefresh.After(asked) {
		return g.refreshErr
	}
	<-time.After(minRefreshInterval - time.Since(g.lastRefresh))                   // limits the database load from invalid tokens
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), refreshTimeout) // not cancelled with this request: others share the refresh
	defer cancel()
	return g.refresh(ctx)
}

// Run polls for changes to users and tokens, made by any broker, until ctx ends.
func (g *Guard) Run(ctx context.Context) error {
	var parts errgroup.Group
	parts.Go(func() error { g.refreshLoop(ctx); return nil })
	parts.Go(func() error { g.cancelExpiredLoop(ctx); return nil })
	parts.Go(func() error { g.recordDenialsLoop(ctx); return nil })
	parts.Go(func() error { g.probeIssuer(ctx); return nil })
	return parts.Wait()
}

func (g *Guard) refreshLoop(ctx context.Context) {
	look := time.NewTicker(refreshInterval)
	defer look.Stop()
	noted := g.databaseNow()
	for {
		select {
		case <-ctx.Done():
			g.recordTokenUse(context.WithoutCancel(ctx), noted)
			return
		case <-look.C:
		}
		bounded, cancel := context.WithTimeout(ctx, refreshTimeout)
		_ = g.Refresh(bounded) // Refresh logs the error
		cancel()
		if now := g.databaseNow(); now.Sub(noted) >= tokenUseFlushInterval {
			g.recordTokenUse(ctx, noted)
			noted = now
		}
	}
}

// cancelExpiredLoop ends connections whose tokens have expired. It does not wait for the database.
func (g *Guard) cancelExpiredLoop(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(refreshInterval):
			g.cancelUnauthorized()
		}
	}
}

// recordTokenUse stores the last-used time of the tokens that were used since the given time.
func (g *Guard) recordTokenUse(ctx context.Context, since time.Time) {
	var used []string
	for id, l := range g.snapshot.Load().loginsByID {
		if l.lastUsed.Load() >= since.Unix() {
			used = append(used, id)
		}
	}
	if len(used) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, refreshTimeout)
	defer cancel()
	if err := g.config.Commands.NoteUse(ctx, used); err != nil {
		g.config.Logger.WarnContext(ctx, "note when tokens were used", "error", err)
	}
}

// Identity is an authenticated user. The zero value stands for a client of a broker without users.
type Identity struct {
	User         string    // user name, or the subject of an OIDC token
	mappedClaims []string  // OIDC claims that mapped to users at login; nil for a local user
	loginID      string    // id of the token or session; "" for other credentials
	passwordHash string    // hash of the password; "" for other credentials
	expiresAt    time.Time // expiry of the certificate or OIDC token; zero for other credentials
}

// Login returns the id of the token or session, or "" for other credentials.
func (i Identity) Login() string { return i.loginID }

// Check returns an error if the identity has none of the rights on the channel, or is not valid any more.
// The channel "" stands for all channels.
func (g *Guard) Check(id Identity, need Right, channel string) error {
	return g.checkAt(id, need, channel, g.databaseNow())
}

// checkAt is Check with the time against which the expiry of credentials is checked.
func (g *Guard) checkAt(id Identity, need Right, channel string, now time.Time) error {
	if need&Everyone != 0 || g.Open() {
		return nil
	}
	s := g.snapshot.Load()
	u, err := s.authenticatedUser(id, now)
	switch {
	case err != nil:
		return err
	case u.hasRight(need, channel):
		return nil
	case channel == "" && need&OnChannel != 0:
		return domain.NewError(api.Forbidden, "The user %s needs the right %s on all channels (#).", id.User, need)
	case need&OnChannel != 0:
		return domain.NewError(api.Forbidden, "The user %s needs the right %s on the channel %.300q.", id.User, need, channel)
	default:
		return domain.NewError(api.Forbidden, "The role of the user %s does not allow this.", id.User)
	}
}

// Scope returns a cache key that is equal for identities with the same rights.
func (g *Guard) Scope(id Identity) string {
	if g.Open() {
		return "open"
	}
	u := g.snapshot.Load().user(id)
	if u == nil { // the user was just deleted
		return id.User
	}
	return fmt.Sprintf("%s %q", u.Role, u.Permissions)
}

// Session returns the spec of a new login session for the identity. The session will not outlive the identity's
// credentials.
func (i Identity) Session(secret commands.Secret) commands.SessionSpec {
	spec := commands.SessionSpec{User: i.User, Claims: i.mappedClaims, Login: i.loginID, Secret: secret}
	if !i.expiresAt.IsZero() {
		spec.Until = &i.expiresAt
	}
	return spec
}

// User returns the user of an identity.
func (g *Guard) User(id Identity) (queries.User, bool) {
	u := g.snapshot.Load().user(id)
	if u == nil {
		return queries.User{}, false
	}
	return u.User, true
}

func unauthenticated(format string, args ...any) error {
	return domain.NewError(api.Unauthenticated, format, args...)
}

// errExpired marks errors about expired credentials, which the client can renew.
var errExpired = errors.New("expired")

func expiredError(format string, args ...any) error {
	e := domain.NewError(api.Unauthenticated, format, args...)
	e.Cause = errExpired
	return e
}

var errNoCredentials = unauthenticated("The broker needs credentials: send Authorization: Bearer with a token, or Basic with a name and a password.")

// user returns the user of an identity, or nil. An OIDC identity has the combined rights of all users that its claims
// map to.
func (s *accessSnapshot) user(id Identity) *user {
	if id.mappedClaims == nil {
		return s.users[id.User]
	}
	var all []*user
	for _, claim := range id.mappedClaims {
		for _, u := range s.usersByClaim[claim] {
			if !slices.Contains(all, u) {
				all = append(all, u)
			}
		}
	}
	return mergeUsers(id.User, all)
}

// authenticatedUser returns the user of an identity whose credentials are still valid.
func (s *accessSnapshot) authenticatedUser(id Identity, now time.Time) (*user, error) {
	if id.User == "" {
		return nil, errNoCredentials
	}
	if id.loginID != "" {
		if err := s.loginsByID[id.loginID].checkActive(now); err != nil {
			return nil, err
		}
	}
	u := s.user(id)
	switch {
	case u == nil && id.mappedClaims != nil:
		return nil, domain.NewError(api.Forbidden, "No user of the broker has a claim of %s any more.", id.User)
	case u == nil:
		return nil, unauthenticated("The user %s was deleted.", id.User)
	case u.Disabled:
		return nil, unauthenticated("The user %s is disabled.", id.User)
	case id.passwordHash != "" && id.passwordHash != u.Password:
		return nil, unauthenticated("The password of the user %s was changed.", id.User)
	case !id.expiresAt.IsZero() && now.After(id.expiresAt):
		return nil, expiredError("The client's certificate, or its token, has expired.")
	}
	return u, nil
}

// checkActive returns an error if the token or session has ended.
func (l *tokenOrSession) checkActive(now time.Time) error {
	switch {
	case l == nil:
		return unauthenticated("The token or session does not exist any more.")
	case l.RevokedAt != nil:
		return unauthenticated("The token %s was revoked.", l.ID)
	case l.ExpiresAt != nil && !now.Before(*l.ExpiresAt):
		return expiredError("The token or session %s has expired.", l.ID)
	case l.Idle > 0 && now.Sub(l.lastUse()) > l.Idle:
		return unauthenticated("The session has ended, because it was not used for %v.", l.Idle)
	}
	return nil
}

// lastUse returns when the token or session was last used, on this broker or any other.
func (l *tokenOrSession) lastUse() time.Time {
	here := time.Unix(l.lastUsed.Load(), 0)
	if l.LastUsedAt != nil && l.LastUsedAt.After(here) {
		return *l.LastUsedAt
	}
	return here
}
