package dbtest

import (
	"context"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"leat/migrations/pgserver"
)

// testSettings keep test servers small. JIT is off, as in a broker's sessions: compiling the tests' own queries would
// take far longer than running them. ANALYZE takes PostgreSQL's usual sample, which for most tables of tests is all rows,
// so that plans do not depend on chance.
var testSettings = map[string]string{
	"shared_buffers":  "64MB",
	"max_connections": "200",
	"max_wal_size":    "1GB",
	"jit":             "off",

	"default_statistics_target": "100",
}

// sharedServerSettings are for the shared server, which never crashes. Autovacuum practically never comes, because its snapshots,
// locks and statistics would change a test's plans and counts at a random moment. A test runs VACUUM or ANALYZE itself.
var sharedServerSettings = map[string]string{
	"autovacuum_naptime":    "1d",
	"fsync":                 "off",
	"full_page_writes":      "off",
	"max_connections":       "300",
	"max_wal_size":          "256MB",
	"min_wal_size":          "64MB",
	"max_wal_senders":       "50",
	"max_replication_slots": "50",
}

// Cluster starts a server for the test, with a migrated database leat. The test may kill
// and restart the server. settings are settings of postgresql.conf. The server restarts
// only if the test restarts it, or calls its Run.
//
// The server runs on a copy of a cluster that is prepared once, so all such servers have the same system identifier.
func Cluster(t testing.TB, settings map[string]string) *pgserver.Server {
	t.Helper()
	requireSystemTier(t)
	prepared, err := sharedEnv.prepareClusterOnce()
	require.NoError(t, err, "prepare a cluster")
	dir := Folder(t)
	require.NoError(t, copyData(t.Context(), prepared, dir))
	server := startServer(t, dir, settings)
	if simulatesHostedService() {
		pool, err := pgxpool.New(t.Context(), server.URL())
		require.NoError(t, err)
		defer pool.Close()
		MakeHostile(t, pool)
	}
	HostileQueues(t, server.URL())
	return server
}

// requireSystemTier keeps tests that start a server out of make test.
func requireSystemTier(t testing.TB) {
	t.Helper()
	name, _, _ := strings.Cut(t.Name(), "/")
	dir, err := os.Getwd()
	require.NoError(t, err)
	if strings.HasPrefix(name, "Test") && !strings.HasSuffix(name, "_System") && filepath.Base(dir) != "system" {
		t.Fatalf("%s starts a server: name it %[1]s_System, so that make test-system runs it", name)
	}
}

// startServer runs a server on a folder until the test ends.
func startServer(t testing.TB, dir string, settings map[string]string) *pgserver.Server {
	t.Helper()
	server, err := pgserver.Start(t.Context(), serverConfig(dir, settings))
	require.NoError(t, err)
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), defaultTimeout)
		defer cancel()
		require.NoError(t, server.Stop(ctx))
	})
	return server
}

// Folder makes a folder for the data of a server. The server's user may enter it, unlike a
// folder of t.TempDir. The folder is in memory if there is room. For a benchmark it is on
// disk, because benchmarks also measure disks.
func Folder(t testing.TB) string {
	t.Helper()
	parent := ramDiskDir()
	if _, measures := t.(*testing.B); measures {
		parent = ""
	}
	dir, err := makeTempDir(parent)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, os.RemoveAll(dir)) })
	return dir
}

func makeTempDir(parent string) (string, error) { return os.MkdirTemp(parent, "leat-test-") }

func serverConfig(dir string, settings map[string]string) pgserver.Config {
	all := maps.Clone(testSettings)
	maps.Copy(all, settings)
	return pgserver.Config{DataDir: dir, Settings: all, Logger: slog.New(slog.DiscardHandler)}
}
