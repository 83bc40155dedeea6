//go:build unix

package clitest

import (
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// KillEverything kills a broker and its PostgreSQL at the same time. It first suspends the
// broker, so that the broker can neither restart nor stop the server.
func KillEverything(t *testing.T, broker *Process, data string) {
	t.Helper()
	require.NoError(t, broker.Cmd.Process.Signal(syscall.SIGSTOP))
	text, err := os.ReadFile(filepath.Join(data, "pgdata", "postmaster.pid"))
	require.NoError(t, err)
	first, _, _ := strings.Cut(string(text), "\n")
	pid, err := strconv.Atoi(first)
	require.NoError(t, err)
	require.NoError(t, syscall.Kill(pid, syscall.SIGKILL))
	broker.Stop(syscall.SIGKILL)
	require.Eventually(t, func() bool { return len(ProcessesIn(data)) == 0 }, Timeout, 10*time.Millisecond)
}

// ProcessesIn lists the processes whose working directory is in dir, on systems that expose it.
func ProcessesIn(dir string) []string {
	links, _ := filepath.Glob("/proc/[0-9]*/cwd")
	var found []string
	for _, link := range links {
		if cwd, err := os.Readlink(link); err == nil && strings.HasPrefix(cwd, dir) {
			found = append(found, filepath.Base(filepath.Dir(link)))
		}
	}
	return found
}
