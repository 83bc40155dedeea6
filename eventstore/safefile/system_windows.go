package safefile

import (
	"cmp"
	"crypto/rand"
	"errors"
	"os"
	"path/filepath"

	"golang.org/x/sys/windows"
)

// openDirToSync asks for the right to write, without which Windows does not flush a directory.
func openDirToSync(path string) (*os.File, error) {
	return os.OpenFile(path, os.O_WRONLY|windows.O_FILE_FLAG_BACKUP_SEMANTICS, 0)
}

// isUnsyncable recognizes the responses of a console, and of a device or file system that cannot flush.
func isUnsyncable(err error) bool {
	return errors.Is(err, windows.ERROR_INVALID_HANDLE) || errors.Is(err, windows.ERROR_INVALID_FUNCTION) || errors.Is(err, errors.ErrUnsupported)
}

// createScratch leaves the removal to Windows, because a file cannot be removed while it is open.
func createScratch(dir, prefix string) (*os.File, error) {
	name := filepath.Join(cmp.Or(dir, os.TempDir()), prefix+rand.Text())
	return os.OpenFile(name, os.O_RDWR|os.O_CREATE|os.O_EXCL|windows.O_FILE_FLAG_DELETE_ON_CLOSE, 0o600)
}
