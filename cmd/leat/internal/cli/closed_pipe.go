package cli

import (
	"errors"
	"io"
	"os"
	"os/signal"
	"syscall"

	"golang.org/x/sys/unix"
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

// hasLostReader reports whether w is a pipe, a socket or a terminal whose other end is closed. It writes nothing.
func hasLostReader(w io.Writer) bool {
	file, ok := w.(*os.File)
	if !ok {
		return false
	}
	watched := []unix.PollFd{{Fd: int32(file.Fd()), Events: unix.POLLOUT}}
	_, err := unix.Poll(watched, 0)
	return err == nil && watched[0].Revents&(unix.POLLERR|unix.POLLHUP) != 0
}
