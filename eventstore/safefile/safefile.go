// Package safefile changes files so that the change survives a power cut once the call has returned.
//
// That takes more than syncing a file. A name is part of its directory, so creating, renaming or removing one is durable only
// after that directory has been synced. Every file that Leat keeps is written through this package: TestFilesAreWrittenSafely
// looks for other calls in the source, and TestFilesSurviveAPowerCut checks the system calls of the program.
//
// The usual library, renameio, syncs no directory and does not support Windows.
//
// This package is not part of Leat's public API, and may change in any release.
package safefile

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
)

// Content writes the content of a new file.
type Content func(*os.File) error

// Bytes returns data as the content of a file.
func Bytes(data []byte) Content {
	return func(file *os.File) error {
		_, err := file.Write(data)
		return err
	}
}

// Replace creates or replaces a file atomically: after a crash, it has its old content or the new one. Only its owner can read it.
func Replace(path string, content Content) error {
	draft, err := Draft(path, content)
	if err != nil {
		return err
	}
	if err = Rename(draft, path); err != nil {
		_ = os.Remove(draft) // a leftover draft is harmless
	}
	return err
}

// Draft writes and syncs a temporary file beside path, and returns its name. The caller renames or removes it.
func Draft(path string, content Content) (name string, err error) {
	file, err := os.CreateTemp(filepath.Dir(path), filepath.Base(path)+".*.tmp")
	if err != nil {
		return "", err
	}
	if err := errors.Join(content(file), syncAndClose(file)); err != nil {
		return "", errors.Join(err, os.Remove(file.Name()))
	}
	return file.Name(), nil
}

// Overwrite writes a file in place. Unlike Replace it is not atomic, but it also writes to a pipe or through a symbolic link.
func Overwrite(path string, content Content) error {
	file, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	return syncAfter(errors.Join(content(file), syncAndClose(file)), path)
}

// Rename renames a file or directory within its directory. Its content must be synced already.
func Rename(from, to string) error { return syncAfter(os.Rename(from, to), to) }

// Link gives a synced file a second name. It fails with fs.ErrExist if that name is taken.
func Link(from, to string) error { return syncAfter(os.Link(from, to), to) }

// Remove removes a file.
func Remove(path string) error { return syncAfter(os.Remove(path), path) }

// MkdirAll makes a directory and its missing parents.
func MkdirAll(path string, mode fs.FileMode) error {
	var missing []string
	for dir := filepath.Clean(path); dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		if _, err := os.Stat(dir); !errors.Is(err, fs.ErrNotExist) {
			break
		}
		missing = append(missing, dir)
	}
	err := os.MkdirAll(path, mode)
	for _, dir := range missing {
		err = syncAfter(err, dir)
	}
	return err
}

// Scratch creates a temporary file that disappears when it is closed, even if the process is killed. dir and prefix are those of
// os.CreateTemp.
func Scratch(dir, prefix string) (*os.File, error) { return createScratch(dir, prefix) }

// SyncDir makes the names in a directory durable. Like PostgreSQL, it skips a directory that this user may not open.
func SyncDir(path string) error {
	dir, err := openDirToSync(path)
	if errors.Is(err, fs.ErrPermission) {
		return nil
	} else if err != nil {
		return err
	}
	return syncAndClose(dir)
}

// syncAfter syncs the directory of path, unless the change of that name has failed with err.
func syncAfter(err error, path string) error {
	if err != nil {
		return err
	}
	return SyncDir(filepath.Dir(path))
}

// syncAndClose accepts what cannot be synced: pipes, terminals, and the directories of some network file systems.
func syncAndClose(file *os.File) error {
	err := file.Sync()
	if isUnsyncable(err) {
		err = nil
	}
	return errors.Join(err, file.Close())
}
