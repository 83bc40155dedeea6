package access

import (
	"cmp"
	"context"
	"crypto/subtle"
	"crypto/tls"
	"encoding/base64"
	"errors"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/api"
	"leat/commands"
	"leat/eventstore/domain"
)

// Cookie is the name of the cookie that carries a session. Browsers share cookies among all ports of a host, so a login
// to another broker overwrites it. A second cookie, with the name from Guard.CookieName, keeps the session then.
const Cookie = "leat_session"

// CookieName returns the name of the session cookie that no other database on the host uses. It has the ID of the log,
// and also the port, because a copy of the database has the same ID but its own sessions.
func (g *Guard) CookieName(r *http.Request) string {
	return strings.TrimSuffix(Cookie+"_"+string(g.config.LogID)+"_"+(&url.URL{Host: r.Host}).Port(), "_")
}

// identifyByCookie finds the session of a request. found is false if it has neither of the two session cookies.
func (g *Guard) identifyByCookie(r *http.Request) (identity Identity, found bool, err error) {
	for _, name := range []string{g.CookieName(r), Cookie} {
		cookie, missing := r.Cookie(name)
		if missing != nil {
			continue
		}
		found = true
		if identity, err = g.identifyBySecret(r.Context(), cookie.Value); err == nil {
			break
		}
	}
	return identity, found, err
}

// Identify authenticates a request. ticket is the single-use credential from the request's query string, or "". If the
// broker has no users, Identify returns the zero Identity. On an error, the identity is the user whose credentials were
// tried, if that is known.
func (g *Guard) Identify(r *http.Request, ticket string) (Identity, error) {
	if g.Open() {
		return Identity{}, nil
	}
	if header := r.Header["Authorization"]; len(header) > 0 {
		c, err := parseAuthorization(header)
		switch {
		case err != nil:
			return Identity{}, err
		case c.user != "":
			return g.identifyByPassword(r.Context(), c.user, c.secret, addressOf(r))
		case g.oidcVerifier != nil && strings.Count(c.secret, ".") == 2: // a JWT; tokens of Leat have no dots
			return g.identifyByOIDCToken(r.Context(), c.secret)
		default:
			return g.identifyBySecret(r.Context(), c.secret)
		}
	}
	if ticket != "" {
		identity, err := g.identifyByTicket(r.Context(), ticket)
		if errors.Is(err, errExpired) && strings.EqualFold(r.Header.Get("Upgrade"), "websocket") {
			// Clients take unauthenticated as final. But a ticket is also lost in a failover, and expires while a process is frozen.
			retry := domain.NewError(api.TokenExpired, "The ticket was used already, or it or its token has expired: get another one.")
			retry.Cause = err
			return identity, retry
		}
		return identity, err
	}
	if identity, found, err := g.identifyByCookie(r); found {
		return identity, err
	}
	return g.identifyByCertificate(r.TLS)
}

// IdentifyConnection authenticates a client that does not speak HTTP, by a name and a password. The password may also be a
// token, in which case the name is ignored. The results are those of Identify.
func (g *Guard) IdentifyConnection(ctx context.Context, conn net.Conn, name, password string) (Identity, error) {
	if g.Open() {
		return Identity{}, nil
	}
	if _, _, isToken := commands.ParseSecret(password); isToken {
		return g.identifyBySecret(ctx, password)
	}
	if name == "" || password == "" || len(name)+len(password) > maxAuthHeaderBytes {
		return Identity{}, errWrongPassword
	}
	return g.identifyByPassword(ctx, name, password, clientAddress(conn.RemoteAddr().String(), nil))
}

// IdentifyCertificate is like IdentifyConnection, but uses the client certificate of a TLS connection.
func (g *Guard) IdentifyCertificate(conn net.Conn) (Identity, error) {
	if g.Open() {
		return Identity{}, nil
	}
	secure, ok := conn.(*tls.Conn)
	if !ok {
		return Identity{}, errNoCredentials
	}
	return g.identifyByCertificate(new(secure.ConnectionState()))
}

// identifyByCertificate finds the user with the common name of the certificate. Other names do not count: with several
// names, the certificate of a deleted user could become that of another one.
func (g *Guard) identifyByCertificate(state *tls.ConnectionState) (Identity, error) {
	if state == nil || len(state.VerifiedChains) == 0 {
		return Identity{}, errNoCredentials
	}
	c := state.VerifiedChains[0][0]
	name := c.Subject.CommonName
	s := g.snapshot.Load()
	if s.users[name] == nil {
		return Identity{}, unauthenticated("There is no user with the common name of the client's certificate.")
	}
	identity := Identity{User: name, expiresAt: c.NotAfter}
	_, err := s.authenticatedUser(identity, g.databaseNow())
	return identity, err
}

// credentials are a user with a password, or a token without a user.
type credentials struct{ user, secret string }

// maxAuthHeaderBytes is the maximum length of the Authorization header. It fits a token with 200 groups.
const maxAuthHeaderBytes = 16 << 10

// parseAuthorization reads the header Authorization. Its errors do not contain the header.
func parseAuthorization(values []string) (credentials, error) {
	if len(values) != 1 {
		return credentials{}, unauthenticated("The header Authorization must be given once.")
	}
	if len(values[0]) > maxAuthHeaderBytes {
		return credentials{}, unauthenticated("The header Authorization has more than %d bytes.", maxAuthHeaderBytes)
	}
	scheme, rest, _ := strings.Cut(strings.TrimSpace(values[0]), " ")
	rest = strings.TrimSpace(rest)
	switch {
	case strings.EqualFold(scheme, "Bearer") && rest != "":
		return credentials{secret: rest}, nil
	case strings.EqualFold(scheme, "Basic"):
		text, err := base64.StdEncoding.DecodeString(rest)
		name, password, found := strings.Cut(string(text), ":")
		if err != nil || !found || name == "" || password == "" {
			return credentials{}, unauthenticated("After Basic, the header Authorization must have name:password in base64.")
		}
		return credentials{name, password}, nil
	}
	return credentials{}, unauthenticated("The header Authorization must be Bearer with a token, or Basic.")
}

var errWrongToken = unauthenticated("The token is wrong, or its user was deleted.")

// identifyBySecret finds the token or session with a secret.
func (g *Guard) identifyBySecret(ctx context.Context, text string) (Identity, error) {
	id, digest, ok := commands.ParseSecret(text)
	if !ok {
		return Identity{}, unauthenticated("This is not a token of Leat.")
	}
	s := g.snapshot.Load()
	if s.loginsByID[id] == nil {
		if err := g.refreshThrottled(ctx); err != nil {
			return Identity{}, err
		}
		s = g.snapshot.Load()
	}
	l := s.loginsByID[id]
	if l == nil || subtle.ConstantTimeCompare(l.Digest, digest[:]) != 1 {
		return Identity{}, errWrongToken
	}
	now := g.databaseNow()
	identity := Identity{User: l.User, mappedClaims: l.Claims, loginID: id}
	if _, err := s.authenticatedUser(identity, now); err != nil {
		return identity, err
	}
	if second := now.Unix(); l.lastUsed.Load() != second {
		l.lastUsed.Store(second)
	}
	return identity, nil
}

// identifyByOIDCToken authenticates a token from the OIDC issuer.
func (g *Guard) identifyByOIDCToken(ctx context.Context, token string) (Identity, error) {
	who, err := g.oidcVerifier.subjectOf(ctx, token)
	if err != nil {
		return Identity{}, err
	}
	return g.snapshot.Load().identityOfSubject(who)
}

// identityOfSubject returns the identity of an OIDC subject. At least one of its claims must map to a user of the broker.
func (s *accessSnapshot) identityOfSubject(who oidcSubject) (Identity, error) {
	identity := Identity{User: who.name, mappedClaims: []string{}, expiresAt: who.expiresAt}
	for _, claim := range who.claims {
		if len(s.usersByClaim[claim]) > 0 {
			identity.mappedClaims = append(identity.mappedClaims, claim)
		}
	}
	if len(identity.mappedClaims) > 0 {
		return identity, nil
	}
	near := []string{} // near misses: claims that would map to a user if they had another value
	for _, claim := range who.claims {
		name, _, _ := strings.Cut(claim, "=")
		for known := range s.usersByClaim {
			if strings.HasPrefix(known, name+"=") {
				near = append(near, claim)
				break
			}
		}
	}
	return identity, domain.NewError(api.Forbidden,
		"No user of the broker has a claim of %s. Of the claims that users have, the token has only: %.300s.%s",
		who.name, cmp.Or(strings.Join(near, ", "), "none"), explainGroupOverage(who.claims))
}

// identifyByTicket redeems a single-use ticket.
func (g *Guard) identifyByTicket(ctx context.Context, text string) (Identity, error) {
	_, digest, ok := commands.ParseSecret(text)
	if !ok {
		return Identity{}, unauthenticated("This is not a ticket of Leat.")
	}
	holder, valid, err := g.config.Commands.RedeemTicket(ctx, digest[:])
	if errors.Is(err, pgx.ErrNoRows) || err == nil && !valid {
		return Identity{}, expiredError("The ticket was used already, or has expired: get another one.")
	}
	if err != nil {
		return Identity{}, err
	}
	if err := g.refreshThrottled(ctx); err != nil { // another broker may have made the session a moment ago
		return Identity{}, err
	}
	s := g.snapshot.Load()
	identity := Identity{User: holder.User, loginID: holder.Login, mappedClaims: holder.Claims}
	if holder.Until != nil {
		identity.expiresAt = *holder.Until
	}
	if l := s.loginsByID[holder.Login]; l != nil {
		identity.mappedClaims = l.Claims
	} else if u := s.users[holder.User]; u != nil && holder.Login == "" {
		identity.passwordHash = u.Password
	}
	_, err = s.authenticatedUser(identity, g.databaseNow())
	return identity, err
}

var errWrongPassword = unauthenticated("The name or the password is wrong.")

// identifyByPassword verifies a password. An unknown user gets the same result and timing as a wrong password.
func (g *Guard) identifyByPassword(ctx context.Context, name, password, address string) (Identity, error) {
	arrived := time.Now()
	verify := func() (Identity, error) { return g.checkPassword(ctx, name, password, arrived) }
	try := func(hash string) (Identity, error) {
		return g.logins.do(ctx, g.logins.cache.key(name, hash, password), name, address, verify)
	}
	hash := g.unverifiedIdentity(name).passwordHash
	id, err := try(hash)
	if errors.Is(err, errWrongPassword) {
		// The verdict may be older than this login, and another broker may have changed the password since.
		err = cmp.Or(g.refreshSince(ctx, arrived), err)
		if current := g.unverifiedIdentity(name).passwordHash; current != hash {
			id, err = try(current)
		}
	}
	if err != nil {
		return g.unverifiedIdentity(name), err
	}
	_, err = g.snapshot.Load().authenticatedUser(id, g.databaseNow())
	return id, err
}

// unverifiedIdentity returns the identity to check a password against. For an unknown user the identity has no name, because the
// given name may be a password typed into the wrong field.
func (g *Guard) unverifiedIdentity(name string) Identity {
	if u := g.snapshot.Load().users[name]; u != nil {
		return Identity{User: name, passwordHash: u.Password}
	}
	return Identity{}
}

// checkPassword verifies a password against users that were read after the login arrived, and caches the result.
func (g *Guard) checkPassword(ctx context.Context, name, password string, arrived time.Time) (Identity, error) {
	looked := g.refreshSince(ctx, arrived) // reload users even if this one is known, so that timing does not reveal who exists
	id := g.unverifiedIdentity(name)
	cache := g.logins.cache
	key := cache.key(name, id.passwordHash, password)
	if !commands.CheckPassword(id.passwordHash, password) {
		cache.wrong.put(key, true)
		return Identity{}, cmp.Or(looked, errWrongPassword)
	}
	cache.recordCorrect(key, id)
	return id, nil
}

// addressOf returns the address of a client without its port. For a proxy on this machine, it is the address that the
// proxy has added to X-Forwarded-For. All addresses of an IPv6 network count as one, because a client can choose among
// them.
func addressOf(r *http.Request) string {
	return clientAddress(r.RemoteAddr, r.Header["X-Forwarded-For"])
}

func clientAddress(remote string, forwardedFor []string) string {
	at, err := netip.ParseAddrPort(remote)
	address := at.Addr().Unmap().WithZone("")
	if err != nil || address.IsLoopback() { // a Unix socket has no address
		list := strings.Split(strings.Join(forwardedFor, ","), ",")
		if client, err := netip.ParseAddr(strings.TrimSpace(list[len(list)-1])); err == nil {
			address = client.Unmap().WithZone("")
		}
	}
	if network, err := address.Prefix(64); err == nil && address.Is6() {
		return network.String()
	}
	return address.String()
}
