package commands

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/commands/internal/access"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/eventstore/wire"
)

// RevokedAccess is access that RevokeAgain has taken away.
type RevokedAccess struct {
	Kind   string // token, user, disabled, password, rights, sessions or vhost
	User   string
	Name   string // the ID of the token, or the name of the virtual host
	Detail string // what was done, for people
}

// RevokeAgain takes away the access that some events had taken away, before a restore lost them. The events are in the order of
// their log. It grants nothing, so it also deletes a user that was deleted and then created again, and removes a password that was
// replaced. It may leave no administrator.
//
// It is one transaction. It skips the events that it has had before, and leaves the users and passwords that are newer than the restore.
func (b Broker) RevokeAgain(ctx context.Context, actor string, events []wire.Event) (done []RevokedAccess, err error) {
	leave, err := b.env.Enter()
	if err != nil {
		return nil, err
	}
	defer leave()
	if len(events) == 0 {
		return nil, nil
	}
	r := &revoker{actor: actor}
	err = pgx.BeginFunc(ctx, b.env.Pool, func(tx pgx.Tx) error {
		r.tx = tx
		return r.run(ctx, events)
	})
	if err != nil {
		return nil, fmt.Errorf("repeat the changes of access: %w", eventstore.FromPg(err))
	}
	return r.done, nil
}

// revoker is one call of RevokeAgain.
type revoker struct {
	tx    pgx.Tx
	actor string
	done  []RevokedAccess
}

func (r *revoker) note(kind, user, name, format string, args ...any) {
	r.done = append(r.done, RevokedAccess{kind, user, name, fmt.Sprintf(format, args...)})
}

// lostAccess is the outcome of the lost events. Access that was taken away and given back does not show in it.
type lostAccess struct {
	tokens  []string
	logouts map[string]time.Time // the last one of each user
	users   map[string]*lostUser
	vhosts  map[string]*lostVHost
}

// lostUser has the data of the last event of a user, and what the earlier ones have done for good.
type lostUser struct {
	access.Rights
	Disabled    bool `json:"disabled"`
	NewPassword bool `json:"new_password"`

	at               time.Time
	deleted          bool
	passwordReplaced bool
	unrepeated       bool // no earlier call has had all of its events
}

// lostVHost has the data of the last event of a virtual host.
type lostVHost struct {
	Permissions map[string]spec.VHostPermission `json:"permissions"`

	at         time.Time
	unrepeated bool
}

func (l *lostAccess) add(e *wire.Event, unrepeated bool) error {
	var names struct{ User, Token, VHost string }
	if err := json.Unmarshal(e.Data, &names); err != nil {
		return err
	}
	switch kind := domain.Kind(e.Kind); kind {
	case eventstore.TokenRevoked:
		l.tokens = append(l.tokens, names.Token)
	case eventstore.UserLoggedOut:
		l.logouts[names.User] = e.At
	case eventstore.VHostDeclared, eventstore.VHostDeleted:
		before := l.vhosts[names.VHost]
		l.vhosts[names.VHost] = &lostVHost{at: e.At, unrepeated: unrepeated || before != nil && before.unrepeated}
		return json.Unmarshal(e.Data, l.vhosts[names.VHost])
	case eventstore.UserCreated, eventstore.UserAltered, eventstore.UserDeleted:
		u := &lostUser{at: e.At, deleted: kind == eventstore.UserDeleted, unrepeated: unrepeated}
		if err := json.Unmarshal(e.Data, u); err != nil {
			return err
		}
		u.passwordReplaced = u.NewPassword || kind == eventstore.UserCreated
		if before := l.users[names.User]; before != nil {
			u.deleted = u.deleted || before.deleted
			u.passwordReplaced = u.passwordReplaced || before.passwordReplaced
			u.unrepeated = u.unrepeated || before.unrepeated
		}
		l.users[names.User] = u
	}
	return nil
}

// lockAccessSQL serializes changes of access, as leat_core.change_catalog does. The first user of the original had closed it to
// anonymous clients, so with $1 this database is closed too.
const lockAccessSQL = `-- commands.lockAccess
update leat.access set version = gen_random_uuid(), had_users = had_users or $1`

const noteRepeatedEventsSQL = `-- commands.noteRepeatedEvents
insert into leat.repeated_events (position, at)
select * from unnest($1::bigint[], $2::timestamptz[])
on conflict do nothing
returning position`

func (r *revoker) run(ctx context.Context, events []wire.Event) error {
	var (
		positions []domain.Position
		times     []time.Time
		created   bool
	)
	for i := range events {
		positions = append(positions, events[i].Position)
		times = append(times, events[i].At)
		created = created || events[i].Kind == string(eventstore.UserCreated)
	}
	if _, err := r.tx.Exec(ctx, lockAccessSQL, created); err != nil {
		return err
	}
	rows, _ := r.tx.Query(ctx, noteRepeatedEventsSQL, positions, times)
	unrepeated, err := pgx.CollectRows(rows, pgx.RowTo[domain.Position])
	if err != nil {
		return err
	}
	slices.Sort(unrepeated)
	lost := lostAccess{logouts: map[string]time.Time{}, users: map[string]*lostUser{}, vhosts: map[string]*lostVHost{}}
	for i := range events {
		_, found := slices.BinarySearch(unrepeated, events[i].Position)
		if err := lost.add(&events[i], found); err != nil {
			return fmt.Errorf("read the event at position %d: %w", events[i].Position, err)
		}
	}
	if err := r.revokeTokens(ctx, lost.tokens); err != nil {
		return err
	}
	if err := eachByName(ctx, lost.users, r.restrictUser); err != nil {
		return err
	}
	if err := eachByName(ctx, lost.vhosts, r.restrictVHost); err != nil {
		return err
	}
	return eachByName(ctx, lost.logouts, r.endSessions)
}

// eachByName calls restrict for each item. pgx.ErrNoRows means that the database has nothing of that name.
func eachByName[T any](ctx context.Context, items map[string]T, restrict func(context.Context, string, T) error) error {
	for _, name := range slices.Sorted(maps.Keys(items)) {
		if err := restrict(ctx, name, items[name]); err != nil && !errors.Is(err, pgx.ErrNoRows) {
			return err
		}
	}
	return nil
}

const revokeTokensAgainSQL = `-- commands.revokeTokensAgain
select t.id, t.user_name
from (select t.id, t.user_name from leat.tokens t where t.id = any ($1) and t.revoked_at is null order by t.user_name, t.id) t
cross join lateral leat_core.revoke_token(t.id, nullif($2, ''))`

func (r *revoker) revokeTokens(ctx context.Context, ids []string) error {
	var id, user string
	rows, _ := r.tx.Query(ctx, revokeTokensAgainSQL, ids, r.actor)
	_, err := pgx.ForEachRow(rows, []any{&id, &user}, func() error {
		r.note("token", user, id, "the token %s is revoked", id)
		return nil
	})
	return err
}

// restoredUserSQL returns a user unless it was created after both the restore and the time $2. Its last column says the same of
// the user's password.
const restoredUserSQL = `-- commands.restoredUser
select leat_core.user_data(u, (select jsonb_agg(p) from leat.permissions p where p.user_name = u.name)),
       u.disabled,
       u.has_password and (h.restored is null or not exists (
           select from leat_core.rare_log('{user.altered}', h.restored) e
           where e.at > $2 and e.data @> jsonb_build_object('user', u.name, 'new_password', true)))
from leat.users u
left join leat.home h on true
where u.name = $1 and (u.created_at > $2 and u.created_at > h.restored_at) is not true`

// These leave out leat_core.require_admin.
const (
	deleteUserAgainSQL = `-- commands.deleteUserAgain
select leat_core.delete_user($1, nullif($2, ''))`

	restrictUserSQL = `-- commands.restrictUser
select leat_core.alter_user($1, $2::text::jsonb, nullif($3, ''))`
)

func (r *revoker) restrictUser(ctx context.Context, name string, lost *lostUser) error {
	if !lost.unrepeated {
		return nil
	}
	var (
		rights                   access.Rights
		disabled, hasOldPassword bool
	)
	if err := r.tx.QueryRow(ctx, restoredUserSQL, name, lost.at).Scan(&rights, &disabled, &hasOldPassword); err != nil {
		return err
	}
	if lost.deleted {
		if lost.Role == "" {
			r.note("user", name, "", "the user is deleted")
		} else {
			r.note("user", name, "", "the user is deleted; create its successor of the same name again")
		}
		_, err := r.tx.Exec(ctx, deleteUserAgainSQL, name, r.actor)
		return err
	}
	patch := map[string]any{}
	if lost.Disabled && !disabled {
		patch["disabled"] = true
		r.note("disabled", name, "", "the user is disabled")
	}
	if lost.passwordReplaced && hasOldPassword {
		patch["hash"] = ""
		r.note("password", name, "", "the password is removed, because it was changed")
	}
	if left, less := rights.Within(lost.Rights); less {
		patch["role"], patch["permissions"], patch["claims"] = left.Role, left.Permissions, left.Claims
		r.note("rights", name, "", "the rights are reduced from %s to %s", describeRights(rights), describeRights(left))
	}
	if len(patch) == 0 {
		return nil
	}
	_, err := r.tx.Exec(ctx, restrictUserSQL, name, jsonOf(patch), r.actor)
	return err
}

// describeRights returns a text such as [application publish:orders groups=shop].
func describeRights(r access.Rights) string {
	words := []string{r.Role}
	for _, p := range r.Permissions {
		words = append(words, strings.Join(p.Rights, ",")+":"+p.Channels)
	}
	return fmt.Sprint(append(words, r.Claims...))
}

// restoredVHostSQL returns the permissions of a virtual host, and which of their users were created after both the restore and
// the time $2.
const restoredVHostSQL = `-- commands.restoredVHost
select v.permissions,
       array(select u.name from leat.users u, leat.home h where v.permissions ? u.name and u.created_at > $2 and u.created_at > h.restored_at)
from leat.vhosts v
where v.name = $1`

const restrictVHostSQL = `-- commands.restrictVHost
select leat_core.declare_vhost(jsonb_populate_record(v, jsonb_build_object('permissions', $2::text::jsonb)), nullif($3, ''))
from leat.vhosts v
where v.name = $1`

func (r *revoker) restrictVHost(ctx context.Context, name string, lost *lostVHost) error {
	if !lost.unrepeated {
		return nil
	}
	var (
		permissions map[string]spec.VHostPermission
		newUsers    []string
	)
	if err := r.tx.QueryRow(ctx, restoredVHostSQL, name, lost.at).Scan(&permissions, &newUsers); err != nil {
		return err
	}
	before := len(r.done)
	for _, user := range slices.Sorted(maps.Keys(permissions)) {
		limit, kept := lost.Permissions[user]
		switch left := access.CommonVHostPermission(permissions[user], limit); {
		case slices.Contains(newUsers, user):
		case !kept:
			delete(permissions, user)
			r.note("vhost", user, name, "the permission in the virtual host %s is removed", name)
		case left != permissions[user]:
			permissions[user] = left
			r.note("vhost", user, name, "the permission in the virtual host %s is reduced to configure %q, write %q, read %q", name, left.Configure, left.Write, left.Read)
		}
	}
	if len(r.done) == before {
		return nil
	}
	_, err := r.tx.Exec(ctx, restrictVHostSQL, name, jsonOf(permissions), r.actor)
	return err
}

// endSessionsAgainSQL ends all sessions that a user had at a logout, whose event does not say which one it has ended.
const endSessionsAgainSQL = `-- commands.endSessionsAgain
with ended as (
    delete from leat.sessions s
    where coalesce(s.user_name, s.person) = $1 and s.created_at < $2
    returning 1
)
select leat_core.append('user.logged_out', null, nullif($3, ''), null, jsonb_build_object('user', $1::text))
from ended`

func (r *revoker) endSessions(ctx context.Context, user string, logout time.Time) error {
	ended, err := r.tx.Exec(ctx, endSessionsAgainSQL, user, logout, r.actor)
	if ended.RowsAffected() > 0 {
		r.note("sessions", user, "", "the sessions from before the last logout are ended")
	}
	return err
}
