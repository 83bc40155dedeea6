package commands

import (
	"context"
	"errors"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"leat/commands/internal/access"
	"leat/commands/internal/stmt"
	"leat/eventstore"
	"leat/eventstore/domain"
)

// Absolute and idle timeouts of a login session.
const (
	sessionTTL         = 12 * time.Hour
	sessionIdleTimeout = time.Hour
	ticketTTL          = 30 * time.Second
)

// bumpAccessVersionSQL sets a new random version in leat.access before login sessions are changed, so that all brokers notice
// the change.
const bumpAccessVersionSQL = `-- commands.bumpAccessVersion
update leat.access
set version = gen_random_uuid()`

// SessionSpec describes a new session or ticket.
type SessionSpec struct {
	User   string     // a user, or a person who logged in through OIDC
	Claims []string   // OIDC claims; nil for a local user
	Login  string     // id of the token or the session with which the user logs in; "" for other credentials
	Until  *time.Time // expiry of login credentials other than a token or session; nil: never
	Secret Secret
}

// The new session does not outlive the credentials with which the user logs in.
const beginSessionSQL = `-- commands.beginSession
with begun as (
    insert into leat.sessions (id, user_name, person, claims, secret, token, expires_at, idle)
    select $1, case when $8::text[] is null then $2 end, case when $8 is not null then $2 end, $8, $3, t.id,
           least(clock_timestamp() + $4::interval, $9, t.expires_at, s.expires_at), $5
    from (select) one
    left join leat.sessions s on s.id = $6
    left join leat.tokens t on t.id = coalesce(s.token, $6)
    returning *
)
select b.expires_at
from begun b
cross join leat_core.append('user.logged_in', null, nullif($7, ''), null, jsonb_build_object('user', $2::text, 'expires_at', b.expires_at))`

// Brokers keep all sessions in memory, so each user is limited to 100.
const pruneSessionsSQL = `-- commands.pruneSessions
delete from leat.sessions s
where s.expires_at < clock_timestamp()
   or s.last_used_at + s.idle < clock_timestamp()
   or s.id in (select o.id from leat.sessions o where coalesce(o.user_name, o.person) = $1 order by o.created_at desc offset 100)`

// BeginSession creates a login session, and returns its expiry. If the user has 100 sessions, the oldest one ends.
func (b Broker) BeginSession(ctx context.Context, actor string, spec SessionSpec) (ends time.Time, err error) {
	leave, err := b.env.Enter()
	if err != nil {
		return ends, err
	}
	defer leave()
	err = stmt.Run(ctx, b.env.Pool, stmt.NoRow(bumpAccessVersionSQL),
		stmt.OneRow(beginSessionSQL, []any{
			spec.Secret.ID, spec.User, access.Digest(spec.Secret), sessionTTL, sessionIdleTimeout, spec.Login, actor, spec.Claims, spec.Until,
		}, &ends),
		stmt.NoRow(pruneSessionsSQL, spec.User))
	if pg, ok := errors.AsType[*pgconn.PgError](err); ok && pg.ConstraintName == "sessions_user_name_fkey" {
		err = domain.NewError(domain.UserNotFound, "There is no user %.300q.", spec.User)
	}
	return ends, err
}

const endSessionSQL = `-- commands.endSession
with ended as (
    delete from leat.sessions s
    where s.id = $1
    returning coalesce(s.user_name, s.person) as name
)
select leat_core.append('user.logged_out', null, nullif($2, ''), null, jsonb_build_object('user', e.name))
from ended e`

// EndSession ends a session.
func (b Broker) EndSession(ctx context.Context, actor, id string) error {
	leave, err := b.env.Enter()
	if err != nil {
		return err
	}
	defer leave()
	return stmt.Run(ctx, b.env.Pool, stmt.NoRow(bumpAccessVersionSQL), stmt.NoRow(endSessionSQL, id, actor))
}

const makeTicketSQL = `-- commands.makeTicket
with gone as (
    delete from leat.tickets t
    where t.secret in (select o.secret from leat.tickets o where o.expires_at < clock_timestamp() for update skip locked)
)
insert into leat.tickets (secret, user_name, login, expires_at, claims, credentials_expire_at)
values ($1, $2, $3, clock_timestamp() + $4::interval, $5, $6)
returning expires_at`

// IssueTicket creates a short-lived, single-use ticket with which a client can open a connection. The ticket stands for the
// credentials in spec, and begins no session. Tickets are not recorded in the log.
func (b Broker) IssueTicket(ctx context.Context, spec SessionSpec) (ends time.Time, err error) {
	err = stmt.QueryRow(ctx, b.env.Pool, makeTicketSQL, []any{access.Digest(spec.Secret), spec.User, spec.Login, ticketTTL, spec.Claims, spec.Until}, &ends)
	return ends, err
}

const redeemTicketSQL = `-- commands.redeemTicket
delete from leat.tickets t
where t.secret = $1
returning t.user_name, t.login, t.claims, t.credentials_expire_at, t.expires_at > clock_timestamp()`

// RedeemTicket uses up a ticket, and returns the credentials that it stands for, without a secret. If there is no such
// ticket, the error is pgx.ErrNoRows.
func (b Broker) RedeemTicket(ctx context.Context, digest []byte) (spec SessionSpec, valid bool, err error) {
	err = stmt.QueryRow(ctx, b.env.Pool, redeemTicketSQL, []any{digest}, &spec.User, &spec.Login, &spec.Claims, &spec.Until, &valid)
	return spec, valid, err
}

const (
	// announceSessionUseSQL changes the version in leat.access when a login session is used, so that all brokers reload their
	// sessions and do not consider this one idle.
	announceSessionUseSQL = `-- commands.announceSessionUse
update leat.access
set version = gen_random_uuid()
where exists (select from leat.sessions s where s.id = any ($1))`
	updateLastUsedSQL = `-- commands.updateLastUsed
with sessions as (
    update leat.sessions s
    set last_used_at = clock_timestamp()
    where s.id = any ($1)
)
update leat.tokens t
set last_used_at = clock_timestamp()
where t.id in (select u.id from leat.tokens u where u.id = any ($1) for update skip locked)`
)

// NoteUse updates the last-used time of tokens and sessions, without appending an event. It skips tokens that another
// transaction has locked.
func (b Broker) NoteUse(ctx context.Context, ids []string) error {
	return stmt.Run(ctx, b.env.Pool, stmt.NoRow(announceSessionUseSQL, ids), stmt.NoRow(updateLastUsedSQL, ids))
}

// Denial describes a refused request for the log. It has no secrets.
type Denial struct {
	Actor string // "" without valid credentials
	Data  []byte // JSON
}

const recordAccessDenialsSQL = `-- commands.recordAccessDenials
select leat_core.append('access.denied', null, nullif(d.actor, ''), null, d.data::jsonb)
from unnest($1::text[], $2::text[]) d (actor, data)`

// NoteDenials appends an access.denied event for each refused request.
func (b Broker) NoteDenials(ctx context.Context, denials []Denial) error {
	actors := make([]string, len(denials))
	data := make([]string, len(denials))
	for i, d := range denials {
		actors[i] = d.Actor
		data[i] = string(d.Data)
	}
	_, err := b.env.Pool.Exec(ctx, recordAccessDenialsSQL, actors, data)
	return eventstore.FromPg(err)
}
