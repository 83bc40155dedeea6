package system

import (
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/migrations/dbtest"
)

// The broker is killed and started again. The tail continues, and reports the interruption.
func TestTailReconnects(t *testing.T) {
	t.Parallel()
	_, database := dbtest.NewURL(t)
	broker := serveProcess(t, "--database-url", database)
	broker.Leat("channel", "declare", "prices", "--kind", "stream")
	tailing := broker.Go("tail", "prices", "--from", "earliest")
	broker.Leat("publish", "prices", "0")
	require.Eventually(t, func() bool { return strings.HasPrefix(tailing.Output(), "0 ") }, timeout, time.Millisecond)

	broker.Stop(syscall.SIGKILL)
	require.Eventually(t, func() bool { return strings.Contains(tailing.Log(), "connecting again") }, timeout, time.Millisecond)
	again := serveProcess(t, "--database-url", database, "--listen", strings.TrimPrefix(broker.URL, "http://"))
	again.Leat("publish", "prices", "1")
	require.Eventually(t, func() bool { return strings.Contains(tailing.Output(), "\n1 ") }, timeout, time.Millisecond)
	require.Contains(t, tailing.Log(), "connected again, at offset 1")
	require.Equal(t, exitInterrupted, tailing.Interrupt())
	require.Equal(t, 2, strings.Count(tailing.Output(), "\n"))
}
