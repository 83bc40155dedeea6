package cli

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"sync"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"leat/eventstore/progress"
	"leat/eventstore/supervise"
)

// statusLineDelay is how long the terminal has to be quiet before the status line appears.
const statusLineDelay = 2 * time.Second

// statusLine shows what a command is waiting for, while it prints nothing else and has no progress bar that moves.
type statusLine struct {
	mu        sync.Mutex
	to        io.Writer
	step      *progress.Step // the last report since the last output
	quietFrom time.Time
	midLine   bool // the last output has not ended its line, which the status line would overwrite
	width     int  // of the line on the terminal; 0 if it is not shown
}

// terminalStatus is the status line of the process's terminal.
var terminalStatus = &statusLine{to: os.Stderr}

// showStatusLine shows the progress that is reported to a command's context, until done is called. That is each heartbeat of a
// slow request, or each step of the work that this process does itself.
func showStatusLine(cmd *cobra.Command) (done func()) {
	follows, _ := cmd.Flags().GetBool("follow") // false if the command has no such flag
	if follows || !isTerminal(os.Stderr) {
		return func() {}
	}
	began := time.Now()
	terminalStatus.makeWayFor(nil)
	cmd.SetContext(progress.With(cmd.Context(), terminalStatus.watch))
	ctx, stop := context.WithCancel(cmd.Context())
	var drawing sync.WaitGroup
	drawing.Go(func() {
		for supervise.Sleep(ctx, time.Second) {
			columns, _, _ := term.GetSize(int(os.Stderr.Fd())) // 0 if the terminal does not say
			terminalStatus.draw(began, time.Now(), cmp.Or(columns, 80))
		}
	})
	return func() {
		stop()
		drawing.Wait()
		terminalStatus.makeWayFor(nil)
	}
}

func (s *statusLine) watch(step progress.Step) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.step = &step
}

func (s *statusLine) draw(began, now time.Time, columns int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.step == nil || s.midLine || now.Sub(s.quietFrom) < statusLineDelay {
		return
	}
	text := terminalSafe(cmp.Or(s.step.Name, "the broker is still working"))
	if s.step.Total > 0 {
		text += fmt.Sprintf(": %d%%", 100*s.step.Done/s.step.Total)
	}
	text += fmt.Sprintf(" [%s]", now.Sub(began).Round(time.Second))
	s.width = columns - 1 // a full line would wrap
	fmt.Fprintf(s.to, "\r%-*.*s", s.width, s.width, text)
}

// makeWayFor erases the line before other output. It stays away until the next report.
func (s *statusLine) makeWayFor(output []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.width > 0 {
		fmt.Fprintf(s.to, "\r%*s\r", s.width, "")
	}
	s.width = 0
	s.step = nil
	s.quietFrom = time.Now()
	if len(output) > 0 {
		s.midLine = output[len(output)-1] != '\n'
	}
}

// barWriter draws a progress bar in place of the status line.
type barWriter struct{}

func (barWriter) Write(p []byte) (int, error) {
	terminalStatus.makeWayFor(nil)
	return os.Stderr.Write(p)
}
