package system

import (
	"net"
	"net/url"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/cmd/leat/internal/clitest"
	"leat/eventstore"
)

const stopSignal = syscall.SIGTERM

// G2: the broker and PostgreSQL are killed while a delivery is in flight. After the next
// start, all confirmed operations are there, and no others.
func TestG2KillEverything(t *testing.T) {
	t.Parallel()
	data := clitest.DataFolder(t)
	broker := serveProcess(t, "--data", data)
	broker.Leat("channel", "declare", "orders", "--base-delay", "0s", "--max-delay", "0s")
	broker.Exits(exitOK, "{\"payload\":1}\n{\"payload\":2}\n{\"payload\":3}\n{\"payload\":4}\n", "publish", "orders", "--ndjson")
	taken := clitest.Value[api.PollResult](broker, "poll", "orders", "-n", "3", "--lease", "2s").Deliveries
	require.Len(t, taken, 3)
	dead, acked, flying := taken[0], taken[1], taken[2]
	broker.Leat("nack", "orders", dead.Receipt, "--action", "deadLetter", "--reason", "no such customer")
	broker.Leat("ack", "orders", acked.Receipt)

	socket := socketFolder(t, clitest.Value[api.Status](broker, "status"))
	killEverything(t, broker, data)
	broker = serveProcess(t, "--data", data)
	require.Equal(t, socket, socketFolder(t, clitest.Value[api.Status](broker, "status")), "none is left over")
	require.NotContains(t, broker.Log(), "queue views are lost", "the views survive the crash")

	letters := clitest.Value[api.DeadLetterPage](broker, "dead-letters", "list", "orders").DeadLetters
	require.Len(t, letters, 1)
	require.Equal(t, dead.MessageID, letters[0].MessageID)
	require.Equal(t, "no such customer", letters[0].Detail)
	require.Equal(t, "acked", clitest.Value[api.StoredMessage](broker, "message", acked.MessageID.String()).State)
	attempts := map[eventstore.MessageID]int{}
	for range 2 {
		came := broker.Take("orders")
		attempts[came.MessageID] = came.Attempt
		broker.Leat("ack", "orders", came.Receipt)
	}
	require.Equal(t, map[eventstore.MessageID]int{flying.MessageID: 2, flying.MessageID + 1: 1}, attempts)
	broker.Exits(exitNothing, "", "poll", "orders")
	broker.Exits(exitRefused, "", "ack", "orders", flying.Receipt)
	broker.Leat("verify")
}

// killEverything kills a broker and its PostgreSQL at the same time. It first suspends the
// broker, so that the broker can neither restart nor stop the server.
func killEverything(t *testing.T, broker *process, data string) {
	t.Helper()
	require.NoError(t, broker.Cmd.Process.Signal(syscall.SIGSTOP))
	text, err := os.ReadFile(filepath.Join(data, "pgdata", "postmaster.pid"))
	require.NoError(t, err)
	first, _, _ := strings.Cut(string(text), "\n")
	pid, err := strconv.Atoi(first)
	require.NoError(t, err)
	require.NoError(t, syscall.Kill(pid, syscall.SIGKILL))
	broker.Stop(syscall.SIGKILL)
	require.Eventually(t, func() bool { return len(left(data)) == 0 }, timeout, 10*time.Millisecond)
}

// Only one broker can use a folder or an address. When the broker stops, all its processes
// end.
func TestOneBrokerPerFolder(t *testing.T) {
	t.Parallel()
	data := clitest.DataFolder(t)
	broker := serveProcess(t, "--data", data)
	socket := socketFolder(t, clitest.Value[api.Status](broker, "status"))
	address := strings.TrimPrefix(broker.URL, "http://")

	second := startProcess(t, "serve", "--listen", "127.0.0.1:0", "--data", data)
	require.Equal(t, exitFailed, second.Wait())
	require.Contains(t, second.Log(), "in use by the process with pid "+strconv.Itoa(broker.Cmd.Process.Pid))
	third := startProcess(t, "serve", "--listen", address, "--data", data)
	require.Equal(t, exitFailed, third.Wait())
	require.Contains(t, third.Log(), "--listen")

	require.Equal(t, exitOK, broker.Stop(syscall.SIGTERM))
	require.Empty(t, left(data))
	require.NoDirExists(t, socket)
	_, err := net.Dial("tcp", address)
	require.Error(t, err)
	require.NotContains(t, broker.Log(), `"level":"ERROR"`)
	require.NotContains(t, broker.Log(), `"level":"WARN"`)
}

// socketFolder returns the socket folder in the database URL of a private PostgreSQL. psql
// needs no password there.
func socketFolder(t *testing.T, status api.Status) string {
	t.Helper()
	address, err := url.Parse(status.DatabaseURL)
	require.NoError(t, err)
	_, password := address.User.Password()
	require.False(t, password)
	folder := address.Query().Get("host")
	require.DirExists(t, folder)
	return folder
}
