package system

import (
	"context"
	"fmt"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/migrations/dbtest"
)

// While the database does not respond, the log says why the broker is not serving yet.
func TestSlowStart(t *testing.T) {
	t.Parallel()
	pool, database := dbtest.NewURL(t)
	tx, err := pool.Begin(t.Context())
	require.NoError(t, err)
	defer func() { _ = tx.Rollback(context.WithoutCancel(t.Context())) }()
	_, err = tx.Exec(t.Context(), `lock table leat.access`)
	require.NoError(t, err)
	broker := startProcess(t, "serve", "--listen", "127.0.0.1:0", "--database-url", database)
	says := func(text string) func() bool { return func() bool { return strings.Contains(broker.Log(), text) } }
	require.Eventually(t, says("the start waits for the database"), time.Minute, 100*time.Millisecond)
	require.Eventually(t, says(fmt.Sprintf("a lock of process %d ", tx.Conn().PgConn().PID())), time.Minute, 100*time.Millisecond)
	require.NotContains(t, broker.Log(), "leat is serving")
	require.NoError(t, tx.Rollback(t.Context()))
	require.Eventually(t, says("leat is serving"), time.Minute, 100*time.Millisecond)
	require.Equal(t, exitOK, broker.Stop(syscall.SIGTERM))
}
