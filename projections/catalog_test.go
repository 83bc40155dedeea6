package projections_test

import (
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/migrations/dbtest"
)

func TestEveryTableHasAClass(t *testing.T) {
	t.Parallel()
	w := newWorld(t, dbtest.New(t), 0)
	require.Empty(t, w.texts(`select c.relname::text from pg_class c
		where c.relnamespace in ('leat'::regnamespace, 'leat_core'::regnamespace) and c.relkind in ('r', 'p') and not c.relispartition
		  and coalesce(obj_description(c.oid, 'pg_class'), '') !~ '^(log|read model|secret|ephemeral): '`),
		"the comment of a table begins with its class")
	require.Equal(t, []string{
		"channels.erased_until", // not in the log: when the pseudonymized dedup IDs of erased messages expire
		"channels.linked", "channels.plain", "mirrors.failed_at", "mirrors.failure", "mirrors.mirrored_at", "relays.failed_at", "relays.failure",
		"schedules.failed_at", "schedules.failure", "tokens.last_used_at",
	}, w.texts(`select t.name || '.' || a.attname from leat_core.catalog_tables() t
		join pg_attribute a on a.attrelid = ('leat.' || t.name)::regclass and a.attnum > 0 and not a.attisdropped
		where a.attname <> all (t.keys || t.columns) order by 1`), "events decide all other columns of the catalog")
}

func TestG1TheLogWins(t *testing.T) {
	t.Parallel()
	w := newWorld(t, dbtest.New(t), 0)
	w.fill()
	exec(t, w.pool, `select leat.publish('f1', 'x')`)
	before := w.state()
	require.ErrorContains(t, w.sql(`update leat.channels set name = 'other' where name = 'q1'`), "cannot be renamed")
	// Each round damages several tables, because a rebuild takes a while.
	for _, round := range []map[string]string{{
		"channels":         `update leat.channels set max_deliveries = 1, linked = true`,
		"links":            `update leat.links set id = id + 100`,
		"users":            `update leat.users set role = 'auditor'`,
		"permissions":      `insert into leat.permissions select name, 'more', '{read}' from leat.users`,
		"tokens":           `update leat.tokens set revoked_at = now()`,
		"schedules":        `update leat.schedules set payload = 'other', next_at = now()`,
		"relays":           `update leat.relays set max_offset = 99`,
		"mirrors":          `update leat.mirrors set target = 'other'`,
		"stream_producers": `update leat.stream_producers set seq = '9'`,
		"configuration":    `update leat.configuration set data = '{}'`,
		"dedup":            `update leat.dedup set message_id = message_id + 1000`,
		"lanes":            `delete from leat.lanes`,
	}, {
		"channels": `alter table leat.channels disable trigger keep_identity; update leat.channels set name = 'other' where name = 'q1';
			alter table leat.channels enable trigger keep_identity`,
		"links": `delete from leat.links`,
		"users": `delete from leat.users; insert into leat.users (name, role) values ('stray', 'admin')`,
		"dedup": `update leat.dedup set dedup_id = dedup_id || 'x'`,

		"lasting_dedup": `truncate leat.lasting_dedup`,
	}, {
		"channels": `update leat.channels set deleted_at = now() where name = 'f1'`,
		"attempts": `update leat.queue_runs set deliveries = 3; select leat_core.checkpoint(0)`,
	}} {
		for _, change := range round {
			exec(t, w.pool, change)
		}
		found := strings.Join(w.differences(), "\n")
		for table := range round {
			require.Contains(t, found, strconv.Quote(table))
		}
		w.rebuild()
		require.Equal(t, before, w.state())
	}
}

func TestCatalogOutlivesRetention_Long(t *testing.T) {
	t.Parallel()
	w := newWorld(t, dbtest.New(t), 0)
	dbtest.Partitions(t, w.pool, 1<<20)
	w.fill()
	for _, name := range []string{"q1", "q2", "f1", "s1", "x1"} { // recreate these channels empty, or their messages would block retention
		require.NoError(t, failure(w.Change(t.Context(), "ann", commands.DeleteChannel{Name: name, Force: true}, declaration(name))))
	}
	exec(t, w.pool, `select leat_core.delete_mirror(name, 'ann') from leat.mirrors; select leat.declare_link('x1', 'q1')`)
	before := w.state()
	retention := eventstore.Retention{Store: eventstore.New(w.pool), Age: time.Nanosecond}
	for partition := range 2 {
		end := (partition + 1) << 20
		exec(t, w.pool, `select setval('leat.position_seq', $1), leat_core.make_partitions(1 << 20)`, end+1)
		exec(t, w.pool, `delete from leat.links`) // retention's catalog snapshot must not include this manual change
		dropped, err := retention.Drop(t.Context())
		require.NoError(t, err)
		require.EqualValues(t, end, dropped)
		require.NotEmpty(t, w.differences())
		w.rebuild()
		require.Equal(t, before, w.state())
		require.Len(t, w.texts(`select l::text from leat_core.catalog_at(null::leat.links, $1) l`, end), 1)
		require.ErrorIs(t, w.sql(`select leat_core.catalog_at(null::leat.links, $1)`, end-1), &domain.Error{Code: domain.EventsGone})
	}
	w.play(40)
	w.requireRebuildable()
}

func TestScheduleOfAnEarlierReleaseHasDefaults(t *testing.T) {
	t.Parallel()
	w := newWorld(t, dbtest.New(t), 0)
	require.NoError(t, failure(w.Change(t.Context(), "ann", declaration("q1"))))
	declare := func(name string) {
		require.NoError(t, failure(w.DeclareSchedule(t.Context(), "ann", commands.ScheduleSpec{Name: name, Channel: "q1", Cron: "0 0 29 2 *"})))
	}
	declare("in-snapshot")
	exec(t, w.pool, `select leat_core.snapshot_catalog(null)`)
	declare("in-event")
	before := w.state()
	exec(t, w.pool, `begin; set local session_replication_role = replica;
		update leat.events
		set data = case kind when 'schedule.declared' then data - added else jsonb_set(data, '{rows,0}', (data #> '{rows,0}') - added) end
		from (select '{overlap,paused,regular_message_id,skipped_since}'::text[]) k (added)
		where kind = 'schedule.declared' or data ->> 'table' = 'schedules';
		delete from leat.schedules; commit`)
	w.rebuild()
	require.Equal(t, before, w.state())
}

func TestRebuildKeepsWhatAGapHasLost(t *testing.T) {
	t.Parallel()
	w := newWorld(t, dbtest.New(t), 0)
	dbtest.Partitions(t, w.pool, 1<<20)
	require.NoError(t, failure(w.Change(t.Context(), "ann", declaration("q1"))))
	exec(t, w.pool, `select setval('leat.position_seq', 1 << 20); drop table leat.events_1`)
	before := w.state()
	require.NoError(t, failure(w.views.Rebuild(t.Context(), time.Minute)))
	require.Equal(t, before, w.state())
}

func TestRebuildKeepsAResetOfAccess_Long(t *testing.T) {
	t.Parallel()
	w := newWorld(t, dbtest.New(t), 0)
	w.fill()
	exec(t, w.pool, `delete from leat.users`)
	token := commands.NewSecret()
	require.NoError(t, failure(w.CreateUser(t.Context(), "leat", commands.UserSpec{Name: "admin", Role: "admin", Token: &token})))
	exec(t, w.pool, `delete from leat.users; update leat.access set had_users = false`) // as in a database into which an archive was loaded
	w.rebuild()
	require.Equal(t, []string{"true"}, w.texts(`select had_users::text from leat.access`))
	require.Equal(t, []string{"admin", token.ID}, w.texts(`select name from leat.users union all select id from leat.token_secrets`))
}

func TestCatalogEventsAreDocumentedAndHaveNoSecrets(t *testing.T) {
	t.Parallel()
	w := newWorld(t, dbtest.New(t), 0)
	w.fill()
	w.play(150)
	require.NoError(t, failure(w.CreateUser(t.Context(), "ann", commands.UserSpec{Name: "bob", Password: "correct horse"})))
	exec(t, w.pool, `select leat_core.after_migration_32()`)
	log := strings.Join(w.texts(`select e::text from leat.events e`), "\n")
	secrets := w.texts(`select hash from leat.passwords union all select encode(digest, f) from leat.token_secrets, unnest('{hex,base64}'::text[]) f`)
	for _, secret := range append(secrets, "correct horse") {
		require.NotContains(t, log, secret)
	}

	page, err := os.ReadFile("../docs/reference/events.md")
	require.NoError(t, err)
	keys := w.texts(`select distinct e.kind || ' ' || k from leat.events e, jsonb_object_keys(e.data) k
		where e.data ? 'version' and k <> 'version' and k not in (select name from leat_core.channel_settings())`)
	require.NotEmpty(t, keys)
	for _, pair := range keys {
		kind, key, _ := strings.Cut(pair, " ")
		assert.Regexp(t, "`"+kind+"`.*`"+key+"`", string(page))
	}
}
