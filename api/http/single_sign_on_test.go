package httpapi_test

import (
	"log/slog"
	"maps"
	"net/http"
	"net/http/cookiejar"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/coder/websocket"
	"github.com/coreos/go-oidc/v3/oidc/oidctest"
	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"leat/api"
	"leat/api/access"
	"leat/api/access/issuertest"
	"leat/migrations/dbtest"
)

type claims = issuertest.Claims

// setupSingleSignOn starts a broker and a test OIDC issuer. Identities with the claim groups=platform are operators.
func setupSingleSignOn(t *testing.T) (admin site, issuer *issuertest.Issuer) {
	t.Helper()
	issuer = issuertest.New()
	t.Cleanup(issuer.Close)
	admin = setupIssuer(t, dbtest.Borrow(t), slog.New(slog.DiscardHandler), access.Issuer{URL: issuer.URL, Client: "leat", Name: "email"})
	admin.as = bearer(read[api.User](admin.must(201, "POST", "/v1/users", `{"name":"ann","role":"admin","token":true}`)).Token)
	admin.must(201, "POST", "/v1/users", `{"name":"platform","role":"operator","claims":["groups=platform"]}`)
	return admin, issuer
}

// with returns a test client that authenticates with an OIDC token.
func (s site) with(token string) site {
	s.as = bearer(token)
	return s
}

// An OIDC identity has the rights of all users that its claims map to, and its own name in the log.
func TestSingleSignOnRights(t *testing.T) {
	t.Parallel()
	admin, issuer := setupSingleSignOn(t)
	admin.declare("orders.new", `{}`)
	admin.must(201, "POST", "/v1/users", `{"name":"shop","claims":["sub=system:serviceaccount:shop:web","kubernetes.io.namespace=shop"],"permissions":[{"channels":"orders.#","rights":["publish"]}]}`)
	admin.must(201, "POST", "/v1/users", `{"name":"billing","claims":["groups=billing"],"permissions":[{"channels":"orders.#","rights":["consume"]}]}`)

	operator := admin.with(issuer.Token(claims{"groups": []string{"staff", "platform"}, "email": "ann"}))
	self := read[api.Session](operator.must(200, "GET", "/v1/session", ""))
	require.Equal(t, "oidc:ann", self.User, "this is not the user ann")
	require.Equal(t, "operator", self.Role)
	operator.must(403, "GET", "/v1/users", "")

	pod := admin.with(issuer.Token(claims{"sub": "system:serviceaccount:shop:web"}))
	pod.must(201, "POST", "/v1/channels/orders.new/messages", `{"messages":[{"payload":1}]}`, header{"Leat-Client": "web-1"})
	pod.must(403, "POST", "/v1/queues/orders.new/poll", "")
	both := admin.with(issuer.Token(claims{"groups": "billing", "kubernetes.io": claims{"namespace": "shop"}}))
	both.must(201, "POST", "/v1/channels/orders.new/messages", `{"messages":[{"payload":1}]}`)
	both.must(200, "POST", "/v1/queues/orders.new/poll", "")
	events := read[api.EventPage](admin.must(200, "GET", "/v1/events?kind=message.published&actor=oidc:system:serviceaccount:shop:web", "")).Events
	require.Len(t, events, 1)
	require.Equal(t, "oidc:system:serviceaccount:shop:web/web-1", events[0].Actor)

	// If no claim of a token maps to a user, the 403 response lists the token's claims.
	p := admin.with(issuer.Token(claims{"groups": []string{"/platform"}})).must(403, "GET", "/v1/session", "").problem()
	require.Contains(t, p.Detail, "groups=/platform")

	// Changes to users take effect immediately, even on open connections.
	conn := both.connect("/v1/queues/orders.new/consume", http.Header{"Authorization": {both.as["Authorization"]}})
	readFrame[api.ConsumingFrame](t, conn)
	admin.must(200, "PATCH", "/v1/users/billing", `{"claims":["groups=finance"]}`)
	require.Equal(t, api.CloseForbidden, readFrame[api.ErrorFrame](t, conn).Close)
	both.must(403, "POST", "/v1/queues/orders.new/poll", "")
	admin.must(200, "PATCH", "/v1/users/platform", `{"disabled":true}`)
	operator.must(403, "GET", "/v1/session", "")
	for _, wrong := range []string{"groups", "=x", "groups=", `a=\u0007`, "a=" + strings.Repeat("x", 255)} {
		admin.must(422, "PATCH", "/v1/users/platform", `{"claims":["a=b","`+wrong+`"]}`)
	}
}

// A service's connection lasts as long as its token, however many tickets its other instances get. A ticket begins no
// session, so it has neither a session's idle limit nor its lifetime.
func TestTicketsOfServices(t *testing.T) {
	t.Parallel()
	admin, issuer := setupSingleSignOn(t)
	admin.declare("orders", `{}`)
	anonymous := admin
	anonymous.as = nil
	ticket := func(s site) string { return read[api.Ticket](s.must(201, "POST", "/v1/tickets", "")).Ticket }
	connect := func(ticket string) *websocket.Conn {
		return anonymous.connect("/v1/queues/orders/consume?ticket="+ticket, nil)
	}
	service := admin.with(issuer.Token(claims{"groups": "platform"}))
	first := ticket(service)
	conn := connect(first)
	readFrame[api.ConsumingFrame](t, conn)
	for range 100 {
		ticket(service)
	}
	var sessions int
	require.NoError(t, admin.pool.QueryRow(t.Context(), `select count(*) from leat.sessions`).Scan(&sessions))
	require.Zero(t, sessions)
	require.Equal(t, api.CloseTokenExpired, readFrame[api.ErrorFrame](t, connect(first)).Close, "a client gets another ticket for one that is gone")

	ending := ticket(service)
	var left time.Duration
	require.NoError(t, admin.pool.QueryRow(t.Context(), `select min(credentials_expire_at) - now() from leat.tickets`).Scan(&left))
	require.InDelta(t, time.Hour, left, float64(2*time.Minute), "a ticket has the expiry of the token")
	_, err := admin.pool.Exec(t.Context(), `update leat.tickets set credentials_expire_at = now() - interval '1 minute'`)
	require.NoError(t, err)
	require.Equal(t, api.CloseTokenExpired, readFrame[api.ErrorFrame](t, connect(ending)).Close)

	unused := ticket(service)
	admin.must(200, "PATCH", "/v1/users/platform", `{"disabled":true}`)
	require.Equal(t, api.CloseForbidden, readFrame[api.ErrorFrame](t, conn).Close, "the first connection has lasted until now")
	require.Equal(t, api.CloseForbidden, readFrame[api.ErrorFrame](t, connect(unused)).Close)
}

// The broker refuses tokens that were made for another program, or that could authenticate another person.
func TestWrongTokensOfIssuer(t *testing.T) {
	t.Parallel()
	admin, issuer := setupSingleSignOn(t)
	admin.must(201, "POST", "/v1/users", `{"name":"mail","role":"operator","claims":["email=boss@example.com"]}`)
	other := issuertest.New()
	defer other.Close()
	platform := claims{"groups": "platform"}
	and := func(more claims) claims {
		all := maps.Clone(platform)
		maps.Copy(all, more)
		return all
	}
	good := issuer.Token(platform)
	admin.with(good).must(200, "GET", "/v1/session", "")
	parts := strings.Split(good, ".")
	none := "eyJhbGciOiJub25lIn0." + parts[1] + "."
	for name, c := range map[string]struct {
		token  string
		status int
	}{
		"alg none":             {none, 401},
		"HS256":                {oidctest.SignIDToken([]byte("0123456789abcdef0123456789abcdef"), "", "HS256", `{}`), 401},
		"no signature":         {parts[0] + "." + parts[1] + ".", 401},
		"other payload":        {parts[0] + "." + strings.Split(issuer.Token(claims{"groups": "admin"}), ".")[1] + "." + parts[2], 401},
		"other issuer":         {other.Token(platform), 401},
		"key of another":       {other.Token(and(claims{"iss": issuer.URL})), 401},
		"other tenant":         {issuer.Token(and(claims{"iss": issuer.URL + "/tenant"})), 401},
		"other audience":       {issuer.Token(and(claims{"aud": "shop"})), 401},
		"only a client":        {issuer.Token(and(claims{"aud": nil, "client_id": "leat"})), 401},
		"expired":              {issuer.Token(and(claims{"exp": time.Now().Add(-time.Minute).Unix()})), 401},
		"no expiry":            {issuer.Token(and(claims{"exp": nil})), 401},
		"no subject":           {issuer.Token(and(claims{"sub": ""})), 401},
		"long name":            {issuer.Token(and(claims{"sub": strings.Repeat("x", 300)})), 401},
		"line feed in name":    {issuer.Token(and(claims{"sub": "a\nb"})), 401},
		"20 kB":                {issuer.Token(and(claims{"x": strings.Repeat("x", 15_000)})), 401},
		"12 kB":                {issuer.Token(and(claims{"x": strings.Repeat("x", 9_000)})), 200},
		"slow clock":           {issuer.Token(and(claims{"exp": time.Now().Add(-time.Second).Unix()})), 200},
		"part of a group":      {issuer.Token(claims{"groups": "platform,admin"}), 403},
		"unverified email":     {issuer.Token(claims{"email": "boss@example.com", "email_verified": false}), 403},
		"verified email":       {issuer.Token(claims{"email": "boss@example.com", "email_verified": true}), 200},
		"text for email":       {issuer.Token(claims{"email": "boss@example.com", "email_verified": "true"}), 200},
		"name of another user": {issuer.Token(claims{"sub": "ann", "name": "groups=platform"}), 403},
	} {
		r := admin.with(c.token).call("GET", "/v1/session", "")
		require.Equal(t, c.status, r.status, "%s: %s", name, r.body)
	}
	// A client name cannot imitate the name of another person.
	slash := admin.with(issuer.Token(and(claims{"sub": "ann/cli"})))
	require.Equal(t, "oidc:ann%2Fcli", read[api.Session](slash.must(200, "GET", "/v1/session", "")).User)
	admin.must(422, "POST", "/v1/users", `{"name":"oidc:ann"}`)
}

// The broker starts and keeps working while the issuer is down. Tokens with unknown keys cause only a limited number of
// requests to the issuer.
func TestIssuerIsAway(t *testing.T) {
	t.Parallel()
	issuer := issuertest.New()
	defer issuer.Close()
	issuer.Away.Store(true)
	admin := setupIssuer(t, dbtest.Borrow(t), slog.New(slog.DiscardHandler), access.Issuer{URL: issuer.URL, Client: "leat"})
	admin.as = bearer(read[api.User](admin.must(201, "POST", "/v1/users", `{"name":"ann","role":"admin","token":true,"claims":["sub=4711"]}`)).Token)
	first := admin.with(issuer.Token(nil))
	r := first.must(503, "GET", "/v1/session", "")
	require.Equal(t, api.IssuerUnavailable, r.problem().Code)
	require.NotEmpty(t, r.header.Get("Retry-After"))
	issuer.Away.Store(false)
	works := func(s site) func() bool {
		return func() bool { return s.call("GET", "/v1/session", "").status == 200 }
	}
	require.Eventually(t, works(first), timeout, 50*time.Millisecond)
	issuer.Away.Store(true)
	admin.with(issuer.Token(claims{"jti": "2"})).must(200, "GET", "/v1/session", "")

	issuer.Rotate()
	second := admin.with(issuer.Token(nil))
	second.must(503, "GET", "/v1/session", "")
	first.must(200, "GET", "/v1/session", "")
	issuer.Away.Store(false)
	require.Eventually(t, works(second), timeout, 50*time.Millisecond)

	other := issuertest.New()
	defer other.Close()
	asked := issuer.Asked.Load()
	var wrong errgroup.Group
	for range 100 {
		wrong.Go(func() error {
			admin.with(other.Token(nil)).must(401, "GET", "/v1/session", "")
			return nil
		})
	}
	require.NoError(t, wrong.Wait())
	require.Less(t, issuer.Asked.Load()-asked, int64(20))
}

// browser is a client with cookies that follows redirects.
func (s site) browser() *http.Client {
	jar, err := cookiejar.New(nil)
	require.NoError(s.t, err)
	return &http.Client{Jar: jar}
}

func (s site) open(browser *http.Client, address string) reply {
	s.t.Helper()
	request, err := http.NewRequestWithContext(s.t.Context(), http.MethodGet, address, nil)
	require.NoError(s.t, err)
	return doWith(s.t, browser, request)
}

// A person can log in through the OIDC issuer at any broker. The session ends when they lose their rights.
func TestBrowserLogsInWithIssuer(t *testing.T) {
	t.Parallel()
	admin, issuer := setupSingleSignOn(t)
	issuer.Person = claims{"groups": []string{"platform"}, "email": "ann@example.com"}
	link := admin.url + "/v1/session/oidc?next=" + url.QueryEscape("/console?q=1#x")
	ann := admin.browser()
	for range 2 { // the second log-in replaces the first
		r := admin.open(ann, link)
		require.Equal(t, 200, r.status, "%s", r.body)
		require.Equal(t, "0;url=/console?q=1#x", r.header.Get("Refresh"))
	}
	session := read[api.Session](admin.open(ann, admin.url+"/v1/session"))
	require.Equal(t, "oidc:ann@example.com", session.User)
	require.Equal(t, "operator", session.Role)
	logIns := read[api.EventPage](admin.must(200, "GET", "/v1/events?kind=user.logged_in", "")).Events
	require.Len(t, logIns, 2)
	require.Contains(t, logIns[0].Actor, "oidc:ann@example.com/")
	var ends time.Duration
	require.NoError(t, admin.pool.QueryRow(t.Context(), `select max(expires_at - created_at) from leat.sessions`).Scan(&ends))
	require.InDelta(t, time.Hour, ends, float64(time.Minute))

	admin.must(200, "PATCH", "/v1/users/platform", `{"claims":[]}`)
	require.Equal(t, 403, admin.open(ann, admin.url+"/v1/session").status)
	r := admin.open(ann, link)
	require.Equal(t, api.Forbidden, r.problem().Code)
	require.Contains(t, r.problem().Detail, "oidc:ann@example.com")
}

// A log-in that another browser has begun, or that was changed on the way, begins no session.
func TestAttacksOnLogIn(t *testing.T) {
	t.Parallel()
	admin, issuer := setupSingleSignOn(t)
	issuer.Person = claims{"groups": "platform"}
	const path = "/v1/session/oidc"
	anonymous := admin
	anonymous.as = nil
	for _, next := range []string{"https://evil.example", "//evil.example", `/\evil.example`, "/\t/evil.example", "/\n/evil.example", "evil", "javascript:alert(1)"} {
		require.Equal(t, "next", anonymous.must(422, "GET", path+"?next="+url.QueryEscape(next), "").problem().Errors[0].Field, next)
	}

	direct := &http.Client{CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}
	// begin returns the address to which the issuer sends the browser back, and the cookie of this log-in.
	begin := func() (address, cookie string) {
		r := anonymous.open(direct, admin.url+path)
		require.Equal(t, 302, r.status, "%s", r.body)
		require.Contains(t, r.header.Get("Set-Cookie"), "HttpOnly; SameSite=Lax")
		return anonymous.open(direct, r.header.Get("Location")).header.Get("Location"), strings.Split(r.header.Get("Set-Cookie"), ";")[0]
	}
	end := func(address, cookie string) reply {
		return anonymous.call("GET", strings.TrimPrefix(address, admin.url), "", header{"Cookie": cookie})
	}
	address, cookie := begin()
	require.Equal(t, 200, end(address, cookie).status)
	require.Equal(t, 401, end(address, cookie).status, "a code is valid once")
	_, other := begin()
	for name, c := range map[string]struct {
		change func(address, cookie string) (string, string)
		status int
	}{
		"no cookie":       {func(a, _ string) (string, string) { return a, "" }, 400},
		"another browser": {func(a, _ string) (string, string) { return a, other }, 400},
		"other state":     {func(a, c string) (string, string) { return strings.Replace(a, "&state=", "&state=X", 1), c }, 400},
		"other nonce":     {func(a, c string) (string, string) { return a, strings.Replace(c, "nonce=", "nonce=X", 1) }, 401},
		"other verifier":  {func(a, c string) (string, string) { return a, strings.Replace(c, "verifier=", "verifier=X", 1) }, 401},
		"other page":      {func(a, c string) (string, string) { return a, strings.Replace(c, "next=%2F", "next=%2F%2Fevil", 1) }, 400},
		"other code":      {func(a, c string) (string, string) { return strings.Replace(a, "code=", "code=X", 1), c }, 401},
		"refused":         {func(a, c string) (string, string) { return a + "&error=access_denied", c }, 401},
		"nothing changed": {func(a, c string) (string, string) { return a, c }, 200},
	} {
		r := end(c.change(begin()))
		require.Equal(t, c.status, r.status, "%s: %s", name, r.body)
		require.Equal(t, c.status == 200, strings.Contains(strings.Join(r.header["Set-Cookie"], " "), "leat_session="), name)
	}

	// Behind a TLS proxy, the redirect URI uses https and cookies are Secure.
	secure := anonymous.must(400, "GET", path+"?state=x", "", header{"X-Forwarded-Proto": "https"})
	require.Empty(t, secure.header.Get("Set-Cookie"))
	request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, admin.url+path, nil)
	require.NoError(t, err)
	request.Host = "leat.example"
	request.Header.Set("X-Forwarded-Proto", "https")
	r := doWith(t, direct, request)
	require.Contains(t, r.header.Get("Set-Cookie"), "Secure")
	require.Contains(t, r.header.Get("Location"), url.QueryEscape("https://leat.example"+path))
	setupUsers(t).must(404, "GET", path, "")
}

// A cross-origin page can exchange an OIDC token for a ticket. Its connection closes when the token expires.
func TestTokenOfIssuerExpires_Long(t *testing.T) {
	t.Parallel()
	admin, issuer := setupSingleSignOn(t)
	admin.declare("q", `{}`)
	soon := claims{"groups": "platform", "exp": time.Now().Add(-22 * time.Second).Unix()} // expires soon, given the tolerated clock skew of 30 s
	person := admin.with(issuer.Token(soon))
	ends := read[api.Session](person.must(201, "POST", "/v1/session", "")).ExpiresAt
	require.Less(t, time.Until(*ends), 9*time.Second)
	ticket := read[api.Ticket](person.must(201, "POST", "/v1/tickets", "")).Ticket
	byTicket := admin.connect("/v1/queues/q/consume?ticket="+ticket, nil)
	readFrame[api.ConsumingFrame](t, byTicket)
	byToken := admin.connect("/v1/queues/q/consume", http.Header{"Authorization": {person.as["Authorization"]}})
	readFrame[api.ConsumingFrame](t, byToken)
	for _, conn := range []*websocket.Conn{byTicket, byToken} {
		require.Equal(t, api.CloseTokenExpired, readFrame[api.ErrorFrame](t, conn).Close)
	}
	refused := admin.connect("/v1/queues/q/consume", http.Header{"Authorization": {person.as["Authorization"]}})
	require.Equal(t, api.CloseNoAccess, readFrame[api.ErrorFrame](t, refused).Close)
}

// The browser sends the session cookie with its first request after an OIDC login, even though it has just arrived from
// the issuer's site.
func TestBrowserKeepsSession_System(t *testing.T) {
	path := findBrowser(t)
	t.Parallel()
	admin, issuer := setupSingleSignOn(t)
	issuer.Person = claims{"groups": "platform"}
	issuer.Page.Store(true)
	startBrowser(t, path, admin.url+"/v1/session/oidc?next=/v1/users") // this user may not list users, so the redirect logs a denial in their name
	require.Eventually(t, func() bool {
		denied := read[api.EventPage](admin.must(200, "GET", "/v1/events?kind=access.denied", "")).Events
		return len(denied) > 0 && strings.HasPrefix(denied[0].Actor, "oidc:4711/")
	}, browserTimeout, 50*time.Millisecond)
}
