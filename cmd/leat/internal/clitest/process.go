package clitest

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"os"
	"os/exec"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// Process is a command that keeps running, usually leat serve. It ends with the test.
type Process struct {
	T    *testing.T
	URL  string        // the broker's URL, set once it serves
	Cmd  *exec.Cmd     // nil if the command runs in the test's own process
	Done chan struct{} // closed when the command has ended

	stdout, stderr syncBuffer
	exitCode       int                // exit code, valid once Done is closed
	interrupt      context.CancelFunc // cancels an in-process command; set only if Cmd is nil
}

// syncBuffer is a buffer that one goroutine writes while another reads.
type syncBuffer struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (o *syncBuffer) Write(p []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.text.Write(p)
}

func (o *syncBuffer) String() string {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.text.String()
}

// Go starts a command in the test's own process.
func Go(t *testing.T, args ...string) *Process {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	p := &Process{T: t, Done: make(chan struct{}), interrupt: cancel}
	go func() {
		defer close(p.Done)
		p.exitCode = runCLI(ctx, args, strings.NewReader(""), &p.stdout, &p.stderr)
	}()
	p.waitOnCleanup(args)
	return p
}

// Start starts a build of leat with exactly these environment variables.
func Start(t *testing.T, program string, environment []string, args ...string) *Process {
	t.Helper()
	p := &Process{T: t, Cmd: exec.CommandContext(t.Context(), program, args...), Done: make(chan struct{})}
	p.Cmd.Env = environment
	p.Cmd.Dir = "/"
	p.Cmd.Stdout, p.Cmd.Stderr = &p.stdout, &p.stderr
	p.Cmd.Cancel = func() error { return p.Cmd.Process.Signal(syscall.SIGTERM) }
	p.Cmd.WaitDelay = Timeout
	require.NoError(t, p.Cmd.Start())
	go func() {
		defer close(p.Done)
		_ = p.Cmd.Wait() // the exit code is read from ProcessState
		p.exitCode = p.Cmd.ProcessState.ExitCode()
	}()
	p.waitOnCleanup(args)
	return p
}

// waitOnCleanup waits for the command after the test, whose context has ended it by then. A data race in another process
// fails the test too.
func (p *Process) waitOnCleanup(args []string) {
	t := p.T
	t.Cleanup(func() {
		p.Wait()
		if strings.Contains(p.Log(), "WARNING: DATA RACE") {
			t.Error("leat has a data race")
		}
		if t.Failed() {
			t.Logf("log of leat %s:\n%s", strings.Join(args, " "), p.Log())
		}
	})
}

// Output returns what the command has written to stdout so far.
func (p *Process) Output() string { return p.stdout.String() }

// Log returns what the command has written to stderr so far.
func (p *Process) Log() string { return p.stderr.String() }

// Line returns the first line of the log with this message, or nil.
func (p *Process) Line(message string) map[string]any {
	for line := range strings.Lines(p.Log()) {
		var fields map[string]any
		if json.Unmarshal([]byte(line), &fields) == nil && fields["msg"] == message {
			return fields
		}
	}
	return nil
}

// AwaitLine waits for a message in the log.
func (p *Process) AwaitLine(message string) map[string]any {
	p.T.Helper()
	require.Eventually(p.T, func() bool { return p.Line(message) != nil || p.Ended() }, Timeout, 10*time.Millisecond)
	line := p.Line(message)
	require.NotNil(p.T, line, "the broker ended: %s", p.Log())
	return line
}

// Ended reports whether the command has ended.
func (p *Process) Ended() bool {
	select {
	case <-p.Done:
		return true
	default:
		return false
	}
}

// Stop signals a child process launched with [Start], unless it has already exited, and returns its exit code.
func (p *Process) Stop(signal os.Signal) int {
	p.T.Helper()
	if err := p.Cmd.Process.Signal(signal); !errors.Is(err, os.ErrProcessDone) {
		require.NoError(p.T, err)
	}
	return p.Wait()
}

// Interrupt cancels an in-process command, started with [Go], as Ctrl-C would. It returns the exit code.
func (p *Process) Interrupt() int {
	p.T.Helper()
	p.interrupt()
	return p.Wait()
}

// Wait waits until the command ends, and returns its exit code: -1 if a signal killed it.
func (p *Process) Wait() int {
	p.T.Helper()
	select {
	case <-p.Done:
		return p.exitCode
	case <-time.After(Timeout):
	}
	p.T.Errorf("leat did not end: %s", p.Log())
	if p.Cmd != nil {
		require.NoError(p.T, p.Cmd.Process.Kill())
		<-p.Done
	}
	return -1
}
