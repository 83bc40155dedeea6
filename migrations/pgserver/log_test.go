package pgserver

import (
	"log/slog"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// PostgreSQL restarts all sessions when one of its processes is killed. Only its own log has the reason for that outage.
func TestCrashOfAServerProcessIsLogged(t *testing.T) {
	t.Parallel()
	var logged strings.Builder
	new(logTail).forwardToLogger(strings.NewReader(`LOG:  database system is ready to accept connections
ERROR:  invalid input syntax for type integer: "(PID 1) was terminated by signal 9"
LOG:  background worker "logical replication launcher" (PID 40) exited with exit code 1
LOG:  server process (PID 41) was terminated by signal 9: Killed
DETAIL:  Failed process was running: select leat.publish('patients', 'personal data')
LOG:  client backend (PID 42) was terminated by exception 0xC0000005
LOG:  terminating any other active server processes
`), slog.New(slog.NewTextHandler(&logged, nil)))

	lines := strings.Split(strings.TrimSpace(logged.String()), "\n")
	require.Len(t, lines, 2)
	require.Contains(t, lines[0], `level=ERROR msg="LOG:  server process (PID 41) was terminated by signal 9: Killed"`)
	require.Contains(t, lines[1], `level=ERROR msg="LOG:  client backend (PID 42) was terminated by exception 0xC0000005"`)
}
