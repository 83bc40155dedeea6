package pipe

import (
	"cmp"
	"errors"
	"io/fs"
	"os"

	"golang.org/x/sys/unix"
)

func watch(file *os.File, info fs.FileInfo) (writeEnd, error) {
	fd := int(file.Fd())
	if info.Mode()&fs.ModeNamedPipe != 0 {
		return watchPipe(fd), nil
	}
	if _, err := unix.IoctlGetInt(fd, unix.SIOCOUTQ); err != nil || !isLocalSocket(fd) {
		return writeEnd{}, ErrCannotTell
	}
	return writeEnd{awaitEmpty: lookUntil(func() (bool, error) { return isSocketEmpty(fd) })}, nil
}

// watchPipe shrinks the pipe to one page. It then has room only while it is empty, so poll returns just when the reader has
// taken the last byte. If the pipe cannot be shrunk, poll returns at once, and lookUntil does the waiting.
func watchPipe(fd int) writeEnd {
	end := writeEnd{awaitEmpty: lookUntil(func() (bool, error) { return isPipeEmpty(fd) })}
	if size, err := unix.FcntlInt(uintptr(fd), unix.F_GETPIPE_SZ, 0); err == nil {
		_, _ = unix.FcntlInt(uintptr(fd), unix.F_SETPIPE_SZ, os.Getpagesize())
		end.restore = func() { _, _ = unix.FcntlInt(uintptr(fd), unix.F_SETPIPE_SZ, size) } // a small pipe is only slower
	}
	// A command that ends while it waits for room would leave half a line, which spoils the next writer's line.
	end.makeRoom = func(bytes int) (undo func()) {
		if bytes <= os.Getpagesize() {
			return func() {}
		}
		_, _ = unix.FcntlInt(uintptr(fd), unix.F_SETPIPE_SZ, bytes) // beyond the system's limit, the write takes several steps
		return func() { _, _ = unix.FcntlInt(uintptr(fd), unix.F_SETPIPE_SZ, os.Getpagesize()) }
	}
	return end
}

// takeTurn waits until no other process writes to the pipe in its turn. It takes a record lock, which belongs to the process: one
// of flock would be shared by all who have inherited the pipe. Where the kernel refuses it, a lone writer still works.
func takeTurn(file *os.File) (end func()) {
	lock := func(kind int16) error { return unix.FcntlFlock(file.Fd(), unix.F_SETLKW, &unix.Flock_t{Type: kind}) }
	for errors.Is(lock(unix.F_WRLCK), unix.EINTR) {
		continue
	}
	return func() { _ = lock(unix.F_UNLCK) }
}

// isPipeEmpty relies on a pipe keeping its unread bytes after the reader has closed it.
func isPipeEmpty(fd int) (bool, error) {
	events, pollErr := pollWritable(fd, -1)
	unread, err := unix.IoctlGetInt(fd, unix.TIOCINQ) // FIONREAD
	if unread > 0 && events&unix.POLLERR != 0 {
		return false, unix.EPIPE
	}
	return unread == 0, cmp.Or(pollErr, err)
}

// isSocketEmpty looks for an error last. A reader that closes its socket also empties it, but first sets ECONNRESET if
// anything was unread.
func isSocketEmpty(fd int) (bool, error) {
	unread, err := unix.IoctlGetInt(fd, unix.SIOCOUTQ)
	events, pollErr := pollWritable(fd, 0)
	if events&unix.POLLERR != 0 {
		return false, unix.EPIPE
	}
	return unread == 0, cmp.Or(err, pollErr)
}
