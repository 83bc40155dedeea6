package api

import (
	"time"

	"leat/eventstore/spec"
)

// UserSpec describes a new user.
type UserSpec struct {
	Name        string       `json:"name" maxLength:"100" doc:"letters, digits and any of . _ - @"`
	Role        string       `json:"role,omitempty" enum:"admin,operator,auditor,monitor,application" doc:"default application: the user may do only what its permissions allow"`
	Password    string       `json:"password,omitempty" doc:"8 to 1000 bytes; default: the user has no password"`
	Permissions []Permission `json:"permissions,omitempty" nullable:"false" doc:"rights on some channels, besides those of the role"`
	Claims      []string     `json:"claims,omitempty" nullable:"false" doc:"such as groups=platform: a person whose OIDC token has one of these claims has the rights of the user"`
	Token       bool         `json:"token,omitempty" doc:"whether to make a token, too; only this response shows it"`
}

// UserPatch changes a user. Missing fields keep their values.
type UserPatch struct {
	Role        *string       `json:"role,omitempty" enum:"admin,operator,auditor,monitor,application"`
	Password    *string       `json:"password,omitempty" doc:"\"\" removes the password; a new password ends the sessions of the user"`
	Disabled    *bool         `json:"disabled,omitempty" doc:"true: the user can do nothing, and its connections end"`
	Permissions *[]Permission `json:"permissions,omitempty" nullable:"false" doc:"replaces all permissions"`
	Claims      *[]string     `json:"claims,omitempty" nullable:"false" doc:"replaces all claims"`
}

// User is a user of the broker.
type User struct {
	Name        string       `json:"name"`
	Role        string       `json:"role"`
	Disabled    bool         `json:"disabled"`
	Password    bool         `json:"password" doc:"whether the user has a password"`
	Permissions []Permission `json:"permissions" nullable:"false"`
	Claims      []string     `json:"claims" nullable:"false" doc:"a person whose OIDC token has one of these claims has the rights of the user"`
	CreatedAt   time.Time    `json:"createdAt"`
	Token       string       `json:"token,omitempty" doc:"the new token, if the request asked for one"`

	VHosts map[string]spec.VHostPermission `json:"vhosts,omitempty" doc:"only in the list of users: what the user may also do over AMQP, by virtual host"`
}

// UserList lists all users by name.
type UserList struct {
	Users []User `json:"users" nullable:"false"`
}

// TokenSpec describes a new token.
type TokenSpec struct {
	Label string   `json:"label,omitempty" maxLength:"255" doc:"description of the token's purpose"`
	TTL   Duration `json:"ttl,omitempty" doc:"how long the token is valid; default: no expiry"`
}

// Token is a token of a user, without its secret.
type Token struct {
	ID         string     `json:"id" doc:"the part of the token between the first and the second underscore"`
	User       string     `json:"user"`
	Label      string     `json:"label,omitempty"`
	CreatedAt  time.Time  `json:"createdAt"`
	ExpiresAt  *time.Time `json:"expiresAt,omitempty"`
	LastUsedAt *time.Time `json:"lastUsedAt,omitempty" doc:"up to a minute late"`
	RevokedAt  *time.Time `json:"revokedAt,omitempty"`
	Token      string     `json:"token,omitempty" doc:"the whole token; only the response that creates it has it"`
}

// TokenList lists tokens by user and age.
type TokenList struct {
	Tokens []Token `json:"tokens" nullable:"false"`
}

// Session describes the user that makes the request.
type Session struct {
	User        string       `json:"user" doc:"empty if the broker has no users"`
	Role        string       `json:"role" doc:"admin if the broker has no users"`
	Permissions []Permission `json:"permissions" nullable:"false"`
	ExpiresAt   *time.Time   `json:"expiresAt,omitempty" doc:"end of the new session, whose cookie the response has"`
	Features    []string     `json:"features,omitempty" nullable:"false" doc:"what this broker accepts and older ones refuse; causes: the fields causedBy and noAutoCause"`
}

// Ticket is a single-use credential with which a browser opens one connection.
type Ticket struct {
	Ticket    string    `json:"ticket" doc:"value of the query parameter ticket"`
	ExpiresAt time.Time `json:"expiresAt"`
}
