package pgserver

import (
	"context"
	"errors"
	"os"
	"slices"
	"strings"
	"time"
)

// When a server's main process is killed, its other processes normally notice that and exit. One that waits for an internal lock
// never does. It keeps the shared memory in use, and no new server starts on the folder until it has ended.

const (
	memoryInUseMessage = "pre-existing shared memory block"

	// orphanExitTimeout is how long such processes get to exit by themselves, and then again after they were killed.
	orphanExitTimeout = 5 * time.Second
)

// memoryIsInUse reports whether a server has refused to start because processes of an earlier one are left.
func memoryIsInUse(err error) bool {
	return err != nil && strings.Contains(err.Error(), memoryInUseMessage)
}

// endOrphanedSessions waits for the processes that a dead server has left in the folder, and kills those that stay. That loses
// no commit, because the next server recovers from the crash anyway. It reports whether there were any, and all have ended.
func (s *Server) endOrphanedSessions(ctx context.Context) bool {
	if len(orphanedSessionsIn(s.cluster.pgdata)) == 0 {
		return false
	}
	if s.awaitOrphanedSessions(ctx) {
		return true
	}
	if ctx.Err() != nil {
		return false
	}
	for _, pid := range orphanedSessionsIn(s.cluster.pgdata) {
		s.log.Warn("a process of a dead PostgreSQL server does not exit, killing it", "pid", pid)
		if err := killIfInDir(pid, s.cluster.pgdata); err != nil && !errors.Is(err, os.ErrProcessDone) {
			s.log.Warn("the process cannot be killed", "pid", pid, "error", err)
		}
	}
	return s.awaitOrphanedSessions(ctx)
}

// awaitOrphanedSessions reports whether all of them have ended within orphanExitTimeout.
func (s *Server) awaitOrphanedSessions(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, orphanExitTimeout)
	defer cancel()
	for len(orphanedSessionsIn(s.cluster.pgdata)) > 0 {
		if !s.sleep(ctx, 100*time.Millisecond) {
			return false
		}
	}
	return true
}

// orphanedSessionsIn lists the sessions and background processes that work in a folder, unless a main process works there too.
func orphanedSessionsIn(folder string) []int {
	processes := postgresProcessesIn(folder)
	if slices.ContainsFunc(processes, isMainProcess) {
		return nil
	}
	return processes
}

// killIfInDir checks a process after it has got a handle for it, so that it cannot hit another one that has reused the pid.
func killIfInDir(pid int, folder string) error {
	process, err := os.FindProcess(pid)
	if err != nil {
		return err
	}
	defer process.Release() //nolint:errcheck // nothing to lose
	if !isPostgresInDir(pid, folder) {
		return nil
	}
	return process.Kill()
}
