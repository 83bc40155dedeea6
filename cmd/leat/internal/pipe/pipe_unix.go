//go:build linux || darwin

package pipe

import (
	"errors"
	"time"

	"golang.org/x/sys/unix"
)

// The limits of the pause between two looks at a pipe.
const (
	minPause = 10 * time.Microsecond
	maxPause = 20 * time.Millisecond
)

// lookUntil repeats isEmpty until it is true or fails. The pauses grow with the wait, so a fast reader is hardly delayed, and
// a slow one costs little CPU.
func lookUntil(isEmpty func() (bool, error)) func() error {
	return func() error {
		began := time.Now()
		for {
			if empty, err := isEmpty(); empty || err != nil {
				return err
			}
			pause := unix.NsecToTimeval(min(minPause+time.Since(began)/8, maxPause).Nanoseconds())
			_, _ = unix.Select(0, nil, nil, nil, &pause) // Go's timers would wait for a millisecond; a signal only shortens the pause
		}
	}
}

// pollWritable returns the events of fd, after waiting up to timeout milliseconds for room to write, or without a limit if that is -1.
func pollWritable(fd, timeout int) (events int16, err error) {
	watched := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLOUT}}
	for {
		if _, err := unix.Poll(watched, timeout); !errors.Is(err, unix.EINTR) {
			return watched[0].Revents, err
		}
	}
}

// isLocalSocket reports whether fd is a Unix domain socket. On a network, only the other host knows what its reader has taken.
func isLocalSocket(fd int) bool {
	address, _ := unix.Getsockname(fd) // nil after an error
	_, local := address.(*unix.SockaddrUnix)
	return local
}
