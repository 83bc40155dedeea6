//go:build unix

package system

import (
	"testing"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/require"

	"leat/migrations/dbtest"
)

// Two streams of two databases have the same epoch and offsets. The second mirror must not take the messages of the first
// for its own.
func TestMirrorOfAnotherLog(t *testing.T) {
	t.Parallel()
	server := startNATS(t, 1)
	server.start(0)
	target := "nats://" + server.hosts() + "/COPY"
	first, second := newMirroring(t, target), newMirroring(t, target)
	first.publish(2)
	first.declare()
	first.caughtUp()
	log, headers := first.SQL(`select leat.log_id()`), server.messages("COPY")[1].Header
	require.Equal(t, log, headers.Get("Leat-Log"))
	require.Equal(t, log+":"+headers.Get("Leat-Position"), headers.Get(jetstream.MsgIDHeader))

	second.publish(3)
	second.declare("--from", "earliest")
	second.fails("another log, " + log)
	require.Len(t, server.messages("COPY"), 2)
}

func TestBrokerStopsAtAnotherLog(t *testing.T) {
	t.Parallel()
	pool, url := dbtest.NewURL(t)
	broker := serveProcess(t, "--database-url", url, "--projections=false")
	replaceLog(t, pool)
	require.Equal(t, exitFailed, broker.Wait())
	require.Contains(t, broker.Log(), "now leads to another log")
}

// replaceLog makes a database look like another one at the same address.
func replaceLog(t *testing.T, pool *pgxpool.Pool) {
	t.Helper()
	_, err := pool.Exec(t.Context(), `update leat.log_identity set id = '0123456789abcdef'`)
	require.NoError(t, err)
	_, err = pool.Exec(t.Context(), `select pg_terminate_backend(pid) from pg_stat_activity where datname = current_database() and pid <> pg_backend_pid()`)
	require.NoError(t, err)
}
