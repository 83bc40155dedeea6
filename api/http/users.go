package httpapi

import (
	"cmp"
	"net/http"
	"time"

	"leat/api"
	"leat/api/internal/tokentext"
	"leat/commands"
	"leat/eventstore/spec"
	"leat/queries"
)

var listUsersDoc = operation{
	id: "listUsers", summary: "List users by name",
	query:     []parameter{asOfParameter()},
	responses: okResponses[api.UserList]("All users."),
}

func (s *server) listUsers(c *call) error {
	moment, err := s.resolveCatalogAsOf(c)
	if err != nil {
		return err
	}
	all, err := s.Queries.Rights(c.ctx(), moment)
	if err != nil {
		return err
	}
	list := api.UserList{Users: make([]api.User, len(all.Users))}
	for i, u := range all.Users {
		user := userOf(&u)
		if moment != nil {
			user.Password = u.HasPassword
		}
		user.VHosts = map[string]spec.VHostPermission{}
		for _, vhost := range all.VHosts {
			if p, ok := vhost.Permissions[u.Name]; ok {
				user.VHosts[vhost.Name] = p
			}
		}
		list.Users[i] = user
	}
	return c.respond(http.StatusOK, list)
}

func userOf(u *queries.User) api.User {
	return api.User{
		Name: u.Name, Role: u.Role, Disabled: u.Disabled, Password: u.Password != "",
		Permissions: emptyIfNil(u.Permissions), Claims: emptyIfNil(u.Claims), CreatedAt: u.CreatedAt.UTC(),
	}
}

var createUserDoc = operation{
	id: "createUser", summary: "Create a user",
	description: "As soon as there is a user, every request needs credentials. So the first user must have the role admin, and a password or a token.",
	bodies:      jsonBody[api.UserSpec](),
	responses:   []responseSpec{jsonResponse[api.User](http.StatusCreated, "The user exists now.")},
}

func (s *server) createUser(c *call) error {
	var wire api.UserSpec
	if err := c.decodeBody(&wire); err != nil {
		return err
	}
	declared := commands.UserSpec{
		Name: wire.Name, Role: wire.Role, Password: wire.Password, Permissions: wire.Permissions, Claims: wire.Claims,
	}
	token := ""
	if wire.Token {
		secret := commands.NewSecret()
		declared.Token = &secret
		token = secret.Reveal()
	}
	created, err := s.Commands.CreateUser(c.ctx(), c.actor, declared)
	if err != nil {
		return err
	}
	s.refreshAccess(c)
	// Build the response without another query, which could fail: this is the only chance to return the token.
	return c.respond(http.StatusCreated, api.User{
		Name: wire.Name, Role: cmp.Or(wire.Role, spec.RoleApplication), Password: wire.Password != "",
		Permissions: emptyIfNil(wire.Permissions), Claims: emptyIfNil(wire.Claims), CreatedAt: created.UTC(), Token: token,
	})
}

// refreshAccess makes a change to users or tokens take effect on this broker immediately. If that fails, it takes effect at
// the next refresh, as on other brokers.
func (s *server) refreshAccess(c *call) {
	if err := s.Access.Refresh(c.ctx()); err != nil {
		s.Logger.WarnContext(c.ctx(), "read users and tokens after a change", "request", requestID(c.r), "error", err)
	}
}

var getUserDoc = operation{
	id: "getUser", summary: "Get a user",
	responses: okResponses[api.User]("The user."),
}

func (s *server) getUser(c *call) error {
	user, err := s.Queries.User(c.ctx(), c.pathParam("user"))
	if err != nil {
		return err
	}
	return c.respond(http.StatusOK, userOf(&user))
}

var alterUserDoc = operation{
	id: "alterUser", summary: "Change the role, the password, the permissions or the claims of a user, or disable it",
	bodies:    jsonBody[api.UserPatch](),
	responses: okResponses[api.User]("The user as it is now."),
}

func (s *server) alterUser(c *call) error {
	var wire api.UserPatch
	if err := c.decodeBody(&wire); err != nil {
		return err
	}
	patch := commands.UserPatch{Role: wire.Role, Password: wire.Password, Disabled: wire.Disabled, Claims: wire.Claims, Permissions: wire.Permissions}
	if err := s.Commands.AlterUser(c.ctx(), c.actor, c.pathParam("user"), patch); err != nil {
		return err
	}
	s.refreshAccess(c)
	c.mayHaveCommitted = true
	return s.getUser(c)
}

var deleteUserDoc = operation{
	id: "deleteUser", summary: "Delete a user with its tokens and sessions; its connections end",
	responses: []responseSpec{{status: http.StatusNoContent, doc: "The user is deleted."}},
}

func (s *server) deleteUser(c *call) error {
	if err := s.Commands.DeleteUser(c.ctx(), c.actor, c.pathParam("user")); err != nil {
		return err
	}
	return s.respondToAccessChange(c)
}

// respondToAccessChange sends the empty response to a change of users or tokens.
func (s *server) respondToAccessChange(c *call) error {
	s.refreshAccess(c)
	c.w.WriteHeader(http.StatusNoContent)
	return nil
}

var createTokenDoc = operation{
	id: "createToken", summary: "Create a token for a user; only the response shows it",
	bodies:    optionalJSONBody[api.TokenSpec](),
	responses: []responseSpec{jsonResponse[api.Token](http.StatusCreated, "The token. Keep it safe: the broker has only its digest.")},
}

func (s *server) createToken(c *call) error {
	var wire api.TokenSpec
	if err := c.decodeBody(&wire); err != nil {
		return err
	}
	secret := commands.NewSecret()
	spec := commands.TokenSpec{User: c.pathParam("user"), Secret: secret, Label: wire.Label, TTL: time.Duration(wire.TTL)}
	created, expires, err := s.Commands.CreateToken(c.ctx(), c.actor, spec)
	if err != nil {
		return err
	}
	s.refreshAccess(c)
	return c.respond(http.StatusCreated, api.Token{
		ID: secret.ID, User: spec.User, Label: spec.Label, CreatedAt: created.UTC(), ExpiresAt: utcOrNil(expires), Token: secret.Reveal(),
	})
}

var listTokensDoc = operation{
	id: "listTokens", summary: "List tokens by user and age, without their secrets",
	query:     []parameter{queryParameter[string]("user", "only tokens of this user")},
	responses: okResponses[api.TokenList]("The tokens. Revoked and expired ones are there, too."),
}

func (s *server) listTokens(c *call) error {
	user := c.query.nonEmptyText("user")
	if c.query.err != nil {
		return c.query.err
	}
	tokens, err := s.Queries.Tokens(c.ctx(), user)
	if err != nil {
		return err
	}
	list := api.TokenList{Tokens: make([]api.Token, len(tokens))}
	for i, t := range tokens {
		list.Tokens[i] = api.Token{
			ID: t.ID, User: t.User, Label: t.Label, CreatedAt: t.CreatedAt.UTC(),
			ExpiresAt: utcOrNil(t.ExpiresAt), LastUsedAt: utcOrNil(t.LastUsedAt), RevokedAt: utcOrNil(t.RevokedAt),
		}
	}
	return c.respond(http.StatusOK, list)
}

var revokeTokenDoc = operation{
	id: "revokeToken", summary: "Revoke a token; connections that use it end",
	description: "The path has the ID of the token. The token itself works too, but a proxy may log it.",
	responses:   []responseSpec{{status: http.StatusNoContent, doc: "The token is revoked."}},
}

func (s *server) revokeToken(c *call) error {
	if err := s.Commands.RevokeToken(c.ctx(), c.actor, tokentext.ID(c.pathParam("token"))); err != nil {
		return err
	}
	return s.respondToAccessChange(c)
}
