//go:build unix

package storage

import (
	"errors"
	"fmt"
	"os"
	"syscall"
)

func (d dirStore) flock(path string, mode int) (unlock func() error, err error) {
	file, err := os.OpenFile(path, mode, 0)
	if err != nil {
		return nil, fmt.Errorf("open the archive: %w", err)
	}
	if err := syscall.Flock(int(file.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); err != nil {
		_ = file.Close() // the file is unused, so the error does not matter
		if errors.Is(err, syscall.EWOULDBLOCK) {
			return nil, fmt.Errorf("%s %w", d, ErrLocked)
		}
		return nil, fmt.Errorf("lock the archive %s: %w", d, err)
	}
	return func() error {
		// Unlock explicitly: a child process that is being started briefly shares the file descriptor, and thus the
		// lock.
		return errors.Join(syscall.Flock(int(file.Fd()), syscall.LOCK_UN), file.Close())
	}, nil
}
