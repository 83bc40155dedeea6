package dbtest

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"net/url"
	"os"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/dlclark/regexp2/v2"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"leat/migrations/pgserver"
	_ "leat/migrations/testenv" // keeps the developer's own settings out of the tests
)

// URLEnv names the environment variable with the URL of a server for the tests.
const URLEnv = "LEAT_TEST_DATABASE_URL"

// defaultTimeout is the default deadline for work that has none of its own.
const defaultTimeout = 2 * time.Minute

// sharedEnv belongs to all tests of this binary.
var sharedEnv environment

type environment struct {
	sqlFunctionFiles   []fs.FS
	prepareClusterOnce func() (dir string, err error) // prepares the data that Cluster copies; nil until Main runs
	tempDirs           sync.Map                       // the folders to remove at the end

	startOnce sync.Once
	startErr  error
	server    *pgserver.Server // nil when URLEnv is set
	dir       string
	adminPool *pgxpool.Pool // pool for creating and dropping databases; not connected to a template
	templates templates
	lender    lender
}

// Main runs the tests of a binary and returns its exit code. functions are the folders for
// migrations.Run. Call it once, from TestMain.
func Main(m *testing.M, functions ...fs.FS) int {
	return MainIgnoring(m, nil, functions...)
}

// MainIgnoring runs the tests like Main, but exempts the given goroutines from the leak check, for libraries that leave
// some running.
func MainIgnoring(m *testing.M, goroutines []goleak.Option, functions ...fs.FS) int {
	sharedEnv.sqlFunctionFiles = functions
	sharedEnv.prepareClusterOnce = sync.OnceValues(func() (string, error) { return sharedEnv.prepared("cluster", sharedEnv.migrate) })
	// Tests are short by default. make test-full runs them with -short=false.
	if err := flag.Set("test.short", "true"); err != nil {
		panic(err)
	}
	if isTestOfLeat() {
		SkipSlowTiers()
	}
	seed := fixRapidSeed()
	code := m.Run()
	if code != 0 && seed != "" {
		fmt.Fprintf(os.Stderr, "dbtest: to repeat a failed property test from its first case, pass -rapid.seed=%s\n", seed)
	}
	err := sharedEnv.close()
	if err == nil && code == 0 {
		regexp2.StopTimeoutClock() // it runs on for over a second after the last match of a RabbitMQ pattern
		err = goleak.Find(goroutines...)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "dbtest:", err)
		return 1
	}
	return code
}

// fixRapidSeed chooses the seed of the first case of each property test, unless a flag has. It returns "" if the tests do
// not use rapid. The seed that rapid prints is that of the failed case, which does not fail alone if it needs what earlier
// cases have left in the database.
func fixRapidSeed() string {
	flag.Parse()
	seed := flag.Lookup("rapid.seed")
	if seed == nil {
		return ""
	}
	if seed.Value.String() == "0" {
		_ = seed.Value.Set(strconv.FormatInt(time.Now().UnixNano(), 10)) // cannot fail for a positive number
	}
	return seed.Value.String()
}

// Rounds returns how often a test repeats its work: short in CI, and full with
// -short=false.
func Rounds(short, full int) int {
	if testing.Short() {
		return short
	}
	return full
}

// New makes a migrated database for the test. The database is dropped at the end of the
// test, even if sessions still use it.
func New(t testing.TB) *pgxpool.Pool {
	t.Helper()
	require.NoError(t, sharedEnv.ensureStarted(), "start the test server")
	return sharedEnv.cloneDatabase(t, cmp.Or(sharedEnv.templates.prefilled, sharedEnv.templates.migrated))
}

// NewYoung creates a migrated test database whose log is empty, even under make test-hostile, where New prefills it. It
// is for tests that lay out or restore the log themselves.
func NewYoung(t testing.TB) *pgxpool.Pool {
	t.Helper()
	require.NoError(t, sharedEnv.ensureStarted(), "start the test server")
	return sharedEnv.cloneDatabase(t, sharedEnv.templates.migrated)
}

// NewEmpty makes a database without migrations for the test.
func NewEmpty(t testing.TB) *pgxpool.Pool {
	t.Helper()
	require.NoError(t, sharedEnv.ensureStarted(), "start the test server")
	return sharedEnv.cloneDatabase(t, "template0")
}

// NewCopy makes a copy of a test database, which must not be in use. It closes the pool's idle connections.
func NewCopy(t testing.TB, original *pgxpool.Pool) *pgxpool.Pool {
	t.Helper()
	original.Reset()
	return sharedEnv.cloneDatabase(t, original.Config().ConnConfig.Database)
}

// NewURL creates a test database like New, and also returns its URL, for tests that open their own connections.
func NewURL(t testing.TB) (*pgxpool.Pool, string) {
	t.Helper()
	pool := New(t)
	return pool, URL(pool)
}

// URL returns the libpq URL of a database that New made.
func URL(pool *pgxpool.Pool) string { return pool.Config().ConnString() }

// SmallPool adds a small pool size to the database URL of a test broker. Otherwise the broker's tasks, which all start
// at once, would each open a session, and preparing a session takes longer than many tests.
func SmallPool(address string) string { return withParameters(address, "pool_max_conns=8") }

func withParameters(address, parameters string) string {
	if strings.Contains(address, "?") {
		return address + "&" + parameters
	}
	return address + "?" + parameters
}

// ensureStarted starts the server and makes the template, at its first call.
func (e *environment) ensureStarted() error {
	if e.prepareClusterOnce == nil {
		return errors.New("the package needs a TestMain that calls dbtest.Main")
	}
	e.startOnce.Do(func() {
		ctx, cancel := context.WithTimeout(context.Background(), defaultTimeout)
		defer cancel()
		e.startErr = e.start(ctx)
	})
	return e.startErr
}

func (e *environment) start(ctx context.Context) (err error) {
	if address := os.Getenv(URLEnv); address != "" {
		if e.adminPool, err = pgxpool.New(ctx, address); err != nil {
			return err
		}
		e.templates = nameTemplates(newDatabaseName())
		return e.createTemplates(ctx, e.adminPool)
	}
	e.templates = nameTemplates("leat_template")
	prepared, err := e.prepared("shared", e.createTemplates)
	if err != nil {
		return err
	}
	if e.dir, err = e.tempDir(); err != nil {
		return err
	}
	if err := copyData(ctx, prepared, e.dir); err != nil {
		return err
	}
	if e.server, err = pgserver.Start(ctx, serverConfig(e.dir, sharedServerSettings)); err != nil {
		return err
	}
	e.adminPool, err = pgxpool.New(ctx, e.server.URL())
	return err
}

// tempDir makes a folder that lasts until the last test has ended.
func (e *environment) tempDir() (string, error) {
	dir, err := makeTempDir(ramDiskDir())
	e.tempDirs.Store(dir, true)
	return dir, err
}

// close stops the server. A server from URLEnv keeps running, and only loses the templates.
func (e *environment) close() error {
	ctx, cancel := context.WithTimeout(context.Background(), defaultTimeout)
	defer cancel()
	var errs []error
	for _, d := range e.lender.free {
		d.close(ctx)
	}
	if e.adminPool != nil {
		if e.server == nil {
			errs = append(errs, e.dropDatabase(ctx, e.templates.migrated), e.dropDatabase(ctx, cmp.Or(e.templates.prefilled, e.templates.migrated)))
		}
		e.adminPool.Close()
	}
	if e.server != nil {
		errs = append(errs, e.server.Stop(ctx))
	}
	for dir := range e.tempDirs.Range {
		errs = append(errs, os.RemoveAll(dir.(string)))
	}
	return errors.Join(errs...)
}

func (e *environment) cloneDatabase(t testing.TB, template string) *pgxpool.Pool {
	t.Helper()
	name := newDatabaseName()
	require.NoError(t, createDatabase(t.Context(), e.adminPool, name, template))
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), defaultTimeout)
		defer cancel()
		require.NoError(t, e.dropDatabase(ctx, name))
	})
	pool, err := connect(t.Context(), e.adminPool, name)
	require.NoError(t, err)
	t.Cleanup(func() { closePool(t, pool) })
	if simulatesHostedService() {
		require.NoError(t, asSuperuser(t.Context(), e.adminPool, name, func(admin *pgxpool.Pool) error {
			MakeHostile(t, admin)
			return nil
		}))
		pool.Reset()
	}
	HostileQueues(t, URL(pool))
	return pool
}

// createDatabase makes a database. Copying the files takes less CPU than the default strategy, keeps the catalog cache files, and
// adds nothing to the write-ahead log that other tests decode.
func createDatabase(ctx context.Context, admin *pgxpool.Pool, name, template string) error {
	sql := fmt.Sprintf("create database %s template %s strategy file_copy encoding 'UTF8' locale 'C'", name, template)
	if simulatesHostedService() {
		sql += " owner " + hostedOwnerRole
	}
	if _, err := admin.Exec(ctx, sql); err != nil || !simulatesHostedService() || template != "template0" {
		return err
	}
	return asSuperuser(ctx, admin, name, func(admin *pgxpool.Pool) error { return RefuseFunctions(ctx, admin) })
}

// dropDatabase drops a database. A database with logical slots cannot be dropped while sessions
// read from them, so these sessions are ended first.
func (e *environment) dropDatabase(ctx context.Context, name string) error {
	for {
		_, err := e.adminPool.Exec(ctx, fmt.Sprintf("drop database if exists %s with (force)", name))
		var pg *pgconn.PgError
		if !errors.As(err, &pg) || pg.Code != "55006" || ctx.Err() != nil {
			return err
		}
		if _, err := e.adminPool.Exec(ctx, "select pg_terminate_backend(active_pid) from pg_replication_slots where database = $1", name); err != nil {
			return err
		}
	}
}

// connect makes a pool for another database of the admin pool's server.
func connect(ctx context.Context, admin *pgxpool.Pool, database string) (*pgxpool.Pool, error) {
	address, err := url.Parse(admin.Config().ConnString())
	if err != nil {
		return nil, err
	}
	address.Path = "/" + database
	if simulatesHostedService() {
		query := address.Query()
		query.Del("user")
		query.Del("password")
		address.User = url.UserPassword(hostedOwnerRole, hostedOwnerRole)
		address.RawQuery = query.Encode()
	}
	return openPool(ctx, address.String())
}

func openPool(ctx context.Context, address string) (*pgxpool.Pool, error) {
	config, err := PoolConfig(address)
	if err != nil {
		return nil, err
	}
	config.MaxConns = 10
	// Long timeouts, so that a busy machine is not mistaken for a dead server.
	config.ConnConfig.ConnectTimeout = defaultTimeout
	config.PingTimeout = defaultTimeout
	return pgxpool.NewWithConfig(ctx, config)
}

// closePool closes a pool. The pool waits for connections in use. So if the test has not
// released one, closePool fails the test instead of waiting for ever.
func closePool(t testing.TB, pool *pgxpool.Pool) {
	t.Helper()
	closed := make(chan struct{})
	go func() {
		pool.Close()
		close(closed)
	}()
	select {
	case <-closed:
	case <-time.After(10 * time.Second):
		t.Errorf("the test still holds %d connections of its pool", pool.Stat().AcquiredConns())
	}
}

// newDatabaseName makes a database name that needs no quotes.
func newDatabaseName() string { return "leat_test_" + strings.ToLower(rand.Text()[:12]) }
