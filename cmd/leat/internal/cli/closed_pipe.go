package cli

import (
	"errors"
	"fmt"
	"os"
	"os/signal"
	"syscall"
	"time"

	"leat/cmd/leat/internal/pipe"
)

// errClosedPipe ends leat silently, with the exit code that a shell reports after SIGPIPE.
var errClosedPipe = errors.New("the reader of the output has closed it")

// catchSIGPIPE makes a write to a closed stdout or stderr fail instead of killing the process, until restore is called. A
// command can then settle or commit its messages before it exits.
func catchSIGPIPE() (restore func()) {
	caught := make(chan os.Signal, 1)
	signal.Notify(caught, syscall.SIGPIPE)
	return func() { signal.Stop(caught) }
}

// pipeGrace is how long the reader of a pipe has to take the last line after an interruption. Without it, even a fast reader
// could get a message that is not settled.
const pipeGrace = 200 * time.Millisecond

// outputPipe returns the writer for messages that are settled once they are printed, or nil if the output is no pipe.
func (p printer) outputPipe() (*pipe.Writer, error) {
	file, ok := unwrapEscaper(p.out).(*os.File)
	if !ok {
		return nil, nil
	}
	w, err := pipe.NewWriter(p.out, file)
	if err != nil {
		return nil, fmt.Errorf("%w, so messages could be lost: write to a file, or to an ordinary pipe", err)
	}
	return w, nil
}

// writeLines prints messages that are not settled by that. It waits for its turn, because others may share its pipe.
func (p printer) writeLines(text []byte) error {
	if file, ok := unwrapEscaper(p.out).(*os.File); ok {
		return pipe.WriteInTurn(p.out, file, text)
	}
	_, err := p.out.Write(text)
	return err
}
