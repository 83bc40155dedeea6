package eventstore_test

import (
	"context"
	"log/slog"
	"strings"
	"sync"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/migrations/dbtest"
	"leat/projections"
)

// one returns a single value.
func one[T any](t *testing.T, db *pgxpool.Pool, sql string, args ...any) T {
	t.Helper()
	rows, err := db.Query(t.Context(), sql, args...)
	require.NoError(t, err)
	v, err := pgx.CollectExactlyOneRow(rows, pgx.RowTo[T])
	require.NoError(t, err)
	return v
}

// A stream gets a new epoch (generation of its history) if the log has moved to a different database or server, or if
// the server was promoted or restored to an earlier state. Offsets of an old epoch stay valid up to the start of the
// next epoch.
func TestNoticeRestore(t *testing.T) {
	t.Parallel()
	c := newSmallLog(t)
	c.exec(`select leat_core.declare_channel('s', 'stream', 'stream', '{}', 'test')`)
	const restores = `select count(*) from leat.events where kind = 'log.restored'`
	notice := func(starting bool) int64 {
		require.NoError(t, c.store.NoticeRestore(t.Context(), starting))
		return one[int64](t, c.pool, restores)
	}
	refused := func(epoch, offset int64) (resume int64) {
		_, err := c.pool.Exec(t.Context(), `select leat_core.find_start('s', 'offset', $2, null, $1)`, epoch, offset)
		if err == nil {
			return 0
		}
		var e *domain.Error
		require.ErrorAs(t, eventstore.FromPg(err), &e)
		require.Equal(t, domain.EpochChanged, e.Code)
		return int64(e.Resume.Offset)
	}
	epoch := func() int64 { return one[int64](t, c.pool, `select epoch from leat_core.find_start('s')`) }
	require.Zero(t, notice(true), "the first time there is nothing to compare with")
	require.Zero(t, notice(true))
	first := epoch()

	c.exec(`select leat.publish_batch('s', array['a', 'b', 'c']::bytea[])`)
	c.exec(`update leat.home set timeline = 0`)
	require.EqualValues(t, 1, notice(false), "a recovery under a running broker")
	second := epoch()
	require.Greater(t, second, first)
	c.exec(`select leat.publish_batch('s', array['d', 'e', 'f']::bytea[])`)
	require.Zero(t, refused(first, 3))
	require.EqualValues(t, 3, refused(first, 4))
	require.Zero(t, refused(second, 6))

	c.exec(`update leat.home set database = 1`)
	require.EqualValues(t, 2, notice(false), "a copy within the server")
	third := epoch()
	require.Equal(t, []int64{3, 6}, []int64{refused(first, 6), refused(second, 7)})
	require.Zero(t, refused(second, 6)+refused(third, 6))
	c.exec(`update leat.home set cluster = 1`)
	require.EqualValues(t, 3, notice(false))
	require.EqualValues(t, 3, notice(true))
	c.whole()

	// Stream epochs can be rebuilt from the log even after retention has dropped the log.restored events that began
	// them.
	c.exec(`select setval('leat.position_seq', min(low)) from leat.partitions where low > leat_core.settled_position()`)
	c.exec(`select leat_core.alter_channel('s', '{"retention_messages": 1}', 'test')`)
	c.exec(`select leat.publish('s', 'g')`)
	c.exec(`select leat_core.trim_streams(10)`)
	require.NotZero(t, c.drop())
	require.Zero(t, one[int64](t, c.pool, restores))
	c.exec(`delete from leat.epochs`)
	require.NotEmpty(t, one[string](t, c.pool, `select string_agg(log::text, '') from leat_core.verify_streams()`))
	_, err := projections.New(c.pool, slog.New(slog.DiscardHandler)).Rebuild(t.Context(), 0)
	require.NoError(t, err)
	c.whole()
	require.EqualValues(t, 6, refused(second, 7))
}

// checkTracer notes the message that a check looks for, and calls after when its statement has returned.
type checkTracer struct {
	sought *domain.Position
	after  func()
}

func (c *checkTracer) TraceQueryStart(ctx context.Context, _ *pgx.Conn, data pgx.TraceQueryStartData) context.Context {
	if strings.HasPrefix(data.SQL, "-- eventstore.detectRestore\n") {
		c.sought = data.Args[1].(*domain.Position)
	}
	return ctx
}

func (c *checkTracer) TraceQueryEnd(context.Context, *pgx.Conn, pgx.TraceQueryEndData) { c.after() }

// A check that ends late does not make the broker forget the message that a later check has seen.
func TestOverlappingChecksKeepTheLastMessage(t *testing.T) {
	t.Parallel()
	c := newSmallLog(t)
	c.exec(`select leat_core.declare_channel('s', 'stream', 'stream', '{}', 'test')`)
	require.NoError(t, c.store.NoticeRestore(t.Context(), true))
	tracer := &checkTracer{after: sync.OnceFunc(func() {
		c.exec(`select leat.publish('s', 'last')`)
		require.NoError(t, c.store.NoticeRestore(t.Context(), false))
	})}
	config := c.pool.Config().ConnConfig
	config.Tracer = tracer
	slow, err := pgx.ConnectConfig(t.Context(), config)
	require.NoError(t, err)
	defer slow.Close(t.Context())
	for range 2 {
		require.NoError(t, c.store.NoticeRestoreOn(t.Context(), slow))
	}
	last := one[domain.Position](t, c.pool, `select position from leat.events where kind = 'message.published'`)
	require.Equal(t, &last, tracer.sought)
}

// A database is a copy until its takeover, unless it has replaced the one that a running broker served.
func TestCopies(t *testing.T) {
	t.Parallel()
	pool := dbtest.New(t)
	running := eventstore.New(pool)
	var id string
	after := func(change string, store *eventstore.Store) (state string) {
		_, err := pool.Exec(t.Context(), `update leat.home set `+change)
		require.NoError(t, err)
		require.NoError(t, store.NoticeRestore(t.Context(), store != running))
		require.NoError(t, pool.QueryRow(t.Context(), `
			select copy_id::text, concat_ws(', ', case when copy_id::text <> $1 then 'new' end, case when needs_takeover then 'waits' end)
			from leat.home`, id).Scan(&id, &state))
		return state
	}
	const nothing = "singleton = true"
	require.Equal(t, "new", after(nothing, running))
	require.ErrorIs(t, running.TakeOverArchive(t.Context()), &domain.Error{Code: domain.NotFound})
	require.Empty(t, after("timeline = 0", running), "a failover, although nothing was ever published")
	require.Empty(t, after("branch = 'a'", running), "a restore in place on Neon")
	require.EqualValues(t, 2, one[int64](t, pool, `select count(*) from leat.events where kind = 'log.restored'`))

	for change, store := range map[string]*eventstore.Store{
		"timeline = 0": eventstore.New(pool),
		"branch = 'a'": eventstore.New(pool),
		"cluster = 0":  running,
		"branch = 'a', copy_id = gen_random_uuid()": running, // a preview's branch is reset from production
	} {
		require.Equal(t, "new, waits", after(change, store), change)
		require.Equal(t, "waits", after(nothing, running), change)
		require.Equal(t, "waits", after("timeline = 0", running), "a failover of the copy")
		require.NoError(t, store.TakeOverArchive(t.Context()))
		require.NoError(t, store.TakeOverArchive(t.Context()))
		require.Empty(t, after(nothing, running), change)
	}
}

// A broker also works if its role may not read the identity of the database.
func TestNoticeRestoreMayNot(t *testing.T) {
	t.Parallel()
	pool := dbtest.New(t)
	_, err := pool.Exec(t.Context(), `
		create function leat.secret() returns leat.home language plpgsql as $$ begin raise exception 'no' using errcode = '42501'; end $$;
		create or replace view leat.identity as select s.cluster, s.database, s.timeline from leat.secret() s`)
	require.NoError(t, err)
	require.NoError(t, eventstore.New(pool).NoticeRestore(t.Context(), true))
}

// A restore must skip all positions that the lost database may have used. That database may just have jumped to its
// next partition, which in a long log is 2^31 positions ahead.
func TestRestoreSkipsALargePartition(t *testing.T) {
	t.Parallel()
	pool := dbtest.New(t)
	_, err := pool.Exec(t.Context(), `select leat_core.skip_positions(1::bigint << 36)`)
	require.NoError(t, err)
	const next = `select leat_core.append('access.denied', null, 'test')`
	before := one[int64](t, pool, next)
	_, err = pool.Exec(t.Context(), `select leat_core.begin_epoch(null, '{}')`)
	require.NoError(t, err)
	require.Greater(t, one[int64](t, pool, next), before+1<<31)
	require.True(t, one[bool](t, pool, `select max(low) > (select last_value from leat.position_seq) from leat.partitions`), "a quiet log can roll over")
}

// Moving ahead as a precaution reports no restore, and survives a rebuild. A mirror's target that is ahead of the log then
// proves the restore, once.
func TestAdvanceAndLaterEvidence_Long(t *testing.T) {
	t.Parallel()
	c := newSmallLog(t)
	require.NoError(t, c.store.NoticeRestore(t.Context(), true))
	c.exec(`select leat_core.declare_channel('s', 'stream', 'stream', '{}', 'test')`)
	c.exec(`select leat.publish_batch('s', array['a', 'b']::bytea[])`)
	epoch := one[int64](t, c.pool, `select epoch from leat_core.find_start('s')`)
	last := one[int64](t, c.pool, `select max(position) from leat.events`)
	state := func() string {
		return one[string](t, c.pool, `
			select concat_ws(', ', (select string_agg(kind::text, ', ' order by position) from leat.events where kind in ('log.advanced', 'log.restored')),
				case when restored is not null then 'reported' end, case when needs_takeover then 'waits' end)
			from leat.home`)
	}
	reveals := func(mirror string, epoch, place int64) bool {
		return one[bool](t, c.pool, `select leat_core.notice_mirrored($1, $2, $3)`, mirror, epoch, place)
	}

	c.exec(`delete from leat.witness`)
	require.NoError(t, eventstore.New(c.pool).NoticeRestore(t.Context(), true))
	require.Empty(t, state(), "one session has crashed, and the server has kept running")

	c.exec(`select leat_core.begin_epoch(null, '{}', is_copy => false, restored => false)`)
	c.exec(`select leat.publish('s', 'c')`)
	c.exec(`delete from leat.epochs`)
	_, err := projections.New(c.pool, slog.New(slog.DiscardHandler)).Rebuild(t.Context(), 0)
	require.NoError(t, err)
	c.whole()
	c.exec(`insert into leat.mirrors (name, channel_id, target, next)
		values ('stream', (leat_core.live_channel('s')).id, 'nats://a/S', 0), ('log', null, 'nats://a/L', 1)`)
	require.EqualValues(t, 2, one[int64](t, c.pool, `select same_below from leat.past_epochs where epoch = $1`, epoch))
	require.False(t, reveals("stream", epoch, 1) || reveals("log", 0, last), "the log has these")
	require.False(t, reveals("stream", 1<<60, 0), "a later copy has written this")
	require.Equal(t, "log.advanced", state())

	require.True(t, reveals("log", 0, last+1))
	require.Equal(t, "log.advanced, log.restored, reported, waits", state())
	require.Equal(t, last, one[int64](t, c.pool, `select (data ->> 'lastPosition')::bigint from leat.events where kind = 'log.restored'`))
	require.NoError(t, c.store.TakeOverArchive(t.Context()))
	require.False(t, reveals("log", 0, last+1) || reveals("stream", epoch, 2), "the loss is known")
	require.Equal(t, "log.advanced, log.restored, reported", state())
}

// A server may have run for months when its standby leaves, or when it is promoted. Neither goes back to the server's start:
// not to read the log, and not to begin an epoch, even if the server hides what it has replayed.
func TestChangesOfALongRunningServer(t *testing.T) {
	t.Parallel()
	c := newSmallLog(t)
	c.exec(`create or replace function leat_core.if_available(feature text, fallback anyelement) returns anyelement language sql as 'select fallback'`)
	c.exec(`select leat_core.declare_channel('s', 'stream', 'stream', '{}', 'test')`)
	c.exec(`select leat.publish_batch('s', array_fill('a'::bytea, '{100}'))`)
	require.NoError(t, c.store.NoticeRestore(t.Context(), true))

	c.exec(`update leat.home set synchronous = true`)
	require.NoError(t, pgx.BeginFunc(t.Context(), c.pool, func(tx pgx.Tx) error {
		const fetched = `select sum(idx_tup_fetch + seq_tup_read) from pg_stat_xact_user_tables where relname like 'events%'`
		var before, after int64
		require.NoError(t, tx.QueryRow(t.Context(), fetched).Scan(&before))
		_, err := tx.Exec(t.Context(), `select leat_core.notice_restore(false, null, null, (select copy_id from leat.home), now(), pg_postmaster_start_time())`)
		require.NoError(t, tx.QueryRow(t.Context(), fetched).Scan(&after))
		require.Less(t, after-before, int64(10), "events read")
		return err
	}))

	c.exec(`update leat.home set started_at = started_at - interval '1 day', port = 0, files_at = null; delete from leat.witness`)
	require.NoError(t, eventstore.New(c.pool).NoticeRestore(t.Context(), true))
	require.EqualValues(t, 100, one[int64](t, c.pool, `select began from leat.epochs`))
}

// A base backup of 1.5.0 gets a witness from the upgrade, so only its label shows the restore.
func TestBackupOfAnEarlierRelease(t *testing.T) {
	t.Parallel()
	c := newSmallLog(t)
	isCopy := func(labelUsed, home string) bool {
		c.exec(`create or replace function leat_core.server_files(out files_at timestamptz, out backup_at timestamptz, out backup_used_at timestamptz)
			language sql as $$ select now(), ` + labelUsed + `, ` + labelUsed + ` $$`)
		c.exec(home)
		require.NoError(t, eventstore.New(c.pool).NoticeRestore(t.Context(), true))
		return one[bool](t, c.pool, `select needs_takeover from leat.home`)
	}
	const upgraded = `update leat.home set (started_at, port, hosts, files_at, backup_at) = (null, null, null, null, null)`
	require.False(t, isCopy("now()", `delete from leat.home`), "the first check of a database")
	require.False(t, isCopy("pg_postmaster_start_time()", upgraded), "production has run on that backup since")
	require.True(t, isCopy("now()", upgraded))
}

func TestWarningOfACopyNamesBothEndpoints(t *testing.T) {
	t.Parallel()
	pool := dbtest.New(t)
	var log strings.Builder
	store := eventstore.New(pool)
	store.Logger = slog.New(slog.NewTextHandler(&log, nil))
	_, err := pool.Exec(t.Context(), `
		select leat_core.notice_restore(true);
		update leat.home set endpoints = '{production:5432}', port = 1, started_at = started_at - interval '1 day'`)
	require.NoError(t, err)
	require.NoError(t, store.NoticeRestore(t.Context(), true))
	require.Contains(t, log.String(), `--takeover" before=production:5432 now=`+one[string](t, pool, `select endpoints[1] from leat.home`)+"\n")
}

// Only evidence that a crash cannot produce makes a copy, and IDs jump wherever the files may have been restored. Each case
// changes the record of the server's previous run, which the brokers a:5432 and b:6432 have served.
func TestJudgeStart(t *testing.T) {
	t.Parallel()
	pool := dbtest.New(t)
	const (
		crash    = `delete from leat.witness;`
		chown    = `update leat.home set files_at = files_at - interval '1 day';`
		newPod   = `update leat.home set files_at = null, hosts = '{10.0.0.1}';`
		newHost  = `update leat.home set hosts = '{10.0.0.1}';`
		overTCP  = `update leat.home set hosts = '{::1}';`
		newPort  = `update leat.home set port = 1;`
		promoted = `update leat.home set timeline = 0;`
		of160    = `update leat.home set endpoints = null;`
		sameDisk = `set local leat.same_disk = on;`
		embedded = `set local leat.embedded = on;` // in another folder than the one that was recorded
		label    = `create or replace function leat_core.server_files(out files_at timestamptz, out backup_at timestamptz, out backup_used_at timestamptz)
			language sql as 'select now(), now(), now()';`
		moved = `update leat.home set timeline = 0, synchronous = true;
			create or replace function leat_core.has_streamed() returns boolean language sql as 'select true';
			select leat_core.notice_restore(true, endpoints => '{standby:5432}');
			update leat.home set started_at = started_at - interval '1 day';`
	)
	for _, c := range []struct{ name, change, endpoint, watchedRun, want string }{
		{"a clean restart", "", "a:5432", "", ""},
		{"another broker returns first", crash, "b:6432", "", "log.advanced"},
		{"a crash and chown", crash + chown, "a:5432", "", "log.advanced"},
		{"a crash in a new pod", crash + newPod, "a:5432", "", "log.advanced"},
		{"a restart in a new pod under Patroni", crash + promoted + newPod, "a:5432", "", "log.advanced"},
		{"a standby's label after chown", crash + promoted + label, "a:5432", "", "log.advanced"},
		{"a crash on the same disk", crash + sameDisk, "a:5432", "", ""},
		{"files that may be a copy, despite same_disk", crash + sameDisk + chown, "a:5432", "", "log.advanced"},
		{"chown under a running broker", chown, "a:5432", "1 day", ""},
		{"files from before the run that the broker watched", chown, "a:5432", "1 hour", "log.advanced"},
		{"a running server's snapshot under another name", crash + sameDisk, "drill:5432", "", "log.restored, waits"},
		{"a stopped server's snapshot at another port", newPort, "a:5433", "", "log.restored, waits"},
		{"a stopped server's snapshot on another host", newHost, "drill:5432", "", "log.restored, waits"},
		{"a copy of a stopped server's files under another name", chown, "drill:5432", "", "log.restored, waits"},
		{"a clean restart behind a new pooler", "", "pooler:6432", "", ""},
		{"a clean restart, and a socket for localhost", overTCP, "/run/postgresql:5432", "", ""},
		{"the same without pg_stat_file", newPod + overTCP, "/run/postgresql:5432", "", ""},
		{"a snapshot of the stopped embedded server beside its original", embedded + newPort, "", "", "log.restored, waits"},
		{"a recovery under another name", crash + promoted, "drill:5432", "", "log.restored, waits"},
		{"the embedded server's folder on a new disk", embedded + chown, "", "", "log.advanced"},
		{"a copy of that folder beside its original", embedded + chown + newPort, "", "", "log.restored, waits"},
		{"a copy of that folder while it ran", embedded + chown + crash, "", "", "log.restored, waits"},
		{"a snapshot at the address of a replaced primary", moved + crash, "a:5432", "", "log.restored, waits"},
		{"a crash and chown before the upgrade", of160 + crash + chown, "a:5432", "", "log.advanced"},
		{"a snapshot of 1.6.0 at another address", of160 + crash + newPod, "a:5432", "", "log.restored, waits"},
		{"a snapshot of 1.6.0 at another port", of160 + newPort, "a:5432", "", "log.restored, waits"},
	} {
		tx, err := pool.Begin(t.Context())
		require.NoError(t, err)
		_, err = tx.Exec(t.Context(), `
			set local leat.embedded = off; set local leat.same_disk = off;
			select leat_core.notice_restore(true, endpoints => '{a:5432}'), leat_core.notice_restore(true, endpoints => '{b:6432}');
			update leat.home set started_at = started_at - interval '1 day';`+c.change)
		require.NoError(t, err, c.name)
		_, err = tx.Exec(t.Context(), `
			select leat_core.notice_restore(true, served => (select copy_id from leat.home where $2 <> ''), checked_at => now(),
				run_began => pg_postmaster_start_time() - nullif($2, '')::interval, endpoints => array[$1])`, c.endpoint, c.watchedRun)
		require.NoError(t, err, c.name)
		var got string
		require.NoError(t, tx.QueryRow(t.Context(), `
			select concat_ws(', ', (select kind from leat.events where kind in ('log.advanced', 'log.restored') order by position desc limit 1),
				case when needs_takeover then 'waits' end)
			from leat.home`).Scan(&got))
		assert.Equal(t, c.want, got, c.name)
		require.NoError(t, tx.Rollback(t.Context()))
	}
}
