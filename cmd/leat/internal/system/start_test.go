package system

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/cmd/leat/internal/clitest"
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

// After a crash, an application is back first and publishes in a long transaction, for which the new epoch has to wait. Whatever
// a broker served meanwhile would later count as lost, so neither a starting nor a running one serves.
func TestEpochWaitsForOpenTransaction(t *testing.T) {
	t.Parallel()
	pool, database := dbtest.NewURL(t)
	config := pool.Config().ConnConfig
	network, address := pgconn.NetworkAddress(config.Host, config.Port)
	proxy := dbtest.NewProxy(t, network, address)
	running := serveProcess(t, "--database-url", fmt.Sprintf("postgres://%s@%s/%s?sslmode=disable", config.User, proxy.Addr(), config.Database))
	running.Leat("channel", "declare", "s", "--kind", "stream")
	running.Leat("channel", "declare", "q")

	tx, err := pool.Begin(t.Context())
	require.NoError(t, err)
	defer func() { _ = tx.Rollback(context.WithoutCancel(t.Context())) }()
	_, err = tx.Exec(t.Context(), `select leat.publish('q', '1')`)
	require.NoError(t, err)
	proxy.PointAt("unix", t.TempDir()+"/nothing")
	proxy.Cut()
	clitest.InDatabase(t, database, `
		update leat.home set started_at = started_at - interval '1 day', files_at = files_at - interval '1 day'; delete from leat.witness`)
	proxy.PointAt(network, address)

	starting := startProcess(t, clitest.ServeArgs("--database-url", database)...)
	// The first requests fail only because their connections were cut, so go on until a new one has been refused.
	for end := time.Now().Add(timeout); !strings.Contains(running.Log(), "a new epoch waits"); pauseFor(t.Context(), 5*inBetween) {
		require.True(t, time.Now().Before(end), running.Log())
		status, response := running.Try("POST /v1/channels/s/messages", `{"messages": [{"payload": 1}]}`)
		require.Equal(t, http.StatusServiceUnavailable, status, "%s", response)
	}
	starting.AwaitLine("the start waits for the database")
	require.Nil(t, starting.Line("leat is serving"))
	require.NoError(t, tx.Commit(t.Context()))
	starting.AwaitLine("leat is serving")
	running.Leat("publish", "s", "1")
	require.Equal(t, "log.advanced message.published", clitest.InDatabase(t, database, `
		select string_agg(kind::text, ' ' order by position) from leat.events where kind = 'log.advanced' or channel_id = (leat_core.live_channel('s')).id and payload is not null`))
}

// --copy marks a database that has left no trace of a restore. It changes nothing in one that other brokers serve.
func TestCopyFlag(t *testing.T) {
	t.Parallel()
	refused := func(why string, flags ...string) {
		got := command(t.Context(), "", clitest.ServeArgs(append(flags, "--copy")...)...)
		require.Equal(t, exitFailed, got.Code)
		require.Contains(t, got.Errs, why)
	}
	status := func(broker *process) api.Status { return clitest.Value[api.Status](broker, "status") }
	refused("no broker has ever served", "--database-url", dbtest.URL(dbtest.NewEmpty(t)))

	_, database := dbtest.NewURL(t)
	original := clitest.Serve(t, "--database-url", database)
	require.Eventually(t, func() bool { return original.SQL(`select count(*) from leat.brokers`) == "1" }, timeout, inBetween)
	refused("other brokers are serving", "--database-url", database)
	_, other := dbtest.NewURL(t)
	refused("different databases", "--database-url", other, "--direct-url", database)
	require.Equal(t, "t", original.SQL(`select cluster <> 0 and restored is null from leat.home`))
	require.Equal(t, exitOK, original.Interrupt())

	clitest.InDatabase(t, database, `insert into leat.brokers (id, looks, since, until) values ('in the backup', false, now(), now() + '2 s')`)
	first := clitest.Serve(t, "--database-url", database, "--copy")
	marked := status(first).Copy
	require.True(t, marked.NeedsTakeover)
	second := clitest.Serve(t, "--database-url", database, "--copy")
	require.Equal(t, marked, status(second).Copy, "the brokers of a copy share its mark")
	require.Equal(t, exitOK, first.Interrupt())
	require.Equal(t, exitOK, second.Interrupt())

	later := clitest.Serve(t, "--database-url", database)
	require.Equal(t, marked, status(later).Copy, "the mark stays")
	later.Leat("archive", "--takeover")
	require.Eventually(t, func() bool { return later.SQL(`select count(*) from leat.brokers where until > now()`) == "1" }, timeout, inBetween)
	refused("other brokers are serving", "--database-url", database)
	require.False(t, status(later).Copy.NeedsTakeover)
}
