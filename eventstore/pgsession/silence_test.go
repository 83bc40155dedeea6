package pgsession_test

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/pgsession"
	"leat/eventstore/supervise"
	"leat/migrations/dbtest"
)

const probeEvery = 300 * time.Millisecond

func outlastProbes(ctx context.Context) { supervise.Sleep(ctx, 5*probeEvery) }

// watched returns a connection that probes frequently for lost responses, and the test proxy that it goes through.
func watched(t *testing.T) (*pgx.Conn, *dbtest.Proxy) {
	t.Helper()
	return watchedAt(t, dbtest.NewEmpty(t).Config().ConnConfig, "", time.Hour)
}

func watchedAt(t *testing.T, server *pgx.ConnConfig, parameters string, blindFor time.Duration) (*pgx.Conn, *dbtest.Proxy) {
	t.Helper()
	network, address := pgconn.NetworkAddress(server.Host, server.Port)
	proxy := dbtest.NewProxy(t, network, address)
	config, err := pgsession.Parse(fmt.Sprintf("postgres://%s/%s?sslmode=disable%s", proxy.Addr(), server.Database, parameters))
	require.NoError(t, err)
	config.Pool.ConnConfig.User, config.Pool.ConnConfig.Password = server.User, server.Password
	config.SetTimeouts(probeEvery, blindFor)
	_, err = config.Fit(t.Context()) // Fit detects a pooler
	require.NoError(t, err)
	pool, err := pgxpool.NewWithConfig(t.Context(), config.Pool)
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	conn, err := pool.Acquire(t.Context())
	require.NoError(t, err)
	t.Cleanup(conn.Release)
	t.Cleanup(proxy.Cut) // close the unresponsive connections, or pgx would wait for them during cleanup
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
				require.ErrorContains(t, err, "went silent")
				var fault *domain.Error
				require.ErrorAs(t, eventstore.FromPg(err), &fault)
				require.Equal(t, domain.DatabaseUnavailable, fault.Code)
				require.True(t, fault.Uncertain)
			})
		}
	}
}

func TestSilenceInOtherSetups_System(t *testing.T) {
	t.Parallel()
	primary := dbtest.Cluster(t, nil)
	admin, err := pgx.Connect(t.Context(), primary.URL())
	require.NoError(t, err)
	t.Cleanup(func() { _ = admin.Close(context.Background()) })
	_, err = admin.Exec(t.Context(), `create role shop; create role acting login password 'secret' in role shop; alter role acting set role shop;
		create role limited login password 'secret'; revoke select on pg_stat_activity from public`)
	require.NoError(t, err)
	at := func(t *testing.T, url, user string) *pgx.ConnConfig {
		config, err := pgx.ParseConfig(url)
		require.NoError(t, err)
		if user != "" {
			config.User, config.Password = user, "secret"
		}
		return config
	}
	// check runs a long statement, which has to succeed, and then loses a request.
	check := func(t *testing.T, conn *pgx.Conn, proxy *dbtest.Proxy, cause string) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		_, err := conn.Exec(ctx, `select pg_sleep_for($1)`, 4*probeEvery)
		require.NoError(t, err)
		proxy.Silence()
		proxy.Speak()
		var batch pgx.Batch
		batch.Queue(`select 1`)
		require.ErrorContains(t, conn.SendBatch(ctx, &batch).Close(), cause)
	}
	const confirmed = "although the server responds"
	t.Run("another role, without pg_stat_activity, in the mode exec", func(t *testing.T) {
		conn, proxy := watchedAt(t, at(t, primary.URL(), "acting"), "&default_query_exec_mode=exec", time.Hour)
		require.Equal(t, "shop", text(t, conn, `select current_user::text`))
		check(t, conn, proxy, confirmed)
	})
	t.Run("no free connection", func(t *testing.T) {
		conn, proxy := watchedAt(t, at(t, primary.URL(), "limited"), "", 30*probeEvery) // the timeout must outlast the long statement
		_, err := admin.Exec(t.Context(), `alter role limited connection limit 0`)
		require.NoError(t, err)
		check(t, conn, proxy, "no other connection could find out")
	})
	t.Run("pooler", func(t *testing.T) {
		_, url := dbtest.NewURL(t)
		conn, proxy := watchedAt(t, at(t, dbtest.PgBouncer(t, url, "transaction"), ""), "", time.Hour)
		check(t, conn, proxy, confirmed)
	})
	t.Run("standby", func(t *testing.T) {
		conn, proxy := watchedAt(t, at(t, dbtest.Standby(t, primary, nil).URL(), ""), "", time.Hour)
		check(t, conn, proxy, confirmed)
	})
}

// trickling delivers what is written after a delay, as a proxy with a large buffer and a slow line does.
type trickling struct {
	net.Conn
	delay time.Duration
}

func (c trickling) Write(data []byte) (int, error) {
	if len(data) < 1<<20 {
		return c.Conn.Write(data)
	}
	rest := bytes.Clone(data[100:])
	if _, err := c.Conn.Write(data[:100]); err != nil {
		return 0, err
	}
	time.AfterFunc(c.delay, func() { _, _ = c.Conn.Write(rest) }) // ignore the error: a failed write makes the test's query fail
	return len(data), nil
}

func TestSlowUploadStays_Long(t *testing.T) {
	t.Parallel()
	_, url := dbtest.NewURL(t)
	config, err := pgsession.Parse(url)
	require.NoError(t, err)
	config.SetTimeouts(probeEvery, time.Hour)
	dial := config.Pool.ConnConfig.DialFunc
	config.Pool.ConnConfig.DialFunc = func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := dial(ctx, network, address)
		return trickling{conn, 5 * probeEvery}, err
	}
	conn, err := config.Connect(t.Context(), "upload")
	require.NoError(t, err)
	defer conn.Close(t.Context())
	require.Equal(t, "1048576", text(t, conn, `select length($1::bytea)::text`, make([]byte, 1<<20)))
}

const copySQL = `create temporary table numbers (n integer); copy numbers from stdin`

// emptySource is an io.Reader that calls the function and then returns io.EOF.
type emptySource func()

func (s emptySource) Read([]byte) (int, error) {
	s()
	return 0, io.EOF
}

func TestQuietConnectionsStay_Long(t *testing.T) {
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
