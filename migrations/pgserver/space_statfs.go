//go:build linux || darwin

package pgserver

import (
	"fmt"
	"syscall"
)

// diskSpace returns the size of the disk with a folder, and its free part, in bytes. Both are 0 on
// systems where that is not known.
func diskSpace(dir string) (total, free int64, err error) {
	var disk syscall.Statfs_t
	if err := syscall.Statfs(dir, &disk); err != nil {
		return 0, 0, fmt.Errorf("look at the disk of %s: %w", dir, err)
	}
	used := disk.Blocks - disk.Bfree // the total is used + available, which leaves out the blocks reserved for root
	blockSize := uint64(disk.Bsize)
	return int64((used + disk.Bavail) * blockSize), int64(disk.Bavail * blockSize), nil
}
