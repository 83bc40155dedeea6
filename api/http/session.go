package httpapi

import (
	"net/http"
	"time"

	"leat/api"
	"leat/api/access"
	"leat/commands"
	"leat/eventstore/spec"
)

var getSessionDoc = operation{
	id: "getSession", summary: "Get the authenticated user",
	responses: okResponses[api.Session]("The user."),
}

func (s *server) getSession(c *call) error { return c.respond(http.StatusOK, s.sessionOf(c)) }

func (s *server) sessionOf(c *call) api.Session {
	session := api.Session{Role: spec.RoleAdmin, Permissions: []api.Permission{}, Features: []string{api.FeatureCauses}}
	if user, found := s.Access.User(c.identity); found {
		session.User = user.Name
		session.Role = user.Role
		session.Permissions = emptyIfNil(user.Permissions)
	}
	return session
}

var beginSessionDoc = operation{
	id: "beginSession", summary: "Log in: the response sets a session cookie",
	description: "Send the name and the password, or a token, in the header Authorization. The session ends after 12 hours, or after an hour without a request. A user can have 100 sessions: then the oldest one ends.",
	bodies:      optionalJSONBody[struct{}](),
	responses:   []responseSpec{jsonResponse[api.Session](http.StatusCreated, "The session has begun. If the broker has no users, there is no cookie.")},
}

func (s *server) beginSession(c *call) error {
	var none struct{}
	if err := c.decodeBody(&none); err != nil {
		return err
	}
	session := s.sessionOf(c)
	if c.identity.User != "" {
		ends, err := s.logIn(c)
		if err != nil {
			return err
		}
		session.ExpiresAt = utcOrNil(&ends)
	}
	return c.respond(http.StatusCreated, session)
}

// logIn starts a session for the caller and sets the session cookie.
func (s *server) logIn(c *call) (ends time.Time, err error) {
	secret := commands.NewSecret()
	if ends, err = s.Commands.BeginSession(c.ctx(), c.actor, c.identity.Session(secret)); err != nil {
		return ends, err
	}
	s.refreshAccess(c)
	s.setSessionCookies(c, secret.Reveal(), ends)
	return ends, nil
}

// setSessionCookies sets the cookie that programs know by name, and the one that other databases on the host leave alone.
func (s *server) setSessionCookies(c *call, value string, ends time.Time) {
	for _, name := range []string{access.Cookie, s.Access.CookieName(c.r)} {
		http.SetCookie(c.w, &http.Cookie{ //nolint:gosec // without TLS, browsers would refuse a secure cookie
			Name: name, Value: value, Path: "/", Expires: ends,
			HttpOnly: true, SameSite: http.SameSiteStrictMode,
			Secure: isHTTPS(c.r),
		})
	}
}

// isHTTPS reports whether the browser uses HTTPS.
func isHTTPS(r *http.Request) bool {
	return r.TLS != nil || r.Header.Get("X-Forwarded-Proto") == "https"
}

var endSessionDoc = operation{
	id: "endSession", summary: "Log out: the session of the cookie ends",
	responses: []responseSpec{{status: http.StatusNoContent, doc: "The session has ended. A token stays valid."}},
}

func (s *server) endSession(c *call) error {
	if login := c.identity.Login(); login != "" {
		if err := s.Commands.EndSession(c.ctx(), c.actor, login); err != nil {
			return err
		}
	}
	s.setSessionCookies(c, "", time.Unix(1, 0))
	return s.respondToAccessChange(c)
}

var makeTicketDoc = operation{
	id: "makeTicket", summary: "Get a ticket, with which a browser can open one WebSocket or EventSource within 30 seconds",
	bodies:    optionalJSONBody[struct{}](),
	responses: []responseSpec{jsonResponse[api.Ticket](http.StatusCreated, "The ticket. It is valid once, at any broker.")},
}

func (s *server) makeTicket(c *call) error {
	var none struct{}
	if err := c.decodeBody(&none); err != nil {
		return err
	}
	secret := commands.NewSecret()
	ends, err := s.Commands.IssueTicket(c.ctx(), c.identity.Session(secret))
	if err != nil {
		return err
	}
	return c.respond(http.StatusCreated, api.Ticket{Ticket: secret.Reveal(), ExpiresAt: ends.UTC()})
}
