package server

import (
	"encoding/pem"
	"fmt"
	"log/slog"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"leat/eventstore/pgsession"
	"leat/migrations/dbtest"
)

func TestMain(m *testing.M) { os.Exit(dbtest.Main(m, Functions()...)) }

func TestSessionsPlanAlike(t *testing.T) {
	t.Parallel()
	plain, url := dbtest.NewURL(t)
	_, err := plain.Exec(t.Context(), fmt.Sprintf("alter database %[1]s set jit = on; alter database %[1]s set random_page_cost = 4", plain.Config().ConnConfig.Database))
	require.NoError(t, err)
	pool, err := pgsession.Open(t.Context(), url)
	require.NoError(t, err)
	defer pool.Close()
	var settings string
	require.NoError(t, pool.QueryRow(t.Context(), `select current_setting('jit') || ' ' || current_setting('random_page_cost')`).Scan(&settings))
	require.Equal(t, "off 1.1", settings)
}

func TestWithoutSecrets(t *testing.T) {
	t.Parallel()
	for database, want := range map[string]string{
		"postgres://me:pw@db.example/shop?password=pw&sslpassword=pw&sslmode=disable": "postgres://me@db.example:5432/shop?sslmode=disable",
		"host=db.example user=me password=pw dbname=shop port=5433":                   "postgres://me@db.example:5433/shop",
		"postgres://me:pw@a,b:5433/shop":                                              "postgres://me@a:5432,b:5433/shop",
		"postgres://me:pw@/shop?host=/run/pg&port=5433":                               "postgres://me@/shop?host=%2Frun%2Fpg&port=5433",
	} {
		require.Equal(t, want, redactDatabaseURL(database))
	}
}

func TestURLForDisplayKeepsTLSSettings(t *testing.T) {
	issuer := httptest.NewTLSServer(nil)
	issuer.Close()
	dir := t.TempDir()
	t.Chdir(dir)
	t.Setenv("HOME", dir)
	authority := string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: issuer.Certificate().Raw}))
	write := func(name, text string) {
		require.NoError(t, os.MkdirAll(filepath.Dir(name), 0o700))
		require.NoError(t, os.WriteFile(name, []byte(text), 0o600))
	}
	write("my ca.pem", authority)
	write("url", "postgres://me:pw@db/shop?sslmode=require\n")
	write(".pg_service.conf", "[shop]\nhost=db\nuser=me\npassword=pw\ndbname=shop\nsslmode=verify-ca\n")
	check := func(database, want string) {
		t.Helper()
		require.Equal(t, "postgres://me@db:5432/shop?"+strings.ReplaceAll(want, "DIR/", url.QueryEscape(dir+"/")), redactDatabaseURL(database), database)
	}
	const address = "postgres://me:pw@db/shop"
	check(address+"?sslrootcert=my%20ca.pem&sslmode=verify-full&pool_max_conns=4", "sslmode=verify-full&sslrootcert=DIR/my%20ca.pem")
	check("host=db user=me password='pw sslsni=pw' dbname=shop sslmode = verify-ca sslrootcert='my ca.pem'", "sslmode=verify-ca&sslrootcert=DIR/my%20ca.pem")
	check("jdbc:postgresql://db/shop?user=me&password=pw&ssl=true", "sslmode=require")
	check("file:url", "sslmode=require")
	check(address+"?sslmode=verify-full", "sslmode=verify-full&sslrootcert=system")
	check("service=shop", "sslmode=verify-ca")
	check(address+"?sslrootcert=system&channel_binding=require&ssl_min_protocol_version=TLSv1.3&hostaddr=127.0.0.1",
		"channel_binding=require&hostaddr=127.0.0.1&ssl_min_protocol_version=TLSv1.3&sslrootcert=system")
	check(address+"?sslmode=disable&sslcert=me.crt&sslkey=me.key&sslpassword=pw", "sslcert=DIR/me.crt&sslkey=DIR/me.key&sslmode=disable")
	check("host=db user=me dbname=shop sslmode=require sslsni=1;password=pw", "sslmode=require")

	write(".postgresql/root.crt", authority)
	t.Setenv("PGSSLMODE", "verify-full")
	check(address, "sslmode=verify-full&sslrootcert=DIR/.postgresql%2Froot.crt")
	t.Setenv("PGSSLROOTCERT", "missing.pem")
	t.Setenv("PGSSLMINPROTOCOLVERSION", "TLSv1.3")
	check(address+"?sslmode=verify-ca&sslrootcert=my%20ca.pem", "ssl_min_protocol_version=TLSv1.3&sslmode=verify-ca&sslrootcert=DIR/my%20ca.pem")
}

// lines is an io.Writer that sends each written line to the channel.
type lines chan string

func (l lines) Write(p []byte) (int, error) { l <- string(p); return len(p), nil }

// A migration that needs an exclusive lock waits for a long read, and names its session.
// Meanwhile, other sessions do not wait for the migration.
func TestMigrationWaitsForAReader(t *testing.T) {
	t.Parallel()
	pool := dbtest.New(t)
	reader, err := pool.Begin(t.Context())
	require.NoError(t, err)
	_, err = reader.Exec(t.Context(), `select count(*) from leat.events`)
	require.NoError(t, err)

	log, done := make(lines, 100), make(chan error, 1)
	go func() {
		done <- retryWhileInUse(t.Context(), pool, slog.New(slog.NewTextHandler(log, nil)), func() error {
			return pgx.BeginFunc(t.Context(), pool, func(tx pgx.Tx) error {
				_, err := tx.Exec(t.Context(), `set local lock_timeout = '1s'; lock table leat.events in access exclusive mode`)
				return err
			})
		})
	}()
	require.Contains(t, <-log, fmt.Sprintf("process %d ", reader.Conn().PgConn().PID()))
	for range 20 {
		_, err := pool.Exec(t.Context(), `select leat_core.append('channel.altered', 1, 'test')`)
		require.NoError(t, err)
	}
	require.Empty(t, done, "the reader is still there")
	require.NoError(t, reader.Rollback(t.Context()))
	require.NoError(t, <-done)
}
