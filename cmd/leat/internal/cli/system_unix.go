//go:build unix

package cli

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"
)

// jsonArgumentAdvice says how to get JSON past the shell.
const jsonArgumentAdvice = `in a shell, put JSON in single quotes, as in '{"order": 1}'`

// checkSystem refuses a command that this system cannot run. Here it can run all.
func checkSystem(*cobra.Command, []string) error { return nil }

// useOwnProcessGroup keeps the terminal's Ctrl-C from a command, so that it can finish. When its context ends, the whole group gets
// SIGTERM.
func useOwnProcessGroup(cmd *exec.Cmd) error {
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGTERM) }
	return nil
}

// isBrokenPipe reports whether a write has failed because the reader has closed the pipe.
func isBrokenPipe(err error) bool { return errors.Is(err, syscall.EPIPE) }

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

func othersHaveAccess(file fs.FileInfo) bool { return file.Mode().Perm()&0o077 != 0 }

// lockForReplacing waits until no other leat is replacing a file. The lock is on the directory, and ends when it is closed.
func lockForReplacing(path string) (io.Closer, error) {
	dir, err := os.Open(filepath.Dir(path))
	if err != nil {
		return nil, err
	}
	_ = syscall.Flock(int(dir.Fd()), syscall.LOCK_EX) // NFS cannot lock a directory; the file stays whole without the lock
	return dir, nil
}
