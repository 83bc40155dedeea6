package pgsession_test

import (
	"context"
	"strconv"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/pgsession"
	"leat/migrations/dbtest"
)

// While the synchronous standby is away, callers leave, but their commits wait on and stay invisible. Only a few do: then writes
// fail, and reads go on. A statement that has not reached its commit still ends with its caller.
func TestCommitsOutliveTheirCallers_System(t *testing.T) {
	t.Parallel()
	for name, through := range map[string]func(t *testing.T, url string) string{
		"direct": func(_ *testing.T, url string) string { return url },
		"pooler": func(t *testing.T, url string) string { return dbtest.PgBouncer(t, url, "transaction") },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			url := dbtest.Cluster(t, map[string]string{"fsync": "off"}).URL()
			admin := open(t, url)
			execute(t, admin, `create table public.numbers (n integer)`)
			pool := open(t, through(t, url)+"&pool_max_conns=4")
			follow := pgsession.FollowDurability(pool)
			require.NoError(t, follow(t.Context()))
			sessions := func(event string) int {
				n, err := strconv.Atoi(text(t, admin, `select count(*)::text from pg_stat_activity where wait_event = $1`, event))
				require.NoError(t, err)
				return n
			}
			// leave runs a statement until it ends, or until one more session waits for an event.
			leave := func(pool *pgxpool.Pool, sql, event string) error {
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				before, ended := sessions(event), make(chan error, 1)
				go func() { _, err := pool.Exec(ctx, sql); ended <- err }()
				require.Eventually(t, func() bool { return len(ended) > 0 || sessions(event) > before }, time.Minute, 5*time.Millisecond)
				cancel()
				return <-ended
			}
			const insert = `insert into public.numbers values (1)`

			execute(t, admin, `alter system set synchronous_standby_names = 'absent'`, `select pg_reload_conf()`)
			require.Eventually(t, func() bool {
				return follow(t.Context()) == nil && text(t, pool, `show client_connection_check_interval`) != "0"
			}, time.Minute, 10*time.Millisecond)
			require.Eventually(t, func() bool { return leave(pool, insert, "SyncRep") != nil }, time.Minute, time.Millisecond)
			visible := text(t, pool, `select count(*)::text from public.numbers`)
			require.ErrorIs(t, leave(pool, `select pg_sleep(3600)`, "PgSleep"), context.Canceled)
			require.Eventually(t, func() bool {
				return sessions("PgSleep") == 0 && text(t, admin, `select count(*)::text from pg_stat_activity
					where wait_event = 'SyncRep' and query_start < clock_timestamp() - interval '1 s'`) == "1"
			}, time.Minute, 10*time.Millisecond)

			var err error
			for range 8 {
				err = leave(pool, insert, "SyncRep")
			}
			require.ErrorIs(t, eventstore.FromPg(err), &domain.Error{Code: domain.DatabaseUnavailable})
			require.LessOrEqual(t, sessions("SyncRep"), 7, "one from the first second, half a pool, and the pool's earlier connections")
			require.Equal(t, visible, text(t, pool, `select count(*)::text from public.numbers`))
			_, err = pool.Exec(t.Context(), `select leat_core.durable_position(-1, true)`)
			require.ErrorContains(t, err, "read-only", "no position counts as replicated")
			require.Equal(t, "on", text(t, pool, `show transaction_read_only`))

			execute(t, admin, `alter system reset synchronous_standby_names`, `select pg_reload_conf()`)
			require.Eventually(t, func() bool {
				return follow(t.Context()) == nil && text(t, pool, `show transaction_read_only`) == "off"
			}, time.Minute, 10*time.Millisecond)
			execute(t, pool, insert)
		})
	}
}
