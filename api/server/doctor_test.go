package server

import (
	"context"
	"fmt"
	"log/slog"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/eventstore"
	"leat/eventstore/pgsession"
	"leat/migrations/dbtest"
	"leat/projections"
	"leat/queries"
)

// examined runs the doctor's checks, treating every open transaction as old enough to report.
func examined(t *testing.T, url string) api.Examination {
	t.Helper()
	pool, err := pgsession.Open(t.Context(), url)
	require.NoError(t, err)
	defer pool.Close()
	store, views := eventstore.New(pool), projections.New(pool, slog.New(slog.DiscardHandler))
	return doctor{
		pool: pool, store: store, views: views, queries: queries.New(pool), disk: &diskMonitor{store: store, views: views}, tasks: &eventstore.Tasks{},
		extraTxAgeForTests: time.Hour,
	}.runChecks(t.Context())
}

func execute(t *testing.T, pool *pgxpool.Pool, sql string) {
	t.Helper()
	_, err := pool.Exec(t.Context(), sql)
	require.NoError(t, err, sql)
}

// The doctor reports problems whose fix needs a PostgreSQL restart or another administrator.
func TestDoctorNeedsOthers_System(t *testing.T) {
	t.Parallel()
	server := dbtest.Cluster(t, map[string]string{
		"wal_level": "replica", "max_connections": "20", "max_wal_senders": "0", "fsync": "off", "superuser_reserved_connections": "3",
	})
	pool, err := pgsession.Open(t.Context(), server.URL())
	require.NoError(t, err)
	defer pool.Close()
	execute(t, pool, `create role clerk; select leat_core.declare_channel('s', 'stream', 'stream', '{}', 'test')`)
	execute(t, pool, `insert into leat.brokers (id, looks, since, until) select n, false, now(), now() + interval '1 day' from generate_series(1, 3) n`)
	shop, err := pgxpool.New(t.Context(), server.URL()+"&application_name=shop&pool_max_conns=5")
	require.NoError(t, err)
	defer shop.Close()
	for range 5 {
		conn, err := shop.Acquire(t.Context())
		require.NoError(t, err)
		defer conn.Release()
	}

	execute(t, pool, `create function public.clock_timestamp() returns timestamptz language sql as $$select now() + interval '1 hour'$$`)
	late := examined(t, server.URL()+"&options=-c%20search_path%3Dpublic%2Cpg_catalog").Checks
	require.Regexp(t, "differ by (1h|59m)", late[1].Detail)

	clerk := server.URL() + "&options=-c%20role%3Dclerk"
	refused := examined(t, clerk).Checks
	require.Equal(t, `grant leat_broker to "clerk"`, refused[len(refused)-1].Mend)
	execute(t, pool, refused[len(refused)-1].Mend)
	mends := map[string]bool{}
	for _, check := range examined(t, clerk).Checks {
		mends[regexp.MustCompile(`\d+`).ReplaceAllString(check.Mend, "N")] = true
	}
	const logical = "-- start PostgreSQL with wal_level=logical on its command line"
	require.Equal(t, needsLogicalLevel(t, pool), mends[logical])
	streamAdvice := 2 // max_wal_senders and the role
	if mends[logical] {
		streamAdvice++
		delete(mends, logical)
	}
	require.Equal(t, map[string]bool{
		"": true,
		"-- start PostgreSQL with fsync=on on its command line":          true,
		"-- start PostgreSQL with max_connections=N on its command line": true,
		"-- start PostgreSQL with max_wal_senders=N on its command line": true,
		"grant pg_read_all_stats to clerk":                               true,
		"alter role clerk replication":                                   true,
	}, mends)

	// PostgreSQL 19 needs no restart for logical decoding. Only it has effective_wal_level, which this function imitates.
	execute(t, pool, `create function public.current_setting(text, boolean) returns text language sql as
		$$select case $1 when 'effective_wal_level' then 'replica' else pg_catalog.current_setting($1, $2) end$$`)
	newer := fmt.Sprint(examined(t, server.URL()+"&options=-c%20search_path%3Dpublic%2Cpg_catalog"))
	require.Contains(t, newer, "fsync is off")
	require.NotContains(t, newer, "wal_level")

	// Beside a synchronous standby, what only the WAL tail needs is advice, and does not fail the check.
	execute(t, pool, `alter system set synchronous_standby_names = 'db2'`)
	execute(t, pool, `select pg_reload_conf()`)
	require.Eventually(t, func() bool {
		advice := slices.DeleteFunc(examined(t, clerk).Checks, func(c api.Check) bool { return c.Name != "streams" || !c.OK || c.Mend == "" })
		return len(advice) == streamAdvice
	}, time.Minute, 100*time.Millisecond)
}

// needsLogicalLevel reports whether the server is older than 19, which raises wal_level = replica by itself.
func needsLogicalLevel(t *testing.T, pool *pgxpool.Pool) (needs bool) {
	t.Helper()
	require.NoError(t, pool.QueryRow(t.Context(), `select current_setting('server_version_num')::integer < 190000`).Scan(&needs))
	return needs
}

// Advice goes through the owner of a setting. Patroni's part is imitated here, and real in TestTorture.
func TestAdviceNamesTheOwner_System(t *testing.T) {
	t.Parallel()
	advice := func(url, setting string) (text string) {
		require.NoError(t, connected(t, url).QueryRow(t.Context(), `select leat_core.setting_advice($1, '7')`, setting).Scan(&text))
		return text
	}
	url := dbtest.Cluster(t, map[string]string{"fsync": "off"}).URL()
	execute(t, connected(t, url), `create role a login in role leat_broker; create role b login in role leat_broker; alter role a set role leat_broker;
		alter database leat set geqo_effort = 1; alter role a set geqo_effort = 1; alter role b in database leat set geqo_effort = 1`)
	const foreign = "&options=-c%20leat.embedded%3Doff"
	for _, c := range [][3]string{
		{"", "geqo_effort", `^alter database leat set geqo_effort = 7$`},
		{"&user=a", "geqo_effort", `^alter role a set geqo_effort = 7$`},
		{"&user=b", "geqo_effort", `^alter role b in database leat set geqo_effort = 7$`},
		{"&options=-c%20geqo_effort%3D1", "geqo_effort", `^-- set geqo_effort to 7 in the URL`},
		{"", "max_wal_senders", `^alter system set max_wal_senders = 7 -- and restart the broker,`},
		{foreign, "max_wal_senders", `^alter system set max_wal_senders = 7 -- and restart PostgreSQL -- this overrides \S+/leat.conf:`},
		{foreign + "&user=b", "checkpoint_timeout", `; select pg_reload_conf\(\) -- this overrides a configuration file:`},
		{foreign, "autovacuum", `^alter system set autovacuum = 7; select pg_reload_conf\(\)$`},
	} {
		require.Regexp(t, c[2], advice(url+c[0], c[1]))
	}

	url = dbtest.Cluster(t, map[string]string{"cluster_name": "leat", "max_connections": "50"}).URL()
	require.Equal(t, "-- change it in Patroni: patronictl edit-config --pg max_connections=7, then patronictl restart", advice(url, "max_connections"))
	require.Equal(t, "-- change it in Patroni: patronictl edit-config --pg autovacuum=7", advice(url, "autovacuum"))
	pool := connected(t, url)
	execute(t, pool, `create role team login in role leat_broker, pg_read_all_stats; select pg_create_physical_replication_slot('db2')`)
	fixes := func(url string) (all string) {
		faults, err := queries.New(connected(t, url)).Examine(t.Context(), 1, time.Hour)
		require.NoError(t, err)
		for _, f := range faults {
			all += f.Mend + "\n"
		}
		return all
	}
	require.Regexp(t, `^-- Patroni manages the slots[^\n]*\n$`, fixes(url+"&user=team"))
	for _, c := range [][2]string{
		{"''", `(?m)^alter system reset synchronous_standby_names;`},
		{"'*'", `(?m)^-- start the standby\..* lose confirmed messages .*: patronictl edit-config --set synchronous_mode_strict=false$`},
	} {
		execute(t, pool, "alter system set synchronous_standby_names = "+c[0])
		execute(t, pool, "select pg_reload_conf()")
		require.Eventually(t, func() bool { return regexp.MustCompile(c[1]).MatchString(fixes(url + "&user=team")) }, time.Minute, 200*time.Millisecond)
	}
	require.Regexp(t, `(?m)^-- set synchronous_mode in Patroni first, .* alter system reset`, fixes(url), "pasted, the reset would end the wait for a standby")
	require.Regexp(t, `^alter system reset synchronous_standby_names; .* overrides Patroni`, advice(url, "synchronous_standby_names"))
}

// The doctor reports where confirmed messages are durable, and detects connections that only look like a standby.
func TestDoctorOfStandbys_System(t *testing.T) {
	t.Parallel()
	durability := func(url string) api.Check {
		for _, check := range examined(t, url).Checks {
			if check.Name == "durability" {
				return check
			}
		}
		return api.Check{}
	}
	primary := dbtest.Cluster(t, nil)
	require.Equal(t, api.Check{Name: "durability", OK: true, Detail: "a confirmed message is on the disk of this server only"}, durability(primary.URL()))
	standby := dbtest.Standby(t, primary, nil)
	require.Equal(t, api.Check{Name: "durability", OK: true, Detail: "a confirmed message is on the disks of this server and of a synchronous standby (*)"},
		durability(primary.URL()))
	require.Equal(t, "a confirmed message is on the disk of this server only", durability(primary.URL()+"&options=-c%20synchronous_commit%3Dlocal").Detail)
	standby.Kill()
	require.Eventually(t, func() bool { return strings.Contains(durability(primary.URL()).Detail, "and none is connected") }, time.Minute, 100*time.Millisecond)

	require.Regexp(t, `^-- start the standby\..* lose confirmed messages .*: alter system set synchronous_standby_names = ''`, durability(primary.URL()).Mend)

	reader, err := pgconn.Connect(t.Context(), primary.URL()+"&replication=database&application_name=cdc")
	require.NoError(t, err)
	defer reader.Close(context.WithoutCancel(t.Context()))
	slot, err := pglogrepl.CreateReplicationSlot(t.Context(), reader, "cdc", "pgoutput", pglogrepl.CreateReplicationSlotOptions{Temporary: true})
	require.NoError(t, err)
	require.NoError(t, pglogrepl.StartReplication(t.Context(), reader, "cdc", 0, pglogrepl.StartReplicationOptions{
		PluginArgs: []string{"proto_version '1'", "publication_names 'none'"},
	}))
	read, err := pglogrepl.ParseLSN(slot.ConsistentPoint)
	require.NoError(t, err)
	require.NoError(t, pglogrepl.SendStandbyStatusUpdate(t.Context(), reader, pglogrepl.StandbyStatusUpdate{WALWritePosition: read}))
	require.Eventually(t, func() bool {
		return strings.HasPrefix(durability(primary.URL()).Detail, "cdc reads the write-ahead log and keeps no copy")
	}, time.Minute, 100*time.Millisecond)

	// Commits stop waiting, as Patroni has it when the standby is away. A broker's check for restores records the change.
	pool := connected(t, primary.URL())
	store := eventstore.New(pool)
	require.NoError(t, store.NoticeRestore(t.Context(), true))
	for _, c := range []struct{ names, alert string }{{"''", "LeatStandbyLost"}, {"'*'", ""}} {
		execute(t, pool, "alter system set synchronous_standby_names = "+c.names)
		execute(t, pool, "select pg_reload_conf()")
		require.Eventually(t, func() bool {
			return store.NoticeRestore(t.Context(), false) == nil && durability(primary.URL()).Alert == c.alert
		}, time.Minute, 100*time.Millisecond)
	}
}

// The server has every problem that SQL can cause. The doctor finds them all, and its suggested commands fix them.
func TestDoctor_System(t *testing.T) {
	t.Parallel()
	server := dbtest.Cluster(t, map[string]string{"max_connections": "30", "max_prepared_transactions": "2", "autovacuum_naptime": "1h"})
	healthy := examined(t, server.URL())
	require.True(t, healthy.OK, "%+v", healthy)
	pool, err := pgsession.Open(t.Context(), server.URL())
	require.NoError(t, err)
	defer pool.Close()

	execute(t, pool, `select leat.make_partitions()`)
	faults := []struct{ check, harm, says string }{
		{"durability", `alter system set fsync = off`, `fsync is off: a crash`},
		{"autovacuum", `alter system set autovacuum = off`, `autovacuum is off: `},
		{"autovacuum", `alter table leat.dedup set (autovacuum_enabled = false)`, `autovacuum is off for leat.dedup`},
		{"autovacuum", `create table leat.litter as select generate_series(1, 150000) n`, `leat.litter has 150000 dead rows`},
		{"indexes", `update pg_index set indisvalid = false where indexrelid = 'leat.dedup_expires'::regclass`, `leat.dedup_expires is invalid`},
		{"partitions", `alter table leat.events detach partition leat.events_8388609`, `positions 8388609 to 16777216 of the log are missing`},
		{"slots", `select pg_create_physical_replication_slot('forgotten', true)`, `nobody reads the replication slot forgotten`},
		{"horizon", `select leat_core.declare_channel('q', 'queue', 'standard', '{"paused": "needs no consumer"}', 'test')`, `prepared transaction .*it's`},
		{"log", `begin; select leat.publish('q', 'x'); prepare transaction 'it''s'`, `prepared transaction .*it's`},
		{"views", `select leat.publish('q', 'y'); delete from leat.queue_runs`, `the queue views differ`},
		{"schema", `update leat.sql_functions set digest = 'x'`, `those of another leat`},
	}
	for _, f := range faults {
		execute(t, pool, f.harm)
	}
	execute(t, pool, `delete from leat.litter; select pg_stat_force_next_flush(), pg_reload_conf()`)

	var sick api.Examination
	require.Eventually(t, func() bool { // retry: PostgreSQL reloads settings and updates statistics asynchronously
		sick = examined(t, server.URL())
		wrong := 0
		for _, check := range sick.Checks {
			if !check.OK {
				wrong++
			}
		}
		return wrong == len(faults)
	}, time.Minute, 100*time.Millisecond, "%+v", &sick)
	for i, f := range faults {
		found := false
		for _, check := range sick.Checks {
			found = found || (check.Name == f.check && regexp.MustCompile(f.says).MatchString(check.Detail) && check.Mend != "")
		}
		require.True(t, found, "%d: %+v", i, sick)
	}
	done := map[string]bool{"": true} // apply each fix once: one open transaction causes two findings
	for _, check := range sick.Checks {
		switch {
		case done[check.Mend]:
		case check.Mend == "leat rebuild":
			_, err := projections.New(pool, slog.New(slog.DiscardHandler)).Rebuild(t.Context(), time.Minute)
			require.NoError(t, err)
		case check.Mend == "leat migrate":
			_, err := Migrate(t.Context(), pool, slog.New(slog.DiscardHandler))
			require.NoError(t, err)
		case strings.Contains(check.Mend, ";"): // alter system cannot run in the transaction of several statements
			for sql := range strings.SplitSeq(check.Mend, ";") {
				execute(t, pool, sql)
			}
		default:
			execute(t, pool, check.Mend)
		}
		done[check.Mend] = true
	}
	require.Eventually(t, func() bool {
		healthy = examined(t, server.URL())
		return healthy.OK
	}, time.Minute, 100*time.Millisecond, "%+v", &healthy)
}

// With a large backlog, the doctor reads only the head of each queue. That gives the same wait times as a full scan.
func TestDoctorOfALargeBacklog_Long(t *testing.T) {
	t.Parallel()
	pool := dbtest.NewYoung(t)
	execute(t, pool, `
		select leat_core.declare_channel('s', 'queue', 'standard', '{"max_priority": 9}', 'test');
		select leat_core.declare_channel('f', 'queue', 'fifo', '{}', 'test');
		select leat.publish('s', 'x'), leat.publish('f', 'x', 'busy') from generate_series(1, 4);
		select leat.nack('s', array(select receipt from leat.poll('s', 1)), 'deadLetter'), leat.poll('f', 1, '1 hour');
		select leat.publish('s', 'x', priority => 5::smallint), leat.publish('f', 'x', n::text) from generate_series(1, 120) n;
		select leat.publish(q, 'x', 'later', deliver_at => now() + interval '1 hour') from unnest('{s,f}'::text[]) q`)
	q := queries.New(pool)
	all, err := q.Backlogs(t.Context(), time.Minute)
	require.NoError(t, err)
	fronts, err := q.BacklogFronts(t.Context(), time.Minute)
	require.NoError(t, err)
	for i := range all {
		require.EqualValues(t, 123, all[i].Ready)
		all[i].Ready, all[i].Wait, all[i].InFlightFor = 103, fronts[i].Wait, fronts[i].InFlightFor // ages differ between the two reads
	}
	require.Equal(t, all, fronts)

	report := func() string { return fmt.Sprint(Examine(t.Context(), pool).Checks) }
	require.Contains(t, report(), "queue s has 1 dead letter")
	execute(t, pool, `insert into leat.queue_runs select r.* from leat.queue_runs r, generate_series(1, 100) where r.state = 0`)
	large := report()
	require.Contains(t, large, "queue s has at least 1 dead letter")
	require.Contains(t, large, "leat log partitions shows")
	require.Contains(t, large, "the queue views differ from the log")
}

func TestDoctorNamesTheTablesOfAnApplication(t *testing.T) {
	t.Parallel()
	d := doctor{pool: dbtest.New(t)}
	execute(t, d.pool, `create table public.orders (); select leat_core.make_event_table('staged')`)
	d.reportForeignTables(t.Context())
	require.Empty(t, d.checks)
	execute(t, d.pool, `create table leat.leat_inbox (); create table leat_core."Order Lines" ()`)
	d.reportForeignTables(t.Context())
	require.Len(t, d.checks, 1)
	require.True(t, d.checks[0].OK)
	require.Contains(t, d.checks[0].Detail, `keeps leat.leat_inbox, leat_core."Order Lines" among`)
}

func TestDoctorWarnsOfARunawayChain(t *testing.T) {
	t.Parallel()
	pool := dbtest.New(t)
	d := doctor{queries: queries.New(pool)}
	d.checkMessageLoops(t.Context())
	execute(t, pool, `
		select leat_core.declare_channel(c, 'queue', 'standard', '{}', 'test') from unnest('{ping,pong}'::text[]) c;
		insert into leat.projections (name, generation, version, state) values ('causes', 1, 1, 'live');
		with recursive chain (id, n) as (
		    select leat.publish('ping', 'x'), 0
		    union all
		    select leat.publish(('{pong,ping}'::text[])[n % 2 + 1], 'x', caused_by => array[id]), n + 1 from chain where n < 100)
		insert into leat.channel_flows select 50, now(), max(id), 1, now() at time zone 'UTC', 1, 2 from chain`)
	d.checkMessageLoops(t.Context())
	require.True(t, d.checks[0].OK)
	require.False(t, d.checks[1].OK)
	require.Regexp(t, `runs away: it has grown by 100 messages in .*, through ping, pong\.`, d.checks[1].Detail)
}

func TestDoctorWarnsBeforeMemoryRunsOut(t *testing.T) {
	t.Parallel()
	const meminfo = "MemTotal:        1048576 kB\nMemFree: 1 kB\n"
	require.EqualValues(t, 1<<30, serverMemory(meminfo, "max\n"))
	require.EqualValues(t, 1<<29, serverMemory(meminfo, "536870912\n"))
	require.Zero(t, serverMemory("", ""))

	for detail, c := range map[string]struct {
		use memoryUse
		ok  bool
	}{
		"needs about 454 MiB for shared_buffers, 20 sessions and 5 partitions, and has 1024 MiB": {
			memoryUse{sharedBuffers: 128 << 20, postgresHostMemory: 1 << 30, maxSessions: 20, logPartitions: 5, heap: 79, heapLimit: 100}, true,
		},
		"needs about 1698 MiB": {memoryUse{sharedBuffers: 128 << 20, postgresHostMemory: 1 << 30, maxSessions: 20, logPartitions: 1000}, false},
		"cannot see":           {memoryUse{sharedBuffers: 128 << 20, maxSessions: 20, logPartitions: 1000}, true},
		"holds 90 MiB of":      {memoryUse{heap: 90 << 20, heapLimit: 100 << 20}, false},
	} {
		var d doctor
		d.reportMemoryUse(c.use)
		require.Len(t, d.checks, 1)
		require.Contains(t, d.checks[0].Detail, detail)
		require.Equal(t, c.ok, d.checks[0].OK, detail)
	}

	checks := examined(t, dbtest.URL(dbtest.New(t))).Checks
	require.Regexp(t, `needs about \d{2,} MiB`, checks[slices.IndexFunc(checks, func(c api.Check) bool { return c.Name == "memory" })].Detail)
}

func TestDoctorBlamesAPoolerOnlyForItsOwnError(t *testing.T) {
	t.Parallel()
	_, noServer := pgconn.Connect(t.Context(), "host="+t.TempDir())
	for err, want := range map[error]string{
		noServer:                     "cannot be reached",
		context.DeadlineExceeded:     "does not respond",
		pgconn.ErrReadOnlyConnection: "is read-only",
		&pgconn.PgError{Code: "57P01", Message: "terminating connection due to administrator command"}:      "cannot be reached",
		&pgconn.PgError{Code: "08P01", Message: "server conn crashed?"}:                                     "cannot be reached",
		&pgconn.PgError{Code: "53300", Message: "sorry, too many clients already"}:                          "refuses the session",
		&pgconn.PgError{Code: "08P01", Message: "transaction blocks not allowed in statement pooling mode"}: "pool_mode",
	} {
		require.Contains(t, connectionFault(err), want, err)
	}
}

func TestDoctorNamesAReadOnlyDatabase(t *testing.T) {
	t.Parallel()
	url := dbtest.URL(dbtest.New(t)) + "&default_transaction_read_only=on"
	checks := examined(t, url).Checks
	require.False(t, checks[0].OK)
	require.Contains(t, checks[0].Detail, "the database is read-only")
	require.True(t, slices.ContainsFunc(checks, func(c api.Check) bool { return c.Name == "disk" }), "the other checks run too")
	require.True(t, examined(t, url+"&leat.stalled=on").Checks[0].OK, "Leat's own setting is not the database's")
}

func TestDoctorAssumesNoPoolMode_System(t *testing.T) {
	t.Parallel()
	url := dbtest.URL(dbtest.New(t))
	require.NotContains(t, examined(t, url).Checks[0].Detail, "pooler")
	for _, mode := range []string{"session", "transaction"} {
		check := examined(t, dbtest.PgBouncer(t, url, mode)).Checks[0]
		require.True(t, check.OK, mode)
		require.Contains(t, check.Detail, "through a pooler: if that is in transaction mode", mode)
	}
}
