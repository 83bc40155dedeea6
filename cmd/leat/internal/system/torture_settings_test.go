//go:build unix

package system

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"leat/migrations/dbtest"
	"leat/migrations/pgserver"
)

// randomServer starts PostgreSQL with random settings derived from the seed.
func randomServer(t *testing.T, seed uint64) *pgserver.Server {
	t.Helper()
	r := rand.New(rand.NewPCG(seed, 0))
	oneOf := func(values ...string) string { return values[r.IntN(len(values))] }
	settings := map[string]string{
		"fsync":            "off", // safe: the OS cache survives killed processes
		"wal_level":        oneOf("logical", "logical", "replica"),
		"wal_writer_delay": oneOf("10ms", "200ms", "2s"), // how long a crash can undo an asynchronous commit
	}
	server := dbtest.Cluster(t, settings)

	defaults := maps.Clone(dbtest.HostileSettings)
	defaults["default_transaction_isolation"] = oneOf("repeatable read", "serializable")
	statements := []string{"create publication neighbour for all tables"}
	for _, name := range slices.Sorted(maps.Keys(defaults)) {
		statements = append(statements, fmt.Sprintf("alter database leat set %s = '%s'", name, defaults[name]))
	}
	script := strings.Join(slices.DeleteFunc(statements, func(string) bool { return r.IntN(2) == 0 }), "; ")
	t.Logf("server settings: %v; %s", settings, strings.ReplaceAll(script, "alter database leat set ", ""))

	conn, err := pgx.Connect(t.Context(), server.URL())
	require.NoError(t, err)
	_, err = conn.Exec(t.Context(), script)
	require.NoError(t, err)
	require.NoError(t, conn.Close(t.Context()))
	return server
}
