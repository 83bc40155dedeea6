package server

import (
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgproto3"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"leat/eventstore"
	"leat/eventstore/pgsession"
	"leat/migrations/dbtest"
	"leat/queries"
)

func connected(t *testing.T, url string) *pgxpool.Pool {
	t.Helper()
	pool, err := pgsession.Open(t.Context(), url)
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	return pool
}

// A table that fails here needs a primary key, or "replica identity full".
func TestEveryTableWorksBesideAPublicationForAllTables_Long(t *testing.T) {
	t.Parallel()
	pool := connected(t, dbtest.URL(dbtest.NewEmpty(t)))
	dbtest.MakeHostile(t, pool)
	quiet := slog.New(slog.DiscardHandler)
	_, err := Migrate(t.Context(), pool, quiet)
	require.NoError(t, err)
	require.NoError(t, eventstore.New(pool).MakePartitions(t.Context()))
	rows, err := pool.Query(t.Context(), `select format('%I.%I', schemaname, tablename) from pg_tables where schemaname in ('leat', 'leat_core')`)
	require.NoError(t, err)
	tables, err := pgx.CollectRows(rows, pgx.RowTo[string])
	require.NoError(t, err)
	require.Contains(t, tables, "leat.queue_runs")
	for _, table := range tables {
		// EXPLAIN is enough to detect a table without a replica identity: PostgreSQL checks it at executor startup,
		// before any trigger runs.
		execute(t, pool, "explain delete from "+table)
	}
	_, err = pool.Exec(t.Context(), "create table leat.keyless (n integer); explain delete from leat.keyless")
	require.ErrorContains(t, err, "replica identity")
}

func TestFrozenBrokerReleasesItsLocks(t *testing.T) {
	t.Parallel()
	const publish = `select leat.publish('s', 'frozen')`
	for name, requests := range map[string][]pgproto3.FrontendMessage{
		"between statements": {&pgproto3.Query{String: "begin; " + publish}},
		"while it sends":     {&pgproto3.Parse{Query: publish}, &pgproto3.Bind{}, &pgproto3.Execute{}, &pgproto3.Flush{}},
		"while it receives":  {&pgproto3.Query{String: publish + "; select repeat('x', 10000) from generate_series(1, 100000)"}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			pool := connected(t, dbtest.URL(dbtest.New(t))+"&idle_in_transaction_session_timeout=500ms")
			execute(t, pool, `select leat_core.declare_channel('s', 'stream', 'stream', '{}', 'test')`)
			conn, err := pool.Acquire(t.Context())
			require.NoError(t, err)
			frozen := conn.Hijack().PgConn()
			defer frozen.Conn().Close()
			for _, request := range requests {
				frozen.Frontend().Send(request)
			}
			require.NoError(t, frozen.Frontend().Flush())
			for published := false; !published; {
				message, err := frozen.ReceiveMessage(t.Context())
				require.NoError(t, err)
				_, published = message.(*pgproto3.DataRow)
			}
			watch := stalledSessionReaper{pool: pool, logger: slog.New(slog.DiscardHandler)}
			require.Eventually(t, func() bool {
				_, err := pool.Exec(t.Context(), `set local lock_timeout = '50ms'; select leat.publish('s', 'other')`)
				return watch.check(t.Context()) == nil && err == nil
			}, time.Minute, 20*time.Millisecond)
		})
	}
}

// The server imitates what Aurora, RDS and Neon do differently.
func TestManagedServices_System(t *testing.T) {
	t.Parallel()
	url := dbtest.Cluster(t, map[string]string{"fsync": "off", "wal_level": "replica", "neon.timeline_id": "1f"}).URL()
	pool := connected(t, url)
	execute(t, pool, `create role rds_replication; create role team login in role leat_broker, pg_read_all_stats;
		select leat_core.declare_channel('s', 'stream', 'stream', '{}', 'test'), leat.make_partitions();
		alter function pg_catalog.pg_current_wal_lsn rename to hidden;
		create function pg_catalog.pg_current_wal_lsn() returns pg_lsn language plpgsql as
		$$begin raise object_not_in_prerequisite_state using message = 'wal_level must be set to logical'; end$$`)
	url += "&user=team"
	team := connected(t, url)
	require.NoError(t, eventstore.New(team).NoticeRestore(t.Context(), true))
	execute(t, team, `select i.timeline from leat.identity i`)
	_, err := queries.New(team).Status(t.Context())
	require.NoError(t, err)
	fixes := func() (list []string) {
		for _, check := range examined(t, url).Checks {
			if !check.OK {
				list = append(list, check.Name+": "+check.Mend)
			}
		}
		return list
	}
	var logical []string
	if needsLogicalLevel(t, pool) {
		logical = []string{"streams: -- set rds.logical_replication to 1 in the parameter group, and reboot"}
	}
	require.Equal(t, append(logical, "streams: grant rds_replication to team"), fixes())
	execute(t, pool, "grant rds_replication to team")
	require.Equal(t, logical, fixes())
}

// A broker's role works without any function or view that a service may refuse, and the doctor's advice fits the service.
func TestRefusedFunctions_System(t *testing.T) {
	t.Parallel()
	url := dbtest.Cluster(t, map[string]string{"wal_level": "replica", "autovacuum": "off", "max_connections": "20"}).URL()
	pool := connected(t, url)
	require.NoError(t, dbtest.RefuseFunctions(t.Context(), pool))
	execute(t, pool, `create role team login in role leat_broker, pg_read_all_stats;
		revoke select on pg_stat_replication, pg_replication_slots from public;
		insert into leat.brokers (id, looks, since, until) select n, false, now(), now() + interval '1 day' from generate_series(1, 9) n;
		select leat_core.declare_channel('s', 'stream', 'stream', '{}', 'test'), leat.make_partitions()`)
	url += "&user=team"
	team := connected(t, url)
	holds := func(sql string) (is bool) {
		require.NoError(t, team.QueryRow(t.Context(), sql).Scan(&is))
		return is
	}
	store := eventstore.New(team)
	require.NoError(t, store.NoticeRestore(t.Context(), true))
	require.NoError(t, store.NoticeRestore(t.Context(), true))
	require.False(t, holds(`select needs_takeover from leat.home`))
	execute(t, pool, `update leat.home set cluster = 0`)
	require.NoError(t, store.NoticeRestore(t.Context(), true))
	require.True(t, holds(`select needs_takeover from leat.home`))
	require.True(t, holds(`with before as materialized (select pg_current_wal_insert_lsn() as lsn), forced as materialized (select lsn, leat_core.force_wal_write() from before)
		select pg_current_wal_insert_lsn() > lsn and pg_current_xact_id_if_assigned() is not null from forced`))

	report := func(url string) (text string) {
		for _, check := range examined(t, url).Checks {
			require.NotEqual(t, "database", check.Name, check.Detail)
			text += check.Name + ": " + check.Detail + " " + check.Mend + "\n"
		}
		return text
	}
	plain := report(url)
	for _, want := range []string{
		"pg_control_system, so", "pg_current_wal_lsn, so", "pg_walfile_name, so", "pg_last_xact_replay_timestamp, so", "pg_last_wal_receive_lsn, so",
		"pg_replication_slots and pg_stat_replication, so", "copy: this database is a copy", "start PostgreSQL with max_connections=",
	} {
		require.Contains(t, plain, want)
	}
	require.Equal(t, needsLogicalLevel(t, pool), strings.Contains(plain, "wal_level is replica"))
	neon := report(url + "&options=-c%20neon.timeline_id%3D1f")
	require.Contains(t, neon, "choose a larger compute size")
	require.NotRegexp(t, "alter system|command line|wal_level|may not replicate", neon)
	advice := map[string]string{"cloudsqlsuperuser": "at Cloud SQL", "azure_pg_admin": "at Azure", "rds_superuser": "autovacuum to on in the parameter group"}
	if needsLogicalLevel(t, pool) {
		advice["cloudsqlsuperuser"] = "cloudsql.logical_decoding"
	}
	for role, want := range advice {
		execute(t, pool, "create role "+role)
		hosted := report(url)
		require.Contains(t, hosted, want)
		require.NotRegexp(t, "alter system|command line", hosted)
		execute(t, pool, "drop role "+role)
	}
}

func TestDoctorWantsStandbyFeedback_System(t *testing.T) {
	t.Parallel()
	primary := dbtest.Cluster(t, map[string]string{"fsync": "off"})
	standby := dbtest.Standby(t, primary, map[string]string{"default_transaction_isolation": "serializable"})
	replica, err := openReplica(t.Context(), connected(t, primary.URL()), Config{ReplicaURL: standby.URL()})
	require.NoError(t, err)
	defer replica.Close()
	d := doctor{replica: replica}
	reports := func(ok bool) func() bool {
		return func() bool {
			d.checks = nil
			d.checkStandbyFeedback(t.Context())
			return len(d.checks) == 1 && d.checks[0].OK == ok
		}
	}
	require.Eventually(t, reports(false), time.Minute, 20*time.Millisecond)
	for sql := range strings.SplitSeq(d.checks[0].Mend, ";") {
		execute(t, connected(t, standby.URL()), sql)
	}
	require.Eventually(t, reports(true), time.Minute, 20*time.Millisecond)
}
