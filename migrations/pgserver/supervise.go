package pgserver

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"leat/eventstore/supervise"
)

const (
	minBackoff = 100 * time.Millisecond
	maxBackoff = 10 * time.Second

	// A server that has run for this long counts as stable, so its next restart has only a short delay.
	minStableUptime = time.Minute

	// Time for a fast shutdown, before it becomes an immediate one. A fast shutdown writes
	// a checkpoint, which takes long on a slow disk.
	fastShutdownTimeout      = time.Minute
	immediateShutdownTimeout = 5 * time.Second
)

// ErrStopped is the error of operations on a stopped server.
var ErrStopped = errors.New("the PostgreSQL server was stopped")

// Run restarts the server whenever it ends by itself. It returns nil when the context ends
// or Stop is called. The server still runs then: call Stop when nothing needs the database
// any more.
func (s *Server) Run(ctx context.Context) error {
	backoff := minBackoff
	for {
		child := s.currentChild()
		select {
		case <-ctx.Done():
			return nil
		case <-s.closing:
			return nil
		case <-child.exited:
		}
		if time.Since(child.startedAt) > minStableUptime {
			backoff = minBackoff
		}
		failure := child.exitError()
		s.exitErr.Store(&failure)
		s.log.Error("PostgreSQL ended, starting it again", "error", failure, "in", backoff, "restarts", s.Restarts())
		if !s.sleep(ctx, backoff) {
			return nil
		}
		backoff = supervise.Backoff{Min: minBackoff, Max: maxBackoff}.Next(backoff)
		if err := s.restartChild(ctx, child); err != nil && ctx.Err() == nil && !errors.Is(err, ErrStopped) {
			s.log.Error("restart of PostgreSQL failed", "error", err)
			continue
		}
		s.exitErr.Store(nil)
	}
}

// Failure returns why the server exited, until Run has restarted it. It returns nil while the server is running.
func (s *Server) Failure() error {
	if failure := s.exitErr.Load(); failure != nil {
		return *failure
	}
	return nil
}

// Restart stops the server cleanly, if it runs, and starts it again.
func (s *Server) Restart(ctx context.Context) error {
	child := s.currentChild()
	s.stopChild(ctx, child)
	return s.restartChild(ctx, child)
}

// restartChild starts a new server if the given one is still the last. Another goroutine
// may have started a new server already.
func (s *Server) restartChild(ctx context.Context, dead *process) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	select {
	case <-s.closing:
		return ErrStopped
	default:
	}
	if s.child != dead {
		return nil
	}
	s.restarts++
	err := s.startChild(ctx, true)
	if portIsTaken(err) {
		err = s.startChild(ctx, false) // the port is part of the socket's name, so it must stay the same
	}
	if err != nil {
		return fmt.Errorf("restart PostgreSQL on %s: %w", s.cfg.DataDir, err)
	}
	s.log.Info("restarted PostgreSQL", "pid", s.child.pid(), "restarts", s.restarts)
	return nil
}

// Stop shuts the server down and unlocks the folder. It ends all sessions. If the context
// ends, or after a minute, the shutdown becomes immediate, without a checkpoint. Committed
// data is safe in both cases.
func (s *Server) Stop(ctx context.Context) error {
	s.stopOnce.Do(func() {
		close(s.closing)
		// Closing s.closing also ends startChild, which holds mu while it waits for the server.
		s.stopChild(ctx, s.currentChild())
		s.stopErr = s.releaseDirs()
		s.log.Info("stopped PostgreSQL", "data", s.cfg.DataDir)
	})
	return s.stopErr
}

// Kill kills all processes of the server at once, like a crash. It is for tests. Run or
// Restart starts the server again.
func (s *Server) Kill() {
	child := s.currentChild()
	killed := child.killAll()
	<-child.exited
	// The next server refuses to start while any of them still has the shared memory.
	runs := func(pid int) bool { return isPostgresInDir(pid, s.cluster.pgdata) }
	for deadline := time.After(immediateShutdownTimeout); slices.ContainsFunc(killed, runs); {
		select {
		case <-time.After(10 * time.Millisecond):
		case <-deadline:
			return
		}
	}
}

func (s *Server) currentChild() *process {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.child
}

// stopChild stops a server: first by a fast shutdown, then by an immediate one, then by
// killing it.
func (s *Server) stopChild(ctx context.Context, child *process) {
	if child == nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, fastShutdownTimeout)
	defer cancel()
	child.signal(sigFastShutdown)
	select {
	case <-child.exited:
		return
	case <-ctx.Done():
	}
	s.log.Warn("PostgreSQL does not stop, ending it at once", "pid", child.pid())
	child.signal(sigImmediateShutdown)
	select {
	case <-child.exited:
	case <-time.After(immediateShutdownTimeout):
		child.killAll()
		<-child.exited
	}
}

// sleep sleeps, and returns false if it was interrupted.
func (s *Server) sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-s.closing:
		return false
	case <-time.After(d):
		return true
	}
}

// stopOrphan stops a server of this folder whose owner has died. This process holds the
// lock of the folder, so no other process needs that server.
func (s *Server) stopOrphan(ctx context.Context, runsIn func(pid int, folder string) bool) error {
	pid := readLockFile(filepath.Join(s.cluster.pgdata, "postmaster.pid")).pid
	// The pid file stays after a crash, and another program may have the pid by now.
	if pid <= 1 || !runsIn(pid, s.cluster.pgdata) {
		return nil
	}
	s.log.Warn("a PostgreSQL server of a dead owner still runs on the folder, stopping it", "pid", pid)
	deadline := time.Now().Add(fastShutdownTimeout)
	for signal := sigFastShutdown; runsIn(pid, s.cluster.pgdata); {
		if err := signalPID(pid, signal); err != nil && !errors.Is(err, os.ErrProcessDone) {
			return fmt.Errorf("stop the server with pid %d, left by a dead owner: %w", pid, err)
		}
		if time.Now().After(deadline) {
			signal = sigImmediateShutdown
		}
		if !s.sleep(ctx, 100*time.Millisecond) {
			return ctx.Err()
		}
	}
	return nil
}

// listensInDir reports whether a process is a PostgreSQL server that works in a folder, on systems without /proc. The server's
// socket has to accept a connection, and the socket's lock file has to name that process and that folder. A copy of a running
// server's folder has the same pid file, but fails the last test.
func listensInDir(pid int, folder string) bool {
	socket := readLockFile(filepath.Join(folder, "postmaster.pid")).socket
	owner := readLockFile(socket + ".lock")
	ours, errOurs := os.Stat(folder)
	theirs, errTheirs := os.Stat(owner.folder)
	if owner.pid != pid || errOurs != nil || errTheirs != nil || !os.SameFile(ours, theirs) {
		return false
	}
	conn, err := (&net.Dialer{Timeout: time.Second}).DialContext(context.Background(), "unix", socket)
	return err == nil && conn.Close() == nil
}

// lockFile is the content of postmaster.pid, or of the lock file of a socket.
type lockFile struct {
	pid            int
	folder, socket string
}

// readLockFile returns zero values for what the file does not have. PostgreSQL's pidfile.h describes its lines.
func readLockFile(path string) lockFile {
	text, _ := os.ReadFile(path) // a missing file names no server
	lines := append(strings.Split(string(text), "\n"), "", "", "", "")
	pid, _ := strconv.Atoi(strings.TrimSpace(lines[0])) // nor does a damaged one
	return lockFile{pid: pid, folder: lines[1], socket: filepath.Join(lines[4], ".s.PGSQL."+lines[3])}
}
