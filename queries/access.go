package queries

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/queries/internal/request"
	"leat/queries/internal/stmt"
)

// User is a user of the broker.
type User struct {
	Name        string
	Role        string
	Password    string // the hash, to check a password with; "" if the user has none
	Disabled    bool
	Claims      []string // OIDC claims, such as groups=platform; a token with any of them gets this user's rights
	CreatedAt   time.Time
	Permissions []spec.Permission
	HasPassword bool // according to the log, so it is also known for a past moment
}

const usersSQL = `-- queries.Users
select u.name,
       u.role,
       coalesce((select w.hash from leat.passwords w where w.user_name = u.name), ''),
       u.disabled,
       u.claims,
       u.created_at,
       coalesce((
           select jsonb_agg(jsonb_build_object('channels', p.channels, 'rights', p.rights) order by p.channels)
           from leat.permissions p
           where p.user_name = u.name), '[]'),
       u.has_password
from leat.users u
where $1::text is null or u.name = $1
order by u.name`

// Users lists all users by name.
func (q *Queries) Users(ctx context.Context) ([]User, error) {
	users, err := stmt.Collect(ctx, q.pool, pgx.RowToStructByPos[User], usersSQL, nil)
	return users, stmt.Wrap(err, "list users")
}

// User returns a user.
func (q *Queries) User(ctx context.Context, name string) (User, error) {
	none := domain.NewError(domain.UserNotFound, "There is no user %.300q.", name)
	if request.CheckText("user", name) != nil {
		return User{}, none
	}
	rows, err := q.pool.Query(ctx, usersSQL, name)
	if err != nil {
		return User{}, stmt.Wrap(err, "look at user %s", name)
	}
	user, err := rowOrNotFound(rows, pgx.RowToStructByPos[User], none)
	return user, stmt.Wrap(err, "look at user %s", name)
}

// Token is a token of a user, or a session.
type Token struct {
	ID         string
	User       string   // a user, or a person who logged in through OIDC
	Claims     []string // the claims of a person who logged in through OIDC
	Label      string
	CreatedAt  time.Time
	ExpiresAt  *time.Time // nil: never
	LastUsedAt *time.Time // may lag by up to a minute; nil: never used
	RevokedAt  *time.Time
	Digest     []byte        // hash of the secret
	Idle       time.Duration // a session ends when it was not used for so long; 0 for a token
}

const tokensSQL = `-- queries.Tokens
select t.id,
       t.user_name,
       null::text[],
       t.label,
       t.created_at,
       t.expires_at,
       t.last_used_at,
       t.revoked_at,
       (select s.digest from leat.token_secrets s where s.id = t.id),
       interval '0'
from leat.tokens t
where $1::text is null or t.user_name = $1
order by t.user_name,
         t.created_at,
         t.id`

// Tokens lists the tokens of a user, or of all users for "".
func (q *Queries) Tokens(ctx context.Context, user string) ([]Token, error) {
	if err := request.CheckText("user", user); err != nil {
		return nil, err
	}
	tokens, err := stmt.Collect(ctx, q.pool, pgx.RowToStructByPos[Token], tokensSQL, stmt.NullIfEmpty(user))
	return tokens, stmt.Wrap(err, "list tokens")
}

const userSessionsSQL = `-- queries.userSessions
select s.id,
       coalesce(s.user_name, s.person),
       s.claims,
       '',
       s.created_at,
       s.expires_at,
       s.last_used_at,
       null::timestamptz,
       s.secret,
       s.idle
from leat.sessions s`

// Access is everything that decides whether a request is allowed.
type Access struct {
	Users  []User
	Tokens []Token // sessions included
	VHosts []VHost

	HadUsers bool // there is a user, or there has been one; Rights does not set it
}

const accessVersionSQL = `-- queries.AccessVersion
select a.version::text,
       clock_timestamp()
from leat.access a`

// AccessVersion returns an opaque version that changes whenever Access does, and the database's time.
func (q *Queries) AccessVersion(ctx context.Context) (version string, now time.Time, err error) {
	err = q.pool.QueryRow(ctx, accessVersionSQL).Scan(&version, &now)
	return version, now, stmt.Wrap(err, "look for changes of users and tokens")
}

// Rights returns the users and virtual hosts at a moment, without tokens. nil means now.
func (q *Queries) Rights(ctx context.Context, asOf *Moment) (a Access, err error) {
	if asOf != nil {
		d, err := q.DeclaredAsOf(ctx, *asOf)
		return Access{Users: d.Users, VHosts: d.VHosts}, err
	}
	if a.Users, err = q.Users(ctx); err != nil {
		return a, err
	}
	a.VHosts, err = stmt.Collect(ctx, q.pool, scanVHost, vhostsSQL)
	return a, stmt.Wrap(err, "list virtual hosts")
}

const hadUsersSQL = `-- queries.hadUsers
select a.had_users
from leat.access a`

// Access reads all users, tokens and sessions. The result is at least as new as any version read before the call.
func (q *Queries) Access(ctx context.Context) (a Access, err error) {
	if a, err = q.Rights(ctx, nil); err != nil {
		return a, err
	}
	if a.HadUsers = len(a.Users) > 0; !a.HadUsers {
		if err := q.pool.QueryRow(ctx, hadUsersSQL).Scan(&a.HadUsers); err != nil {
			return a, stmt.Wrap(err, "look for former users")
		}
	}
	if a.Tokens, err = q.Tokens(ctx, ""); err != nil {
		return a, err
	}
	sessions, err := stmt.Collect(ctx, q.pool, pgx.RowToStructByPos[Token], userSessionsSQL)
	a.Tokens = append(a.Tokens, sessions...)
	return a, stmt.Wrap(err, "list sessions")
}
