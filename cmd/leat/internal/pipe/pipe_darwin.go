package pipe

import (
	"cmp"
	"io/fs"
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

func watch(file *os.File, info fs.FileInfo) (writeEnd, error) {
	fd := int(file.Fd())
	if stat, ok := info.Sys().(*syscall.Stat_t); ok && info.Mode()&fs.ModeNamedPipe != 0 && stat.Dev == 0 { // a named pipe has a device, and no size
		return watchUnread(fd, func() (int, error) { // FIONREAD is always 0 at the write end
			var stat unix.Stat_t
			err := unix.Fstat(fd, &stat)
			return int(stat.Size), err
		}), nil
	}
	// The send buffer of a local socket shrinks by what its peer has not read.
	whole, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_SNDBUF)
	if err != nil || !isLocalSocket(fd) {
		return writeEnd{}, ErrCannotTell
	}
	return watchUnread(fd, func() (int, error) {
		left, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_SNDBUF)
		return whole - left, err
	}), nil
}

// watchUnread trusts a count only if the reader is still there afterwards, because a closed pipe looks empty.
func watchUnread(fd int, countUnread func() (int, error)) writeEnd {
	return writeEnd{awaitEmpty: lookUntil(func() (bool, error) {
		unread, err := countUnread()
		events, pollErr := pollWritable(fd, 0)
		if events&(unix.POLLERR|unix.POLLHUP) != 0 {
			return false, unix.EPIPE
		}
		return unread <= 0, cmp.Or(err, pollErr)
	})}
}
