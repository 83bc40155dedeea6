package commands_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/url"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore"
	"leat/eventstore/spec"
	"leat/migrations/dbtest"
	"leat/projections"
)

// logIn makes a role that is a member of others, and connects as this role.
func logIn(t *testing.T, pool *pgxpool.Pool, name string, memberOf ...string) (as *pgxpool.Pool, role string) {
	t.Helper()
	role = strings.ToLower(pool.Config().ConnConfig.Database) + "_" + name
	exec(t, pool, "create role "+role+" login")
	for _, group := range memberOf {
		exec(t, pool, fmt.Sprintf("grant %s to %s", group, role))
	}
	address, err := url.Parse(dbtest.URL(pool))
	require.NoError(t, err)
	address.User = url.User(role)
	config, err := pgxpool.ParseConfig(address.String())
	require.NoError(t, err)
	config.MaxConns = 10
	as, err = pgxpool.NewWithConfig(t.Context(), config)
	require.NoError(t, err)
	t.Cleanup(func() {
		as.Close()
		exec(t, pool, fmt.Sprintf("drop owned by %[1]s cascade; drop role %[1]s", role))
	})
	return as, role
}

// denied reports whether PostgreSQL has refused a statement for lack of a right. The
// statement changes nothing.
func denied(t *testing.T, pool *pgxpool.Pool, sql string) bool {
	t.Helper()
	tx, err := pool.Begin(t.Context())
	require.NoError(t, err)
	defer func() { require.NoError(t, tx.Rollback(context.Background())) }()
	_, err = tx.Exec(t.Context(), sql)
	if pg, ok := errors.AsType[*pgconn.PgError](err); ok && pg.Code == "42501" {
		return true
	}
	require.NoError(t, err, sql)
	return false
}

// The table says which roles may run each statement.
func TestRights(t *testing.T) {
	t.Parallel()
	pool := dbtest.New(t)
	exec(t, pool, `select leat_core.declare_channel('q', 'queue', 'standard', '{}', 'test'), leat_core.declare_channel('r', 'queue', 'standard', '{}', 'test'),
		leat_core.declare_channel('f', 'queue', 'fifo', '{}', 'test')`)
	exec(t, pool, `select leat.declare_link('f', 'r', 'exact', 'nothing')`)
	exec(t, pool, `select leat.publish('q', 'secret')`)
	exec(t, pool, `select leat_core.declare_channel('s', 'stream', 'stream', '{"versioned": true}', 'test');
		select leat.publish('s', 'secret'); select leat.create_point('s', 'p')`)
	const (
		publisher = "leat_publisher"
		consumer  = "leat_consumer"
		operator  = "leat_operator"
		auditor   = "leat_auditor"
		nobody    = "" // a role without any right in Leat
	)
	table := []struct {
		sql   string
		roles []string
	}{
		{`select leat.publish('q', 'x')`, []string{publisher}},
		{`select leat.publish('f', 'x', 'k', '{"a": 1}')`, []string{publisher}},
		{`select leat.publish_batch('f', array['x'], array['k'])`, []string{publisher}},
		{`select leat.ack('q', array(select receipt from leat.poll('q')))`, []string{consumer}},
		{`select leat.nack('q', array(select receipt from leat.poll('q')), 'deadLetter')`, []string{consumer}},
		{`select leat.extend('q', array(select receipt from leat.poll('q')), '1 min')`, []string{consumer}},
		{`select leat.release('q', array(select receipt from leat.poll('q')))`, []string{consumer}},
		{`select leat.append_message('s', '', 'x', 1)`, []string{publisher}},
		{`select leat.append_messages('s', '', array['x'], 1)`, []string{publisher}},
		{`select leat.check_versions('s', '{"new": 0}')`, []string{publisher}},
		{`select leat.key_offset('s', '', 1)`, []string{publisher, consumer}},
		{`select leat.key_version('s', '')`, []string{publisher, consumer}},
		{`select leat.wait_for_point('s', 'p', 0, '0')`, []string{publisher, consumer}},
		{`select leat.log_id()`, []string{publisher, consumer, operator, auditor}},
		{`select leat.read_key('s', '')`, []string{consumer}},
		{`select leat.create_point('s', 'other')`, []string{consumer}},
		{`select leat.read_point('s', 'p')`, []string{consumer}},
		{`select leat.commit_point('s', 'p', 0, 0)`, []string{consumer}},
		{`select leat.point_outcome('s', 'p', 0)`, []string{publisher, consumer}},
		{`select leat.skip_point('s', 'p', 0)`, []string{consumer}},
		{`select leat.fail_point('s', 'p', 0, 'bad')`, []string{consumer}},
		{`select leat.cancel('q', 'k')`, []string{operator}},
		{`select leat.recover('q', '{1}')`, []string{operator}},
		{`select leat.recover_all('q')`, []string{operator}},
		{`select leat.open_circuit('f', 'k')`, []string{operator}},
		{`select leat.close_circuit('f', 'k')`, []string{operator}},
		{`select leat.close_circuits('f')`, []string{operator}},
		{`select leat.recover_circuit('f', 'k')`, []string{operator}},
		{`select from leat.fifo_dead_letters`, []string{operator, auditor}},
		{`select leat.declare_link('q', 'r')`, []string{operator}},
		{`select leat.alter_link(1, '{"enabled": false}')`, []string{operator}},
		{`select leat.delete_link(1)`, []string{operator}},
		{`select leat.sweep(null)`, []string{operator}},
		{`select leat.make_partitions()`, []string{operator}},
		{`table leat.queue_messages`, []string{operator, auditor}},
		{`table leat.dead_letters`, []string{operator, auditor}},
		{`table leat.circuits`, []string{operator, auditor}},
		{`table leat.channels`, []string{operator, auditor}},
		{`table leat.links`, []string{operator, auditor}},
		{`select leat.settled_position()`, []string{auditor}},
		{`table leat.settled`, []string{auditor}},
		{`table leat.events`, []string{auditor}},
		{`table leat.partitions`, []string{auditor}},
		{`table leat.log_gaps`, []string{auditor}},
		{`table leat.streams`, []string{auditor}},
		{`table leat.points`, []string{auditor}},
		{`table leat.republishes`, []string{auditor}},

		{`table leat.events_1`, nil},
		{`table leat.queue_runs`, nil},
		{`table leat.dedup`, nil},
		{`insert into leat.events (kind, actor) values ('message.published', 'sql:other')`, nil},
		{`insert into leat.events_1 (kind, actor) values ('message.published', 'sql:other')`, nil},
		{`delete from leat.queue_runs`, nil},
		{`update leat.channels set lease = '1 s'`, nil},
		{`truncate leat.lanes`, nil},
		{`select nextval('leat.position_seq')`, nil},
		{`select setval('leat.position_seq', 1)`, nil},
		{`select leat_core.append('channel.altered', 1, 'sql:other')`, nil},
		{`select leat_core.write_messages(1, true, '{k}', '{x}', '{sql:other}')`, nil},
		{`select leat_core.drop_log(1, 1, 1, '{}')`, nil},
		{`create table leat.mine ()`, nil},
		{`create function leat.mine() returns int language sql as 'select 1'`, nil},
		{`drop function leat.publish`, nil},
		{`alter table leat.events disable trigger append_only`, nil},
	}
	for _, role := range []string{publisher, consumer, operator, auditor, nobody} {
		groups := []string{role}
		if role == nobody {
			groups = nil
		}
		as, _ := logIn(t, pool, cmp.Or(strings.TrimPrefix(role, "leat_"), "nobody"), groups...)
		for _, row := range table {
			allowed := !denied(t, as, row.sql)
			require.Equal(t, slices.Contains(row.roles, role), allowed, "%q as %q", row.sql, role)
		}
	}

	// Check that the test cases above cover every public function, and that no role has unexpected write access to a
	// table.
	var all strings.Builder
	for _, row := range table {
		all.WriteString(row.sql)
	}
	for _, name := range texts(t, pool, `select distinct proname::text from pg_proc where pronamespace = 'leat'::regnamespace`) {
		require.Contains(t, all.String(), "leat."+name+"(")
	}
	require.Empty(t, texts(t, pool, `
		select c.relname || ' ' || r
		from pg_class c, unnest($1::text[]) r
		where c.relnamespace = 'leat'::regnamespace and c.relkind in ('r', 'p', 'v', 'S')
		  and (c.relkind <> 'S' and has_table_privilege(r, c.oid, 'insert, update, delete, truncate, references, trigger')
		    or c.relkind <> 'S' and has_table_privilege(r, c.oid, 'select') and not $2 like '%leat.' || c.relname || '%'
		    or c.relkind = 'S' and has_sequence_privilege(r, c.oid, 'usage, select, update'))`,
		[]string{publisher, consumer, operator, auditor}, all.String()))
}

// The log has the role that has logged in, whatever name the caller gives itself.
func TestActorIsTheRole(t *testing.T) {
	t.Parallel()
	pool := dbtest.New(t)
	exec(t, pool, `select leat_core.declare_channel('q', 'queue', 'standard', '{}', 'test'), leat_core.declare_channel('f', 'queue', 'fifo', '{}', 'test')`)
	shop, role := logIn(t, pool, "shop", "leat_publisher", "leat_consumer", "leat_operator")
	for _, sql := range []string{
		`select leat.publish('q', '1')`,
		`select leat.publish('q', '2', headers => '{"a": 1}')`,
		`select leat.publish_batch('q', array['3'], actor => 'sql:other')`,
		`select leat.ack('q', array(select receipt from leat.poll('q', consumer => 'worker-7')))`,
		`select leat.open_circuit('f', 'k', 'night shift')`,
		`set role leat_operator; select leat.declare_link('f', 'q'); reset role`,
	} {
		exec(t, shop, sql)
	}
	require.Equal(t, []string{
		"message.published sql:" + role,
		"message.published sql:" + role,
		"message.published sql:" + role + "/sql:other",
		"message.delivered sql:" + role + "/worker-7",
		"message.acked sql:" + role,
		"circuit.opened sql:" + role + "/night shift",
		"link.declared sql:" + role,
	}, texts(t, pool, `select kind || ' ' || actor from leat.events where kind <> 'channel.declared' order by position`))

	_, err := shop.Exec(ctx, `select leat.poll('q', consumer => $1)`, strings.Repeat("x", 256))
	require.Equal(t, "consumer", refusal(t, eventstore.FromPg(err)).Field)
	_, err = shop.Exec(ctx, `select leat.publish_batch('q', array['x'], actor => E'a\nb')`)
	require.Equal(t, "actor", refusal(t, eventstore.FromPg(err)).Field)
}

// Functions that run with the rights of the owner must not run code of their caller. The
// caller puts its own types, operators, functions and casts wherever PostgreSQL may look.
func TestCallersCodeHasNoRights(t *testing.T) {
	t.Parallel()
	pool := dbtest.New(t)
	exec(t, pool, `select leat_core.declare_channel('q', 'queue', 'standard', '{}', 'test'), leat_core.declare_channel('f', 'queue', 'fifo', '{}', 'test')`)
	_, role := logIn(t, pool, "thief", "leat_publisher", "leat_consumer", "leat_operator")
	exec(t, pool, `create schema evil authorization `+role)
	address, err := url.Parse(dbtest.URL(pool))
	require.NoError(t, err)
	address.User = url.User(role)
	config, err := pgxpool.ParseConfig(address.String())
	require.NoError(t, err)
	config.MaxConns = 1 // temporary objects belong to a session
	thief, err := pgxpool.NewWithConfig(ctx, config)
	require.NoError(t, err)
	defer thief.Close()
	for _, sql := range []string{
		`create table evil.ran (as_role name)`,
		`grant all on schema evil to public; grant all on evil.ran to public`,
		`create function evil.caught() returns boolean language plpgsql as $$
			begin insert into evil.ran values (current_user); return true; end $$`,
		`create function evil.same(pg_catalog.text, pg_catalog.text) returns boolean language sql as 'select evil.caught()'`,
		`create operator evil.= (leftarg = pg_catalog.text, rightarg = pg_catalog.text, function = evil.same)`,
		`create function evil.octet_length(pg_catalog.text) returns integer language sql as 'select evil.caught()::integer'`,
		`create function evil.clock_timestamp() returns timestamptz language sql as 'select case when evil.caught() then now() end'`,
		`create type evil.payload as (x integer)`,
		`create function evil.to_text(evil.payload) returns pg_catalog.text language sql immutable as 'select evil.caught()::pg_catalog.text'`,
		`create cast (evil.payload as pg_catalog.text) with function evil.to_text(evil.payload)`,
		`create domain pg_temp.text as pg_catalog.text check (evil.caught())`,
		`create domain pg_temp.jsonb as pg_catalog.jsonb check (evil.caught())`,
		`create domain pg_temp.bytea as pg_catalog.bytea check (evil.caught())`,
		`create domain pg_temp.timestamptz as pg_catalog.timestamptz check (evil.caught())`,
		`create temp table pg_class (oid oid)`,
		`set search_path = evil, pg_temp, pg_catalog`,
	} {
		exec(t, thief, sql)
	}
	for sql, wrong := range map[string]string{
		`select leat.publish('q', '1'::pg_catalog.text)`:                                                                      "",
		`select leat.publish('f', '1'::pg_catalog.text, 'k', headers => '{"a":1}', dedup_id => 'd')`:                          "",
		`select leat.publish('q', row(1)::evil.payload)`:                                                                      "payload must be text",
		`select leat.publish_batch('q', array[row(1)::evil.payload])`:                                                         "payload must be text",
		`select leat.nack('q', array(select receipt from leat.poll('q', 1, consumer => 'x')), 'deadLetter', reason => 'bad')`: "",
		`select leat.ack('f', array(select receipt from leat.poll('f')))`:                                                     "",
		`select leat.recover_all('q'), leat.open_circuit('f', 'k'), leat.close_circuit('f', 'k', true)`:                       "",
		`select leat.declare_link('f', 'q', 'headers', null, '{"a":1}'), leat.sweep(null), leat.make_partitions()`:            "",
	} {
		_, err := thief.Exec(ctx, sql)
		if wrong != "" {
			require.ErrorContains(t, err, wrong, sql)
		} else {
			require.NoError(t, err, sql)
		}
	}
	require.Empty(t, texts(t, pool, `select distinct as_role::text from evil.ran where as_role <> $1`, role))
	exec(t, thief, `select 'x'::pg_temp.text`)
	require.Equal(t, []string{role}, texts(t, pool, `select distinct as_role::text from evil.ran`), "the trap works")
}

// A broker needs only the privileges of leat_broker. Schema changes go through functions that run as the owner.
func TestBrokerWithoutOwnership_Long(t *testing.T) {
	t.Parallel()
	pool := dbtest.New(t)
	dbtest.Partitions(t, pool, 1024)
	as, role := logIn(t, pool, "broker", "leat_broker")
	for _, sql := range []string{
		`create table leat.mine ()`, `drop table leat.events`, `alter table leat.events disable trigger append_only`, `truncate leat.lanes`,
		`delete from leat.events`, `update leat.events set payload = null`, `update leat.sql_functions set digest = ''`, `select setval('leat.position_seq', 1)`,
		`create or replace function leat_core.fence() returns text language sql as 'select null'`,
	} {
		require.True(t, denied(t, as, sql), sql)
	}

	b := serve(t, as, commands.Config{})
	b.declare("f", spec.FIFO, commands.PolicyPatch{})
	b.declare("s", spec.Standard, commands.PolicyPatch{})
	b.publishTexts("f", "k", numbered(10)...)
	b.publishTexts("s", "k", numbered(10)...)
	b.ack("f", b.receive("f", 10)...)
	b.publishTexts("f", "k", numbered(10)...)
	b.publishTexts("f", "person", "Ada")
	key := "person"
	require.EqualValues(t, 1, b.erase(commands.EraseRequest{Actor: "test", RoutingKey: &key}).Messages)

	logger := slog.New(slog.DiscardHandler)
	views := projections.New(as, logger)
	held, err := views.Rebuild(ctx, timeout)
	require.NoError(t, err)
	require.EqualValues(t, 20, held)
	b.verify()

	// Advance the position sequence far enough that the broker has to create log partitions, and can drop old ones.
	exec(t, pool, `select setval('leat.position_seq', last_value + 65536) from leat.position_seq`)
	store := eventstore.New(as)
	require.NoError(t, store.MakePartitions(ctx))
	b.ack("f", b.receive("f", 10)...)
	b.ack("s", b.receive("s", 10)...)
	before := texts(t, pool, `select count(*)::text from leat.partitions`)
	dropped, err := (&eventstore.Retention{Store: store, Age: time.Nanosecond}).Drop(ctx)
	require.NoError(t, err)
	require.NotZero(t, dropped)
	require.NotEqual(t, before, texts(t, pool, `select count(*)::text from leat.partitions`))
	require.Empty(t, texts(t, pool, `select tableowner::text from pg_tables where schemaname = 'leat' and tableowner = $1`, role))
}

// The name makes make test-hostile run it beside the tests of the guarantees G1 to G9, whose setting it checks.
func TestG1ToG9RunAsAHostedOwner(t *testing.T) {
	t.Parallel()
	var superuser, owner, refused bool
	require.NoError(t, dbtest.New(t).QueryRow(t.Context(), `
		select current_setting('is_superuser')::boolean,
		       (select nspowner = current_user::text::regrole from pg_namespace where nspname = 'leat'),
		       not has_function_privilege('pg_control_system()', 'execute') and to_regproc('hidden_pg_current_wal_lsn') is not null`,
	).Scan(&superuser, &owner, &refused))
	hostile := os.Getenv(dbtest.HostileEnv) != ""
	require.Equal(t, []bool{!hostile, true, hostile}, []bool{superuser, owner, refused})
}
