package server

import (
	"context"
	"log/slog"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgproto3"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"leat/eventstore"
	"leat/migrations/dbtest"
	"leat/queries"
)

// The broker works with database setups that PostgreSQL's manual describes. The subtests share a server, and run in
// order.
func TestDatabaseSetups_System(t *testing.T) {
	t.Parallel()
	url := dbtest.Cluster(t, map[string]string{"max_prepared_transactions": "2"}).URL()
	admin := connected(t, url)
	execute(t, admin, `select leat_core.declare_channel('s', 'stream', 'stream', '{}', 'test'), leat.make_partitions();
		create role shop login in role leat_publisher; create role rotated login in role leat_broker; alter role rotated set role leat_broker`)

	t.Run("two-phase commit", func(t *testing.T) { twoPhaseCommit(t, admin, url) })

	t.Run("a login that acts as another role", func(t *testing.T) {
		pool := connected(t, url+"&user=rotated")
		conn, err := pool.Acquire(t.Context())
		require.NoError(t, err)
		frozen := conn.Hijack().PgConn()
		defer frozen.Conn().Close()
		frozen.Frontend().Send(&pgproto3.Query{String: `select leat.publish('s', 'frozen'); select repeat('x', 10000) from generate_series(1, 100000)`})
		require.NoError(t, frozen.Frontend().Flush())
		_, err = frozen.ReceiveMessage(t.Context())
		require.NoError(t, err)
		watch := stalledSessionReaper{pool: pool, logger: slog.New(slog.DiscardHandler)}
		require.Eventually(t, func() bool {
			var gone bool
			return watch.check(t.Context()) == nil &&
				admin.QueryRow(t.Context(), `select not exists (select from pg_stat_activity where pid = $1)`, frozen.PID()).Scan(&gone) == nil && gone
		}, time.Minute, 20*time.Millisecond)
		var role string
		require.NoError(t, pool.QueryRow(t.Context(), `select current_user from (select count(*) from leat_core.activity()) a`).Scan(&role))
		require.Equal(t, "leat_broker", role)
	})

	t.Run("pg_stat_activity is revoked", func(t *testing.T) {
		execute(t, admin, `revoke select on pg_stat_activity from public`)
		pool := connected(t, url+"&user=rotated")
		open, err := admin.Begin(t.Context())
		require.NoError(t, err)
		defer func() { require.NoError(t, open.Rollback(context.Background())) }()
		_, err = open.Exec(t.Context(), `select leat.publish('s', 'open')`)
		require.NoError(t, err)
		status, err := queries.New(pool).Status(t.Context())
		require.NoError(t, err)
		require.EqualValues(t, open.Conn().PgConn().PID(), status.SettledHolder.PID)
		require.ErrorContains(t, eventstore.AwaitUnused(t.Context(), pool, 0), "An open transaction uses leat.")
		require.NoError(t, (&stalledSessionReaper{pool: pool}).check(t.Context()))
		var fixes []string
		for _, check := range examined(t, url+"&user=rotated").Checks {
			fixes = append(fixes, check.Mend)
		}
		require.Contains(t, fixes, "grant select on pg_catalog.pg_stat_activity to leat_broker")
	})
}

// twoPhaseCommit checks that a transaction with a publish can be prepared, and that other transactions still notify.
func twoPhaseCommit(t *testing.T, admin *pgxpool.Pool, url string) {
	t.Helper()
	execute(t, admin, `insert into leat.brokers (id, looks, since, until) values ('b', false, now(), 'infinity')`)
	defer execute(t, admin, `delete from leat.brokers`)
	conn, err := pgx.Connect(t.Context(), url+"&user=shop")
	require.NoError(t, err)
	defer conn.Close(t.Context())
	run := func(statements ...string) {
		for _, sql := range statements {
			require.NoError(t, conn.PgConn().ExecParams(t.Context(), sql, nil, nil, nil, nil).Read().Err, sql)
		}
	}
	notified := func(statements ...string) (found bool) {
		run(append(statements, `notify leat, 'end'`)...)
		for {
			n, err := conn.WaitForNotification(t.Context())
			require.NoError(t, err)
			if n.Payload == "end" {
				return found
			}
			found = true
		}
	}
	const publish, immediate = `select leat.publish('s', 'x')`, `set constraints all immediate`
	run(`listen leat`)
	require.True(t, notified(publish))
	require.True(t, notified(`begin`, publish, immediate, publish, `commit`), "each statement is judged by its own text")
	require.True(t, notified(`begin isolation level serializable`, immediate, publish, `commit`))
	require.False(t, notified(`begin`, publish, `PREPARE TRANSACTION 'a'`, `commit prepared 'a'`))
	require.False(t, notified(`begin`, immediate, publish, immediate, "prepare /* xa */\ntransaction E'b'", `commit prepared 'b'`))
	_, err = conn.Exec(t.Context(), `begin; `+publish+`; prepare transaction 'c'`)
	require.NoError(t, err)
	run(`rollback prepared 'c'`)
	var published, left int
	require.NoError(t, admin.QueryRow(t.Context(),
		`select (select count(*) from leat.events where kind = 'message.published'), (select count(*) from leat.notifications)`).Scan(&published, &left))
	require.Equal(t, [2]int{6, 0}, [2]int{published, left})
}
