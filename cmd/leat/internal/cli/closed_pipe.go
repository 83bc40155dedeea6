package cli

import (
	"errors"
	"os"
	"os/signal"
	"syscall"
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
