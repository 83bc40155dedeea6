package system

import (
	"net"
	"net/url"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/cmd/leat/internal/clitest"
)

const stopSignal = syscall.SIGTERM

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
	require.Empty(t, clitest.ProcessesIn(data))
	require.NoDirExists(t, socket)
	_, err := net.Dial("tcp", address)
	require.Error(t, err)
	require.NotContains(t, broker.Log(), `"level":"ERROR"`)
	require.NotContains(t, broker.Log(), `"level":"WARN"`)
}

// socketFolder returns the socket folder in the database URL of a private PostgreSQL. psql
// needs no password there.
// The user's settings for other PostgreSQL servers do not apply to the embedded one.
func TestEmbeddedServerIgnoresLibpqVariables(t *testing.T) {
	t.Parallel()
	variables := clitest.Environ("PGSERVICE=other", "PGOPTIONS=-c default_transaction_read_only=on", "PGTARGETSESSIONATTRS=standby", "PGCHANNELBINDING=require")
	broker := clitest.Start(t, clitest.Program(t), variables, clitest.ServeArgs("--data", clitest.DataFolder(t))...)
	broker.URL, _ = broker.AwaitLine("leat is serving")["url"].(string)
	broker.Leat("channel", "declare", "orders")
}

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
