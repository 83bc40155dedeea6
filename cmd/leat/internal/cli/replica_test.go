package cli

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/cmd/leat/internal/clitest"
	"leat/migrations/dbtest"
)

// A broker sends queries that read only the log to --replica-url. Here that is the primary under another name.
func TestReplicaURL(t *testing.T) {
	t.Parallel()
	pool, database := dbtest.NewURL(t)
	broker := clitest.Serve(t, "--database-url", database, "--replica-url", database+"&application_name=elsewhere")
	broker.Leat("channel", "declare", "orders")
	require.Eventually(t, func() bool {
		broker.Leat("log")
		var asked bool
		err := pool.QueryRow(t.Context(), `
			select exists (select from pg_stat_activity where application_name = 'elsewhere' and query like '-- queries.%')`).Scan(&asked)
		return err == nil && asked
	}, timeout, 20*time.Millisecond)
	require.Contains(t, broker.Leat("status"), "task replica")
}
