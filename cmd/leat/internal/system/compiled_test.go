package system

import (
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"leat/cmd/leat/internal/clitest"
	"leat/migrations/dbtest"
)

// With default settings, PostgreSQL compiles statements whose plans look expensive (JIT).
// This takes longer than any of Leat's statements runs. The sessions of this test allow it,
// as sessions of applications do, so the functions themselves have to switch it off.
func TestNothingIsCompiled(t *testing.T) {
	t.Parallel()
	able := clitest.InDatabase(t, dbtest.URL(dbtest.New(t)), `set jit = on;
		select pg_jit_available() and exists (select from pg_available_extensions where name = 'pg_stat_statements')`)
	if able != "t" {
		dbtest.MissingModule(t, "this PostgreSQL cannot compile, or has no pg_stat_statements")
	}
	url := dbtest.Cluster(t, map[string]string{
		"fsync":                    "off",
		"jit":                      "on",
		"shared_preload_libraries": "pg_stat_statements",
		"pg_stat_statements.track": "all",
	}).URL()
	pool, err := pgxpool.New(t.Context(), url)
	require.NoError(t, err)
	defer pool.Close()
	_, err = pool.Exec(t.Context(), "create extension pg_stat_statements")
	require.NoError(t, err)

	broker := serveProcess(t, "--database-url", url+"&jit=on")
	broker.Leat("channel", "declare", "orders", "--mode", "fifo")
	broker.Leat("channel", "declare", "history", "--kind", "stream")
	broker.Leat("link", "declare", "orders", "history")
	broker.Leat("publish", "orders", `{"order": 1}`, "--key", "a")
	broker.Leat("ack", "orders", broker.Take("orders").Receipt)
	broker.Leat("publish", "orders", `{"order": 2}`, "--key", "a")
	broker.Leat("nack", "orders", broker.Take("orders").Receipt, "--action", "deadLetter")
	broker.Leat("circuit", "close", "orders", "a", "--recover")
	broker.Leat("status")
	broker.Leat("point", "create", "history", "audit", "--from", "earliest")
	broker.Leat("point", "commit", "history", "audit", "0")
	for _, sql := range []string{
		`select leat.publish('orders', '{}')`,
		`select leat.ack('orders', array(select receipt from leat.poll('orders')))`,
	} {
		_, err = pool.Exec(t.Context(), sql)
		require.NoError(t, err)
	}

	// Select all JIT-compiled statements. Also select the inserts into the log, which earlier versions JIT-compiled, to
	// prove that the test has run them.
	rows, err := pool.Query(t.Context(), `select query, jit_functions from pg_stat_statements where jit_functions > 0 or query like '%insert into leat.events%'`)
	require.NoError(t, err)
	compiled := map[string]int64{}
	var query string
	var functions int64
	_, err = pgx.ForEachRow(rows, []any{&query, &functions}, func() error {
		compiled[query] = functions
		return nil
	})
	require.NoError(t, err)
	require.NotEmpty(t, compiled)
	for query, functions := range compiled {
		require.Zero(t, functions, query)
	}
}
