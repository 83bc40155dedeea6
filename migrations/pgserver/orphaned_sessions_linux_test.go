package pgserver_test

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"syscall"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"leat/migrations/pgserver"
)

// orphanSession kills a server's main process, and returns a session that outlives it. That session is stopped, which stands in
// for the wait for an internal lock.
func orphanSession(t *testing.T, s *pgserver.Server) (pid int) {
	t.Helper()
	conn, err := pgx.Connect(t.Context(), s.URL())
	require.NoError(t, err)
	pid = int(conn.PgConn().PID())
	session, err := os.FindProcess(pid)
	require.NoError(t, err)
	t.Cleanup(func() {
		_ = session.Kill() // it has normally ended
		_ = conn.Close(context.Background())
	})
	require.NoError(t, session.Signal(syscall.SIGSTOP))
	require.NoError(t, syscall.Kill(s.PID(), syscall.SIGKILL))
	return pid
}

func TestOrphanedSessionsAreKilled_System(t *testing.T) {
	t.Parallel()
	dir := tempDir(t)
	pgdata := filepath.Join(dir, "pgdata")
	s := start(t, config(dir))
	keepWord(t, s.URL())
	require.Empty(t, pgserver.OrphanedSessionsIn(pgdata), "the server is alive")

	// Neither a shell in the folder nor the orphan of another folder is this server's.
	shell := exec.CommandContext(t.Context(), "sleep", "1000")
	shell.Dir = pgdata
	require.NoError(t, shell.Start())
	t.Cleanup(func() { _ = shell.Wait() }) // the end of the test kills it
	otherDir := tempDir(t)
	other := start(t, config(otherDir))
	otherSession := orphanSession(t, other)

	orphanSession(t, s)
	require.NoError(t, s.Restart(t.Context()))
	requireWord(t, s.URL())
	require.Contains(t, pgserver.OrphanedSessionsIn(filepath.Join(otherDir, "pgdata")), otherSession)
	require.DirExists(t, filepath.Join("/proc", strconv.Itoa(shell.Process.Pid), "cwd")+"/")

	// The next owner of a folder does the same.
	require.NoError(t, other.Stop(t.Context()))
	start(t, config(otherDir))
}

// While a main process works in the folder, the sessions may be its own. So they stay, and the error says how to find them.
func TestSessionsInDoubtAreSpared_System(t *testing.T) {
	t.Parallel()
	dir := tempDir(t)
	pgdata := filepath.Join(dir, "pgdata")
	s := start(t, config(dir))
	program := filepath.Join(dir, "postgres")
	writeProgram(t, program, []byte("#!/bin/sh\nread -r line\n"))
	main := exec.CommandContext(t.Context(), program)
	main.Dir = pgdata
	input, err := main.StdinPipe()
	require.NoError(t, err)
	require.NoError(t, main.Start())

	session := orphanSession(t, s)
	require.ErrorContains(t, s.Restart(t.Context()), "lsof "+strconv.Quote(pgdata))

	require.NoError(t, input.Close())
	require.Error(t, main.Wait())
	require.Contains(t, pgserver.OrphanedSessionsIn(pgdata), session)
	require.NoError(t, s.Restart(t.Context()))
}
