package pgsession_test

import (
	"context"
	"fmt"
	"io"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"leat/eventstore"
	"leat/eventstore/pgsession"
	"leat/eventstore/supervise"
	"leat/migrations/dbtest"
)

const probeEvery = 300 * time.Millisecond

func outlastProbes(ctx context.Context) { supervise.Sleep(ctx, 5*probeEvery) }

// watched returns a connection of a pool that probes often, and the proxy that it passes.
func watched(t *testing.T) (*pgx.Conn, *dbtest.Proxy) {
	t.Helper()
	server := dbtest.NewEmpty(t).Config().ConnConfig
	network, address := pgconn.NetworkAddress(server.Host, server.Port)
	proxy := dbtest.NewProxy(t, network, address)
	config, err := pgsession.Parse(fmt.Sprintf("postgres://%s/%s?sslmode=disable", proxy.Addr(), server.Database))
	require.NoError(t, err)
	config.Pool.ConnConfig.User, config.Pool.ConnConfig.Password = server.User, server.Password
	config.SetProbeEvery(probeEvery)
	pool, err := pgxpool.NewWithConfig(t.Context(), config.Pool)
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	conn, err := pool.Acquire(t.Context())
	require.NoError(t, err)
	t.Cleanup(conn.Release)
	t.Cleanup(proxy.Cut) // pgx would wait for the end of a silent connection
	return conn.Conn(), proxy
}

func TestSilentConnectionsFail(t *testing.T) {
	t.Parallel()
	const sql = `select $1::text`
	requests := map[string]func(ctx context.Context, conn *pgx.Conn, lose func()) error{
		"simple": func(ctx context.Context, conn *pgx.Conn, lose func()) error {
			lose()
			_, err := conn.Exec(ctx, `commit`)
			return err
		},
		"prepared": func(ctx context.Context, conn *pgx.Conn, lose func()) error {
			lose()
			return conn.QueryRow(ctx, sql, "x").Scan(nil)
		},
		"batch": func(ctx context.Context, conn *pgx.Conn, lose func()) error {
			lose()
			var batch pgx.Batch
			batch.Queue(sql, "x")
			return conn.SendBatch(ctx, &batch).Close()
		},
		"copy": func(ctx context.Context, conn *pgx.Conn, lose func()) error {
			_, err := conn.PgConn().CopyFrom(ctx, emptySource(func() { outlastProbes(ctx); lose() }), copySQL)
			return err
		},
		"half a response": func(ctx context.Context, conn *pgx.Conn, lose func()) error {
			rows, err := conn.Query(ctx, `select repeat('x', 100000) from generate_series(1, 10000)`)
			if err != nil {
				return err
			}
			rows.Next()
			lose()
			rows.Close()
			return rows.Err()
		},
	}
	for loss, lose := range map[string]func(*dbtest.Proxy){
		"session gone": (*dbtest.Proxy).CutServer,
		"session idle": func(p *dbtest.Proxy) { p.Silence(); p.Speak() },
	} {
		for name, request := range requests {
			t.Run(loss+"/"+name, func(t *testing.T) {
				t.Parallel()
				conn, proxy := watched(t)
				require.Equal(t, "x", text(t, conn, sql, "x"))
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()
				err := request(ctx, conn, func() { lose(proxy) })
				require.NoError(t, ctx.Err())
				if name == "simple" { // pgx drops the cause of its failure
					require.ErrorIs(t, err, pgconn.ErrConnClosed)
				} else {
					require.ErrorContains(t, err, "went silent")
				}
				var fault *eventstore.Error
				require.ErrorAs(t, eventstore.FromPg(err), &fault)
				require.Equal(t, eventstore.DatabaseUnavailable, fault.Code)
				require.True(t, fault.Uncertain)
			})
		}
	}
}

const copySQL = `create temporary table numbers (n integer); copy numbers from stdin`

// emptySource calls itself before it reports its end.
type emptySource func()

func (s emptySource) Read([]byte) (int, error) {
	s()
	return 0, io.EOF
}

func TestQuietConnectionsStay(t *testing.T) {
	t.Parallel()
	for name, wait := range map[string]func(*testing.T, *pgx.Conn){
		"long statement": func(t *testing.T, conn *pgx.Conn) {
			_, err := conn.Exec(t.Context(), `select pg_sleep_for($1)`, 5*probeEvery)
			require.NoError(t, err)
		},
		"listener": func(t *testing.T, conn *pgx.Conn) {
			text(t, conn, `select repeat('Z', 100000)`)
			ctx, cancel := context.WithTimeout(t.Context(), 5*probeEvery)
			defer cancel()
			_, err := conn.WaitForNotification(ctx)
			require.ErrorIs(t, err, context.DeadlineExceeded)
		},
		"slow reader": func(t *testing.T, conn *pgx.Conn) {
			rows, err := conn.Query(t.Context(), `select repeat('x', 100000) from generate_series(1, 300)`)
			require.NoError(t, err)
			outlastProbes(t.Context())
			rows.Close()
			require.NoError(t, rows.Err())
		},
		"slow copy": func(t *testing.T, conn *pgx.Conn) {
			_, err := conn.PgConn().CopyFrom(t.Context(), emptySource(func() { outlastProbes(t.Context()) }), copySQL)
			require.NoError(t, err)
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			conn, _ := watched(t)
			wait(t, conn)
			require.NoError(t, conn.Ping(t.Context()))
		})
	}
}
