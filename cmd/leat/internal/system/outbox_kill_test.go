//go:build unix

package system

import (
	"context"
	"fmt"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/cmd/leat/internal/clitest"
	"leat/migrations/dbtest"
	"leat/migrations/pgserver"
)

// outboxGuide returns the grants and the broker's permissions that the manual gives an outbox.
func outboxGuide(t *testing.T) (grants string, allow []string) {
	t.Helper()
	page := clitest.ReadFile(t, "../../../../docs/guides/outbox.md")
	grants = strings.Join(regexp.MustCompile(`(?m)^grant .* to (shop|forwarder).*;`).FindAllString(page, -1), "\n")
	for _, found := range regexp.MustCompile(`--allow '([^']+)'`).FindAllStringSubmatch(page, -1) {
		allow = append(allow, "--allow", found[1])
	}
	require.NotEmpty(t, grants)
	require.NotEmpty(t, allow)
	return grants, allow
}

// An application and a broker have a server each. Both servers, the broker and two forwarders are killed under load. Each committed
// row is still stored once and in order, with the least rights on both sides.
func TestOutboxPartiesKilled(t *testing.T) {
	t.Parallel()
	grants, allow := outboxGuide(t)
	brokerServer, appServer := dbtest.Cluster(t, nil), dbtest.Cluster(t, nil)
	clitest.InDatabase(t, appServer.URL(), `create role migrator; create role shop; create role forwarder; select 1`)
	clitest.InDatabase(t, appServer.URL(), `create database shop owner migrator template template0`)
	as := func(role string) string { return appServer.URL() + "&dbname=shop&role=" + role }
	clitest.InDatabase(t, as("migrator"), command(t.Context(), "", "outbox", "sql").Out+grants+
		`create table sent (n integer); grant all on sent to shop; select 1`)

	listen := freeAddress(t)
	serve := func() *process {
		return serveProcess(t, "--database-url", brokerServer.URL(), "--listen", listen, "--projections=false")
	}
	broker := serve()
	broker.Leat("channel", "declare", "checkouts", "--kind", "stream")
	admin := filepath.Join(t.TempDir(), "admin.token")
	clitest.WriteFile(t, admin, broker.Exits(exitOK, "", "user", "create", "ann", "--role", "admin", "--token").Out)
	token := broker.Exits(exitOK, "", append([]string{"user", "create", "shop", "--token", "--token-file", admin}, allow...)...).Out
	forward := func() *process {
		variables := clitest.Environ("LEAT_OUTBOX_FROM="+as("forwarder"), "LEAT_URL=http://"+listen, "LEAT_TOKEN="+token)
		p := clitest.Start(t, clitest.Program(t), variables, "outbox", "run", "shop")
		p.AwaitLine("forwarding the outbox")
		return p
	}
	forwarders := []*process{forward(), forward()}

	poolOf := func(url string) *pgxpool.Pool {
		pool, err := pgxpool.New(t.Context(), url)
		require.NoError(t, err)
		t.Cleanup(pool.Close)
		return pool
	}
	app, log := poolOf(as("shop")), poolOf(brokerServer.URL())
	for _, sql := range []string{`table leat.outbox`, `set local role forwarder; select leat.publish('checkouts', '0')`} {
		_, err := app.Exec(t.Context(), sql)
		require.ErrorContains(t, err, "permission denied")
	}
	writing, enough := context.WithCancel(t.Context())
	var writer sync.WaitGroup
	defer writer.Wait()
	defer enough()
	writer.Go(func() {
		for n := 0; writing.Err() == nil; n += 5 { // a transaction that fails may or may not be in the table sent
			_, _ = app.Exec(t.Context(), `insert into sent select n + leat.publish('checkouts', n::text) from generate_series($1::integer, $1 + 4) n`, n)
			pauseFor(writing, 2*time.Millisecond)
		}
	})

	const storedSQL = `from leat.events where stream_offset >= 0 and channel_id = (select id from leat.channels where name = 'checkouts')`
	stored := func() (n int) {
		_ = log.QueryRow(t.Context(), `select count(*) `+storedSQL).Scan(&n) // 0 while the server is down
		return n
	}
	crash := func(server *pgserver.Server) {
		server.Kill()
		require.NoError(t, server.Restart(t.Context()))
	}
	killForwarders := func() {
		for i := range forwarders {
			forwarders[i].Stop(syscall.SIGKILL)
			forwarders[i] = forward()
		}
	}
	faults := []func(){
		killForwarders, func() { crash(appServer) }, killForwarders, func() { crash(brokerServer) },
		func() {
			broker.Stop(syscall.SIGKILL)
			broker = serve()
		},
		func() { require.NoError(t, forwarders[0].Cmd.Process.Signal(syscall.SIGSTOP)) },
		func() { require.NoError(t, forwarders[0].Cmd.Process.Signal(syscall.SIGCONT)) },
	}
	defer func() { _ = forwarders[0].Cmd.Process.Signal(syscall.SIGCONT) }()
	for round := range dbtest.Rounds(1, 5) * len(faults) {
		faults[round%len(faults)]()
		var before int
		require.Eventually(t, func() bool { before = stored(); return before > 0 }, timeout, 10*time.Millisecond)
		require.Eventually(t, func() bool { return stored() > before+50 }, timeout, 10*time.Millisecond, "it moves on after fault %d", round)
	}
	enough()
	writer.Wait()
	require.Eventually(t, func() bool {
		status := command(t.Context(), "", "outbox", "status", "--from", as("forwarder"), "--field", "waiting")
		return status.Code == exitOK && status.Out == "0\n"
	}, timeout, 50*time.Millisecond)
	for _, f := range forwarders {
		assert.Equal(t, exitOK, f.Stop(syscall.SIGTERM))
	}

	numbers := func(pool *pgxpool.Pool, sql string) string {
		rows, _ := pool.Query(t.Context(), sql)
		all, err := pgx.CollectRows(rows, pgx.RowTo[int])
		require.NoError(t, err)
		return fmt.Sprint(all)
	}
	require.Equal(t, numbers(app, `select n from sent order by n`),
		numbers(log, `select convert_from(payload, 'UTF8')::integer `+storedSQL+` order by stream_offset`))
}
