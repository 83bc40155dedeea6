package pgserver

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/exec"
	"regexp"
	"runtime"
	"strings"
	"sync"
	"syscall"
	"time"
)

const (
	sigFastShutdown      = syscall.SIGINT  // PostgreSQL's fast shutdown: end sessions, checkpoint, exit
	sigImmediateShutdown = syscall.SIGQUIT // PostgreSQL's immediate shutdown: exit now, recover at the next start
)

// process is a server process from its start to its end.
type process struct {
	cmd       *exec.Cmd
	startedAt time.Time
	exited    chan struct{}
	err       error // why the process ended; set before exited is closed
	logTail   logTail
}

// startProcess starts a command whose error output is the server's log.
func startProcess(cmd *exec.Cmd, log *slog.Logger) (*process, error) {
	out, in, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	cmd.Stderr = in
	p := &process{cmd: cmd, startedAt: time.Now(), exited: make(chan struct{})}
	started := make(chan error)
	go p.run(started, out, in, log)
	return p, <-started
}

// run starts the command and waits for it on one thread: the kernel sends the
// parent-death signal when the thread that forked ends, not the process.
func (p *process) run(started chan<- error, out, in *os.File, log *slog.Logger) {
	runtime.LockOSThread()
	// A goroutine that exits while locked terminates its thread, which would send the parent-death signal to other
	// children of that thread.
	defer runtime.UnlockOSThread()
	defer out.Close()
	err := p.cmd.Start()
	// Close the parent's write end of the log pipe, or the reader would never see EOF. The child has its own copy.
	err = errors.Join(err, in.Close())
	started <- err
	if err != nil {
		return
	}
	logged := make(chan struct{})
	go func() {
		defer close(logged)
		p.logTail.forwardToLogger(out, log)
	}()
	endWatch, err := watchParent(p.cmd)
	if err != nil {
		log.Warn("PostgreSQL will keep running if this process is killed", "error", err)
	}
	p.err = p.cmd.Wait()
	endWatch()
	// Wait at most a second for the rest of the server's log, because its children may outlive it and keep the pipe
	// open.
	select {
	case <-logged:
	case <-time.After(time.Second):
		p.err = errors.Join(p.err, out.SetReadDeadline(time.Now()))
		<-logged
	}
	close(p.exited)
}

func (p *process) pid() int { return p.cmd.Process.Pid }

// signal sends a signal. The process may have ended already.
func (p *process) signal(sig os.Signal) { _ = p.cmd.Process.Signal(sig) }

// killAll kills the server and its children. It pauses the server first, so that the server
// starts no more children.
func (p *process) killAll() (children []int) {
	p.signal(sigStop)
	children = childrenOf(p.pid())
	for _, pid := range children {
		_ = signalPID(pid, syscall.SIGKILL)
	}
	p.signal(syscall.SIGKILL)
	return children
}

// exitError says how the server ended, with the last important lines of its log.
func (p *process) exitError() error {
	how := "exit status 0"
	if p.err != nil {
		how = p.err.Error()
	}
	return fmt.Errorf("postgres ended (%s): %s", how, p.logTail.text())
}

func signalPID(pid int, sig syscall.Signal) error {
	p, err := os.FindProcess(pid)
	if err != nil {
		return err
	}
	defer p.Release() //nolint:errcheck // nothing to lose
	return p.Signal(sig)
}

// logTail keeps the last important lines of the server's log.
type logTail struct {
	mu    sync.Mutex
	lines []string
}

const tailLines = 10

func (t *logTail) text() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return strings.Join(t.lines, "; ")
}

func (t *logTail) add(line string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.lines = append(t.lines, line)
	if len(t.lines) > tailLines {
		t.lines = t.lines[1:]
	}
}

func (t *logTail) clear() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.lines = nil
}

// forwardToLogger passes the lines of the server's log to the logger. It reads until the end of the
// log, because a server stops working if its log is not read.
func (t *logTail) forwardToLogger(from io.Reader, log *slog.Logger) {
	lines := bufio.NewReaderSize(from, 8192)
	// Until the server is ready, every line is kept: the reason for a failed start may have the severity LOG, or none.
	level := slog.LevelDebug
	keep := true
	starting := true
	for {
		// ReadLine splits a line that is longer than the buffer.
		text, _, err := lines.ReadLine()
		if err != nil {
			return
		}
		line := string(text)
		if starting && strings.HasPrefix(line, readyPrefix) {
			starting = false
			t.clear()
		}
		if s, ok := severityOf(line); ok {
			level = s.level
			keep = (s.keepInTail || starting) && !strings.HasPrefix(line, notReadyPrefix)
		}
		if keep || strings.Contains(line, diskFullMessage) { // keep a disk-full line, because later lines may only report a failed checkpoint
			t.add(line)
		}
		if crashPattern.MatchString(line) {
			log.Error(line, "from", "postgres")
		} else {
			log.Log(context.Background(), level, line, "from", "postgres")
		}
	}
}

// crashPattern matches the server's report that one of its processes has crashed or was killed, after which it ends all sessions.
// The next line quotes that process's statement, which may have a payload, and so stays at the level debug.
var crashPattern = regexp.MustCompile(`^LOG:  [^:]+ \(PID \d+\) was terminated by `)

// diskFullMessage is how the system reports a full disk.
const diskFullMessage = "No space left on device"

const readyPrefix = "LOG:  database system is ready to accept"

// notReadyPrefix is the prefix of PostgreSQL's error for a client that connects before the server is ready. It is expected
// while waitReady polls the server.
const notReadyPrefix = "FATAL:  the database system is "

// severityHandling says how to treat a kind of log line.
type severityHandling struct {
	level      slog.Level
	keepInTail bool // keep the line for the error that says why the server ended
}

// severities maps PostgreSQL's log severities to how their lines are logged. ERROR (a failed statement) and FATAL
// (usually the end of one session) get only debug level, because the affected client receives the error anyway.
var severities = map[string]severityHandling{
	"LOG":     {level: slog.LevelDebug},
	"INFO":    {level: slog.LevelDebug},
	"NOTICE":  {level: slog.LevelDebug},
	"ERROR":   {level: slog.LevelDebug},
	"FATAL":   {level: slog.LevelDebug, keepInTail: true},
	"WARNING": {level: slog.LevelWarn, keepInTail: true},
	"PANIC":   {level: slog.LevelError, keepInTail: true},
}

// severityOf reads the severity at the beginning of a line. Lines without a severity
// (DETAIL, HINT, continuation lines) belong to the line before.
func severityOf(line string) (severityHandling, bool) {
	word, _, _ := strings.Cut(line, ":  ")
	s, ok := severities[word]
	return s, ok
}
