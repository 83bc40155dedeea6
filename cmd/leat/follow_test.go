package main

import (
	"bufio"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/cmd/leat/internal/cli"
	"leat/cmd/leat/internal/clitest"
	"leat/migrations/dbtest"
)

func TestMain(m *testing.M) { os.Exit(clitest.Main(m, cli.Run)) }

// The exit codes that leat help exit-codes promises.
const exitOK, exitFailed, exitDifferent, exitNothing, exitRefused = 0, 1, 3, 4, 5

// Messages follow the path that docs/internals/architecture.md describes.
func TestFollowOneMessage(t *testing.T) {
	t.Parallel()
	pool, database := dbtest.BorrowURL(t)
	broker := clitest.ServeProgram(t, "--database-url", database, "--log-level", "debug")

	// The ID by which the status and the console name a broker shows its host.
	host, err := os.Hostname()
	require.NoError(t, err)
	require.Eventually(t, func() bool {
		return strings.Contains(string(broker.Get("/v1/status")), `"brokers":[{"id":"`+host+"-")
	}, clitest.Timeout, 10*time.Millisecond)

	// Declaring a queue is idempotent, but another mode is a conflict.
	declared := clitest.Value[api.Channel](broker, "channel", "declare", "orders", "--mode", "fifo", "--lease", "1m")
	require.Equal(t, "fifo", declared.Mode)
	broker.Leat("channel", "declare", "orders", "--mode", "fifo", "--lease", "1m")
	refused := broker.Exits(exitFailed, "", "channel", "declare", "orders")
	require.Contains(t, refused.Errs, "channel_conflict")
	require.Eventually(t, func() bool { return broker.Line("request refused")["code"] == "channel_conflict" }, clitest.Timeout, time.Millisecond)

	// Publish from the command line and over HTTP.
	broker.Leat("publish", "orders", `{"order": 4711}`, "--key", "customer-1", "--header", "traceId=a1")
	broker.Sendf("POST /v1/channels/orders/messages", `{"messages":[{"routingKey":"customer-1","payload":{"order":4712}}]}`)
	broker.Leat("publish", "orders", `{"order": 4713}`, "--key", "customer-2")
	listed := clitest.Value[api.ChannelList](broker, "channel", "list")
	require.EqualValues(t, 3, listed.Channels[0].Counts.Ready)
	require.Contains(t, broker.Leat("peek", "orders"), "customer-2")
	require.Eventually(t, func() bool { return strings.Contains(broker.Log(), `"level":"DEBUG","msg":"request"`) }, clitest.Timeout, time.Millisecond)

	// The first message is leased, rejected, and found among the dead letters.
	first := broker.Take("orders")
	require.JSONEq(t, `{"order": 4711}`, string(first.Payload))
	require.JSONEq(t, `{"traceId": "a1"}`, string(first.Headers))
	broker.Leat("nack", "orders", first.Receipt, "--action", "deadLetter", "--reason", "no such customer")
	require.Contains(t, broker.Leat("dead-letters", "list", "orders"), "rejected: no such customer")
	dead := clitest.Value[api.DeadLetterPage](broker, "dead-letters", "list", "orders").DeadLetters
	require.Len(t, dead, 2, "the rest of its key follows")
	require.Equal(t, first.MessageID, dead[0].MessageID)
	require.Equal(t, "circuit_open", dead[1].Reason)

	// Closing the circuit without recovery lets the key continue without the dead letter.
	require.Contains(t, broker.Leat("circuit", "list"), "customer-1")
	require.Regexp(t, `open circuits +1\n`, broker.Leat("channel", "show", "orders"))
	require.Regexp(t, `open circuits +1: leat circuit list`, broker.Leat("status"))
	require.Regexp(t, `dead letters kept +forever`, broker.Leat("channel", "show", "orders"))
	broker.Leat("circuit", "close", "orders", "customer-1", "--recover=false")
	broker.Leat("dead-letters", "recover", "orders", "--reason", "circuit_open")
	require.NotContains(t, broker.Leat("circuit", "list"), "customer-1")

	// The second message is settled, after which its receipt is stale.
	second := broker.Take("orders")
	require.Contains(t, broker.Leat("ack", "orders", second.Receipt), "1 settled")
	require.Contains(t, broker.Leat("ack", "orders", second.Receipt), "1 settled before")
	stale := broker.Exits(exitRefused, "", "nack", "orders", second.Receipt)
	require.Contains(t, stale.Out, "already_settled")

	// The log has recorded every step of the message's life.
	require.Equal(t, []string{"published", "dead-lettered", "recovered", "delivered", "acked"}, whatHappened(broker, second.Receipt))
	require.Equal(t, []string{"published", "delivered", "dead-lettered", "opened"}, whatHappened(broker, first.MessageID.String()))
	require.Equal(t, "acked", clitest.Value[api.StoredMessage](broker, "message", second.MessageID.String()).State)
	require.Equal(t, 12, strings.Count(broker.Leat("log", "--channel", "orders"), "\n"))
	require.Contains(t, broker.Leat("log", "--kind", "message.dead_lettered", "-o", "table"), "no such customer")

	// The views match the log, before and after a rebuild.
	status := clitest.Value[api.Status](broker, "status")
	require.True(t, status.ViewsAlive)
	require.Equal(t, status.LastPosition, status.SettledPosition)
	require.Contains(t, broker.Leat("status"), status.DatabaseURL)
	require.True(t, clitest.Value[api.VerifyResult](broker, "verify").Equal)
	require.EqualValues(t, 2, clitest.Value[api.RebuildResult](broker, "rebuild").Messages)
	onDatabase := clitest.Command(t.Context(), "", "verify", "--database-url", database)
	require.Equal(t, exitOK, onDatabase.Code, onDatabase.Errs)

	// A corrupted view is detected, both through the broker and directly on the database.
	_, err = pool.Exec(t.Context(), `update leat.queue_runs set deliveries = 77 where state = 3`)
	require.NoError(t, err)
	require.Contains(t, broker.Exits(exitDifferent, "", "verify").Out, "77")
	onDatabase = clitest.Command(t.Context(), "", "verify", "--database-url", database, "-o", "json")
	require.Equal(t, exitDifferent, onDatabase.Code, onDatabase.Errs)
	onDatabase = clitest.Command(t.Context(), "", "rebuild", "--database-url", database)
	require.Contains(t, onDatabase.Out, "2 messages rebuilt", onDatabase.Errs)
	broker.Leat("verify")
	require.Equal(t, exitOK, broker.Stop(syscall.SIGTERM))
}

// whatHappened returns the event column of `leat trace`, one word per event.
func whatHappened(p *clitest.Process, id string) (words []string) {
	p.T.Helper()
	lines := bufio.NewScanner(strings.NewReader(p.Leat("trace", id)))
	lines.Scan() // skip the header
	for lines.Scan() {
		require.Regexp(p.T, `tester|127\.0\.0\.1`, lines.Text())
		words = append(words, strings.Fields(lines.Text())[2])
	}
	return words
}
