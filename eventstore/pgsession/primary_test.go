//go:build unix

package pgsession_test

import (
	"context"
	"fmt"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/pgsession"
	"leat/migrations/dbtest"
)

// hostOf returns a proxy in front of a server. When it is silent, the host looks like a machine whose server hangs.
func hostOf(t *testing.T, server *pgx.ConnConfig) *dbtest.Proxy {
	t.Helper()
	network, address := pgconn.NetworkAddress(server.Host, server.Port)
	return dbtest.NewProxy(t, network, address)
}

// poolOver returns a pool whose URL has two hosts, and counts its attempts to connect to the first one.
func poolOver(t *testing.T, login *pgx.ConnConfig, first, second *dbtest.Proxy, probes time.Duration) (*pgxpool.Pool, *atomic.Int32) {
	t.Helper()
	config, err := pgsession.Parse(fmt.Sprintf("postgres://%s,%s/%s?sslmode=disable", first.Addr(), second.Addr(), login.Database))
	require.NoError(t, err)
	config.Pool.ConnConfig.User, config.Pool.ConnConfig.Password = login.User, login.Password
	config.SetTimeouts(probes, time.Hour)
	var attempts atomic.Int32
	dial := config.Pool.ConnConfig.DialFunc
	config.Pool.ConnConfig.DialFunc = func(ctx context.Context, network, address string) (net.Conn, error) {
		if address == first.Addr() {
			attempts.Add(1)
		}
		return dial(ctx, network, address)
	}
	pool, err := pgxpool.NewWithConfig(t.Context(), config.Pool)
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	t.Cleanup(first.Cut) // close the unresponsive connections, or pgx would wait for them during cleanup
	return pool, &attempts
}

func acquire(t *testing.T, pool *pgxpool.Pool) *pgx.Conn {
	t.Helper()
	conn, err := pool.Acquire(t.Context())
	require.NoError(t, err)
	t.Cleanup(conn.Release)
	return conn.Conn()
}

func TestRequestsLeaveAHungPrimary_System(t *testing.T) {
	t.Parallel()
	primary := dbtest.Cluster(t, map[string]string{"fsync": "off"})
	standby := dbtest.Standby(t, primary, map[string]string{"fsync": "off"})
	login, err := pgx.ParseConfig(primary.URL())
	require.NoError(t, err)
	other, err := pgx.ParseConfig(standby.URL())
	require.NoError(t, err)
	hung, promoted := hostOf(t, login), hostOf(t, other)
	hungFirst, attempts := poolOver(t, login, hung, promoted, probeEvery)
	hungLast, _ := poolOver(t, login, promoted, hung, probeEvery)
	neverProbes, _ := poolOver(t, login, hung, promoted, time.Hour)
	waiting := []*pgx.Conn{acquire(t, hungFirst), acquire(t, hungLast), acquire(t, neverProbes)}
	failFast := acquire(t, neverProbes)

	hung.Silence()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	failures := make(chan error, len(waiting))
	for _, conn := range waiting {
		go func() { failures <- conn.QueryRow(ctx, `select 1`).Scan(nil) }()
	}
	dbtest.Promote(t, standby)
	short, stop := context.WithTimeout(ctx, 200*time.Millisecond)
	defer stop()
	require.Error(t, failFast.Ping(short)) // this pool notices the failover only because its cancel request gets no response
	for range waiting {
		err := <-failures
		require.ErrorContains(t, err, "another server has become the primary")
		var fault *domain.Error
		require.ErrorAs(t, eventstore.FromPg(err), &fault)
		require.Equal(t, domain.DatabaseUnavailable, fault.Code)
		require.True(t, fault.Uncertain)
	}
	<-waiting[0].PgConn().CleanupDone()

	before := attempts.Load()
	for _, pool := range []*pgxpool.Pool{hungFirst, hungFirst, hungLast, neverProbes} {
		require.Equal(t, "false", text(t, acquire(t, pool), `select pg_is_in_recovery()::text`))
	}
	require.Equal(t, before, attempts.Load(), "new connections go straight to the new primary")
}

// Two hosts may be proxies of the same server. Then the failure of one is no failover.
func TestAnotherRouteToThePrimaryEndsNoConnection_Long(t *testing.T) {
	t.Parallel()
	server := dbtest.NewEmpty(t).Config().ConnConfig
	first, second := hostOf(t, server), hostOf(t, server)
	pool, attempts := poolOver(t, server, first, second, time.Hour)
	early := acquire(t, pool)
	first.PointAt("unix", t.TempDir()+"/none")
	acquire(t, pool)
	acquire(t, pool)
	require.EqualValues(t, 2, attempts.Load(), "the host that works is remembered")
	require.NoError(t, early.Ping(t.Context()))
}
