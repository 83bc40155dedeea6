package httpapi

import (
	"net/http"
	"net/url"
	"strings"
	"time"

	"leat/api"
	"leat/api/access"
	"leat/eventstore/domain"
)

// singleSignOnPath is the path of the OIDC redirect URI.
const singleSignOnPath = "/v1/session/oidc"

var singleSignOnDoc = operation{
	id: "singleSignOn", summary: "Log in with the OIDC issuer: a link for browsers",
	description: "Without state, the response leads to the issuer. The issuer sends the browser back here, and the response has the cookie of " +
		"a session. The session ends after an hour, so that the issuer decides again.",
	query: []parameter{
		queryParameter[string]("next", "path of the page that the browser opens after the login; default /"),
		queryParameter[string]("state", "from the issuer"), queryParameter[string]("code", "from the issuer"), queryParameter[string]("error", "from the issuer"),
	},
	ignoresUnknownQuery: true,
	responses: []responseSpec{
		{status: http.StatusFound, doc: "The page of the issuer."},
		{status: http.StatusOK, doc: "The session has begun, and the header Refresh leads to the next page."},
	},
}

// loginTimeout is the time allowed for logging in at the issuer.
const loginTimeout = 10 * time.Minute

func (s *server) singleSignOn(c *call) error {
	scheme := "http"
	if isHTTPS(c.r) {
		scheme = "https"
	}
	back := scheme + "://" + c.r.Host + singleSignOnPath
	switch {
	case c.query.text("error") == "invalid_scope":
		return s.retryLogIn(c, back)
	case c.query.has("error"):
		return domain.NewError(api.Unauthenticated, "The issuer refused the login: %.300q.", c.query.text("error"))
	case c.query.has("state"):
		return s.completeLogIn(c, back)
	default:
		return s.beginLogIn(c, back, c.query.text("next"), "")
	}
}

// beginLogIn redirects the browser to the issuer. The secrets go into a cookie, because the callback may reach another
// broker. The cookie's name includes the state, so that several tabs can log in at once.
func (s *server) beginLogIn(c *call, back, next, without string) error {
	if next == "" {
		next = "/"
	}
	if !isLocalPath(next) {
		return invalidFieldError("next", "must be a path on this broker, such as /console")
	}
	page, try, err := s.Access.IssuerPage(back, without)
	if err != nil {
		return err
	}
	kept := url.Values{"nonce": {try.Nonce}, "verifier": {try.Verifier}, "next": {next}, "without": {without}}
	http.SetCookie(c.w, logInCookie(c.r, try.State, kept.Encode(), int(loginTimeout/time.Second)))
	c.w.Header().Set("Location", page)
	c.w.WriteHeader(http.StatusFound)
	return nil
}

// logInCookie returns a cookie that, unlike the session cookie, is sent on the cross-site redirect from the issuer.
func logInCookie(r *http.Request, state, value string, seconds int) *http.Cookie {
	return &http.Cookie{ //nolint:gosec // without TLS, browsers would refuse a secure cookie
		Name: "leat_login_" + state, Value: value, Path: singleSignOnPath, MaxAge: seconds,
		HttpOnly: true, SameSite: http.SameSiteLaxMode, Secure: isHTTPS(r),
	}
}

// isLocalPath reports whether a link is a local path. It guards against open redirects.
func isLocalPath(link string) bool {
	_, err := url.Parse(link) // Parse rejects control characters, which browsers would ignore
	return err == nil && strings.HasPrefix(link, "/") && !strings.HasPrefix(link, "//") && !strings.Contains(link, `\`)
}

// takeLogInState returns the login state that beginLogIn stored, and deletes its cookie.
func takeLogInState(c *call) (url.Values, error) {
	state := c.query.text("state")
	cookie, err := c.r.Cookie("leat_login_" + state)
	if err != nil {
		return nil, domain.NewError(domain.InvalidRequest,
			"This browser has not begun the login, or too long ago. Begin again at %s.", singleSignOnPath)
	}
	http.SetCookie(c.w, logInCookie(c.r, state, "", -1))
	kept, err := url.ParseQuery(cookie.Value)
	if err != nil || !isLocalPath(kept.Get("next")) {
		return nil, domain.NewError(domain.InvalidRequest, "The cookie of the login is damaged. Begin again at %s.", singleSignOnPath)
	}
	return kept, nil
}

// retryLogIn retries an OIDC login once, without the "groups" scope. This is needed because Keycloak advertises all
// scopes of a realm, but rejects those that are not assigned to the client.
func (s *server) retryLogIn(c *call, back string) error {
	if kept, err := takeLogInState(c); err == nil && kept.Get("without") == "" {
		return s.beginLogIn(c, back, kept.Get("next"), "groups")
	}
	return domain.NewError(api.Unauthenticated, `The issuer refused the login: "invalid_scope". Choose other scopes with leat serve --oidc-scopes.`)
}

// completeLogIn handles the OIDC callback and starts a session.
func (s *server) completeLogIn(c *call, back string) error {
	kept, err := takeLogInState(c)
	if err != nil {
		return err
	}
	try := access.LogIn{State: c.query.text("state"), Nonce: kept.Get("nonce"), Verifier: kept.Get("verifier")}
	c.identity, err = s.Access.ByCode(c.ctx(), back, c.query.text("code"), try)
	if err != nil {
		return err
	}
	requestInfoOf(c.r).user = c.identity.User
	if c.actor, err = c.actorFor("Leat-Client", c.actor); err != nil {
		return err
	}
	if _, err := s.logIn(c); err != nil {
		return err
	}
	// Navigate with a Refresh header. An HTTP redirect would still count as cross-site, so the browser would not send
	// the SameSite session cookie.
	c.w.Header().Set("Refresh", "0;url="+kept.Get("next"))
	c.w.WriteHeader(http.StatusOK)
	return nil
}
