package cli

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"

	"github.com/spf13/cobra"
	"golang.org/x/sys/windows"
)

// jsonArgumentAdvice says how to get JSON past the shell. Single quotes do not help: cmd passes them on, and PowerShell before 7.3
// drops the double quotes between them.
const jsonArgumentAdvice = "cmd and PowerShell can drop the quotes in an argument, so pass JSON with --file"

// flagsThatNeedUnix lists the commands that cannot run on Windows, each with the flag that makes it so. "" stands for the whole
// command. They need the signals, the process groups or the file locks of Unix.
var flagsThatNeedUnix = map[string]string{"serve": "", "sandbox": "", "archive": "to", "erase": "archive", "restore": "data", "consume": "exec"}

// checkSystem refuses a command that this system cannot run.
func checkSystem(cmd *cobra.Command, _ []string) error {
	name := canonicalCommandPath(cmd)
	flag, listed := flagsThatNeedUnix[name]
	switch {
	case listed && flag == "":
		return needsWSLError(name)
	case listed && cmd.Flags().Changed(flag):
		return needsWSLError(name + " --" + flag)
	default:
		return nil
	}
}

func needsWSLError(command string) error {
	return &exitError{exitUsage, fmt.Sprintf("leat %s does not run on Windows: use the Linux program in WSL", command)}
}

// useOwnProcessGroup refuses, because Windows has no signal that asks a command and its children to end.
func useOwnProcessGroup(*exec.Cmd) error { return needsWSLError("consume --exec") }

// hasLostReader is only needed for consume --exec.
func hasLostReader(io.Writer) bool { return false }

// isBrokenPipe reports whether a write has failed because the reader has closed the pipe.
func isBrokenPipe(err error) bool {
	return errors.Is(err, windows.ERROR_NO_DATA) || errors.Is(err, windows.ERROR_BROKEN_PIPE) || errors.Is(err, windows.ERROR_PIPE_NOT_CONNECTED)
}

// othersHaveAccess cannot tell, because a file's mode says nothing on Windows. A file has the access list of its folder, and the
// default folder is private.
func othersHaveAccess(fs.FileInfo) bool { return false }

// lockForReplacing waits until no other leat is replacing a file. The lock is on an empty file beside it, and ends when that is closed.
func lockForReplacing(path string) (io.Closer, error) {
	lock, err := os.OpenFile(path+".lock", os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	if err := windows.LockFileEx(windows.Handle(lock.Fd()), windows.LOCKFILE_EXCLUSIVE_LOCK, 0, 1, 0, new(windows.Overlapped)); err != nil {
		return nil, errors.Join(fmt.Errorf("lock %s: %w", lock.Name(), err), lock.Close())
	}
	return lock, nil
}
