//go:build !linux && !darwin && !windows

package pipe

import (
	"io/fs"
	"os"
)

func watch(*os.File, fs.FileInfo) (writeEnd, error) { return writeEnd{}, ErrCannotTell }
