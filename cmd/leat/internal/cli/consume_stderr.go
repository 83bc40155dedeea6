package cli

import (
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

// Limits on how much of the end of a failed command's stderr goes into the nack reason.
const (
	stderrTailBytes = 1024
	stderrTailLines = 5
)

// stderrTail passes the stderr of a command on, and keeps its end.
//
// It has its own pipe, because exec.Cmd would wait for the processes that the command leaves in the background, and then fail.
type stderrTail struct {
	pipe   *os.File // the write end, given to the command
	to     io.Writer
	copied chan struct{}

	lostReader atomic.Bool // to is a closed pipe

	mu        sync.Mutex
	lastBytes []byte
}

func newStderrTail(to io.Writer) (*stderrTail, error) {
	from, pipe, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	t := &stderrTail{pipe: pipe, to: to, copied: make(chan struct{})}
	go func() {
		defer close(t.copied)
		defer from.Close()
		_, _ = io.Copy(t, from) // neither the pipe nor t.Write returns errors
	}()
	return t, nil
}

func (t *stderrTail) Write(p []byte) (int, error) {
	t.mu.Lock()
	t.lastBytes = append(t.lastBytes, p...)
	t.lastBytes = t.lastBytes[max(0, len(t.lastBytes)-stderrTailBytes):]
	t.mu.Unlock()
	if _, err := t.to.Write(p); errors.Is(err, syscall.EPIPE) {
		t.lostReader.Store(true)
	}
	return len(p), nil // the command must not fail because nobody reads leat's stderr
}

// finish adds the end of stderr to the error of the command, which has ended.
func (t *stderrTail) finish(failure error) error {
	_ = t.pipe.Close() // only the command wrote to the pipe, so no data can be lost
	timeout := time.Second
	if failure == nil {
		timeout /= 10
	}
	select {
	case <-t.copied:
	case <-time.After(timeout): // a background process still holds the pipe open
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	text := strings.TrimSpace(strings.ToValidUTF8(strings.ReplaceAll(string(t.lastBytes), "\x00", ""), ""))
	if failure == nil || text == "" {
		return failure
	}
	lines := strings.FieldsFunc(text, func(r rune) bool { return r == '\n' || r == '\r' })
	return fmt.Errorf("%w: %s", failure, strings.Join(lines[max(0, len(lines)-stderrTailLines):], "\n"))
}
