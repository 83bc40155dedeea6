package pgsession_test

import (
	"context"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"leat/eventstore"
	"leat/eventstore/pgsession"
	"leat/migrations/dbtest"
)

func TestMain(m *testing.M) { os.Exit(dbtest.Main(m, eventstore.SQL)) }

func open(t testing.TB, url string) *pgxpool.Pool {
	t.Helper()
	pool, err := pgsession.Open(t.Context(), url)
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	return pool
}

type querier interface {
	QueryRow(ctx context.Context, sql string, args ...any) pgx.Row
}

func text(t testing.TB, db querier, sql string, args ...any) (value string) {
	t.Helper()
	require.NoError(t, db.QueryRow(t.Context(), sql, args...).Scan(&value))
	return value
}

func execute(t *testing.T, pool *pgxpool.Pool, statements ...string) {
	t.Helper()
	for _, sql := range statements {
		_, err := pool.Exec(t.Context(), sql)
		require.NoError(t, err, sql)
	}
}

const (
	sample = `select concat_ws('|', current_setting('transaction_isolation'), current_setting('synchronous_commit'),
		current_setting('statement_timeout'), current_setting('lock_timeout'), current_setting('idle_in_transaction_session_timeout'),
		'2020-01-02 03:04Z'::timestamptz, '90 s'::interval, 'a'::bytea, 1 / 3::float8, length('ä\n'), ('{NULL}'::text[])[1], 1 = null, quote_ident('a'))`
	pinned = `read committed|on|0|0|15s|2020-01-02 03:04:00+00|00:01:30|\x61|0.3333333333333333|3|a`
)

func hostile(t *testing.T) string {
	t.Helper()
	pool := dbtest.NewEmpty(t)
	dbtest.MakeHostile(t, pool)
	return dbtest.URL(pool)
}

// requirePinned checks that Leat's session settings apply however pgx begins a transaction, also after errors.
func requirePinned(t *testing.T, pool *pgxpool.Pool) {
	t.Helper()
	for _, mode := range []pgx.QueryExecMode{pgx.QueryExecModeCacheDescribe, pgx.QueryExecModeSimpleProtocol} {
		require.ErrorContains(t, pool.QueryRow(t.Context(), "nonsense", mode).Scan(), "42601")
		require.ErrorContains(t, pool.QueryRow(t.Context(), "select 1 / 0", mode).Scan(), "22012")
		require.Equal(t, pinned, text(t, pool, sample, mode))
	}
	var got string
	batch := &pgx.Batch{}
	batch.Queue("select $1::text", strings.Repeat("x", 1<<20))
	batch.Queue(sample).QueryRow(func(row pgx.Row) error { return row.Scan(&got) })
	require.NoError(t, pool.SendBatch(t.Context(), batch).Close())
	require.Equal(t, pinned, got)
	for level, want := range map[pgx.TxIsoLevel]string{"": pinned, pgx.RepeatableRead: strings.Replace(pinned, "read committed", "repeatable read", 1)} {
		require.NoError(t, pgx.BeginTxFunc(t.Context(), pool, pgx.TxOptions{IsoLevel: level}, func(tx pgx.Tx) error {
			require.Equal(t, want, text(t, tx, sample))
			return nil
		}))
	}
	execute(t, pool, "create table copied (n integer)", "vacuum copied")
	n, err := pool.CopyFrom(t.Context(), pgx.Identifier{"copied"}, []string{"n"}, pgx.CopyFromRows([][]any{{1}, {2}}))
	require.NoError(t, err)
	require.EqualValues(t, 2, n)
}

func TestSettingsArePinned(t *testing.T) {
	t.Parallel()
	url := hostile(t) + "&pool_max_conns=3&statement_cache_capacity=9&DateStyle=SQL&statement_timeout=900&random_page_cost=2"
	pool := open(t, url)
	requirePinned(t, pool)
	require.Equal(t, "2", text(t, pool, "show random_page_cost"))

	config, err := pgsession.Parse(url)
	require.NoError(t, err)
	conn, err := config.Connect(t.Context(), "single")
	require.NoError(t, err)
	defer conn.Close(t.Context())
	require.Equal(t, pinned, text(t, conn, sample))
}

func TestTriggersFireWhereReplicaIsTheDefault(t *testing.T) {
	t.Parallel()
	plain, url := dbtest.NewURL(t)
	_, err := plain.Exec(t.Context(), "alter database "+plain.Config().ConnConfig.Database+" set session_replication_role = replica")
	require.NoError(t, err)
	require.Equal(t, "origin", text(t, open(t, url), "show session_replication_role"))
}

type countingConn struct {
	net.Conn
	writes *atomic.Int64
}

func (c countingConn) Write(data []byte) (int, error) {
	c.writes.Add(1)
	return c.Conn.Write(data)
}

func TestThroughPgBouncer_System(t *testing.T) {
	t.Parallel()
	for _, mode := range []string{"transaction", "session"} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			url := dbtest.PgBouncer(t, hostile(t), mode)
			requirePinned(t, open(t, url))

			config, err := pgsession.Parse(url)
			require.NoError(t, err)
			var writes atomic.Int64
			config.Pool.ConnConfig.DialFunc = func(_ context.Context, network, address string) (net.Conn, error) {
				conn, err := net.Dial(network, address)
				return countingConn{conn, &writes}, err
			}
			conn, err := config.Connect(t.Context(), "single")
			require.NoError(t, err)
			defer conn.Close(t.Context())
			keeps, err := config.KeepsSession(t.Context(), conn)
			require.NoError(t, err)
			require.Equal(t, mode == "session", keeps)
			text(t, conn, sample) // warm-up, so that pgx caches the statement description
			writes.Store(0)
			require.Equal(t, pinned, text(t, conn, sample))
			require.EqualValues(t, 1, writes.Load(), "round trips")

			neighbour, err := pgx.Connect(t.Context(), url+"&default_query_exec_mode=exec")
			require.NoError(t, err)
			defer neighbour.Close(t.Context())
			require.Equal(t, "repeatable read", text(t, neighbour, "show transaction_isolation"))
			for _, name := range []string{"synchronous_commit", "statement_timeout", "bytea_output"} {
				require.Equal(t, dbtest.HostileSettings[name], text(t, neighbour, "show "+name))
			}
		})
	}
}

func TestSynchronousCommitIsNeverLowered_System(t *testing.T) {
	t.Parallel()
	url := dbtest.Cluster(t, nil).URL()
	for configured, want := range map[string]string{"off": "on", "local": "local", "remote_write": "remote_write", "remote_apply": "remote_apply"} {
		require.Equal(t, want, text(t, open(t, url+"&synchronous_commit="+configured), "show synchronous_commit"))
	}
	pool := open(t, url+"&dbname=postgres")
	follow := pgsession.FollowDurability(pool)
	for _, step := range [][2]string{{"remote_apply", "remote_apply"}, {"off", "on"}} {
		execute(t, pool, "alter system set synchronous_commit = "+step[0], "select pg_reload_conf()")
		require.Eventually(t, func() bool {
			return follow(t.Context()) == nil && text(t, pool, "show synchronous_commit") == step[1]
		}, time.Minute, 20*time.Millisecond)
	}
}

func TestPoolFitsConnectionLimits_System(t *testing.T) {
	t.Parallel()
	url := dbtest.Cluster(t, map[string]string{"max_connections": "30", "fsync": "off"}).URL()
	execute(t, open(t, url), "create role a login connection limit 6", "create role b login connection limit 10", "create role c login",
		"create database small connection limit 12")
	for parameters, want := range map[string]int32{
		"&user=a": 2, "&user=b&pool_max_conns=50": 8, "&user=c&dbname=small": 5, "&pool_max_conns=3": 3, "&pool_max_conns=1": 2,
	} {
		require.Equal(t, want, open(t, url+parameters).Config().MaxConns, parameters)
	}
	require.LessOrEqual(t, open(t, url).Config().MaxConns, int32(12), "max_connections")
}

func TestConnectionsExpireOneByOne(t *testing.T) {
	t.Parallel()
	for query, want := range map[string]time.Duration{
		"": 5 * time.Minute, "?pool_max_conn_lifetime=10m": 10 * time.Minute, "?pool_max_conn_lifetime_jitter=1m": time.Minute,
	} {
		config, err := pgsession.Parse("postgres://host/db" + query)
		require.NoError(t, err)
		require.Equal(t, want, config.Pool.MaxConnLifetimeJitter, query)
	}
}

func TestSpellingsOfURLs(t *testing.T) {
	t.Parallel()
	utf16File := filepath.Join(t.TempDir(), "url")
	text := "\xff\xfe" + strings.Join(strings.Split("postgres://me:p%40w@db/shop\r\n", ""), "\x00") + "\x00"
	require.NoError(t, os.WriteFile(utf16File, []byte(text), 0o600))
	for _, url := range []string{
		"postgresql+psycopg://me:p%40w@db/shop", "jdbc:postgresql://db/shop?user=me&password=p%40w", " POSTGRES://me:p%40w@db/shop\n",
		"host = db user=me password='p@w' dbname=shop", "file:" + utf16File,
	} {
		config, err := pgsession.Parse(url)
		require.NoError(t, err, url)
		c := config.Pool.ConnConfig
		require.Equal(t, []string{"me", "p@w", "db", "shop"}, []string{c.User, c.Password, c.Host, c.Database})
	}
}

func TestMalformedURLsKeepTheirPassword(t *testing.T) {
	t.Parallel()
	for _, url := range []string{
		"mysql://me:s3cr3t@db/shop?a=b", `"postgres://me:s3cr3t@db/shop?a=b"`, "me:s3cr3t@db/shop?a=b", "postgres:/me:s3cr3t@db/shop?a=b",
		"URL=postgres://me:s3cr3t@db/shop", "dbname=postgres://me:s3cr3t@db/shop", "host=db;password=s3cr3t", "user=me,password=s3cr3t",
		"port=1;password=s3cr3t", "host=db sslmode=disable;password=s3cr3t", "host=db password=a s3cr3t", "postgres://me:a@s3cr3t@db/shop", "postgres://me:s3cr3t/shop",
		"postgres://me:1/s3cr3t@db/shop", "postgres://me:s3cr3t%zz@db/shop", "postgres://db/shop&password=s3cr3t", "postgres://db/shop?password=a&s3cr3t",
		"postgres://db/shop?user=me?password=s3cr3t",
	} {
		_, err := pgsession.Parse(url)
		require.Error(t, err, url)
		require.NotContains(t, err.Error(), "s3cr3t")
	}
}

// BenchmarkPinning compares a trivial statement on a plain pool and on one that enforces Leat's session settings.
func BenchmarkPinning(b *testing.B) {
	direct := dbtest.URL(dbtest.NewEmpty(b))
	pooled := dbtest.PgBouncer(b, direct, "transaction") + "&default_query_exec_mode=cache_describe"
	for route, url := range map[string]string{"direct": direct, "pgbouncer": pooled} {
		plain, err := pgxpool.New(b.Context(), url)
		require.NoError(b, err)
		b.Cleanup(plain.Close)
		for name, pool := range map[string]*pgxpool.Pool{"plain": plain, "pinned": open(b, url)} {
			b.Run(route+"/"+name, func(b *testing.B) {
				for b.Loop() {
					text(b, pool, "select $1::text", "x")
				}
			})
		}
	}
}
