package pipe

import (
	"fmt"
	"io/fs"
	"os"
	"unsafe"

	"golang.org/x/sys/windows"
)

// localInformation is FILE_PIPE_LOCAL_INFORMATION of ntifs.h.
type localInformation struct {
	_     [8]uint32
	state uint32
	_     uint32
}

const (
	localInformationClass = 24 // FilePipeLocalInformation
	connectedState        = 3  // FILE_PIPE_CONNECTED_STATE
)

func watch(file *os.File, _ fs.FileInfo) (writeEnd, error) {
	return writeEnd{awaitEmpty: func() error { return awaitEmpty(windows.Handle(file.Fd())) }}, nil
}

// awaitEmpty flushes the pipe, which waits until the reader has taken everything. It trusts that only if the reader is still
// there afterwards, because a closed pipe looks empty.
func awaitEmpty(pipe windows.Handle) error {
	if err := windows.FlushFileBuffers(pipe); err != nil {
		return fmt.Errorf("wait for the reader: %w", err)
	}
	var info localInformation
	//nolint:gosec // package windows has no type for this class of information
	buffer := (*byte)(unsafe.Pointer(&info))
	if err := windows.NtQueryInformationFile(pipe, new(windows.IO_STATUS_BLOCK), buffer, uint32(unsafe.Sizeof(info)), localInformationClass); err != nil {
		return fmt.Errorf("%w: %w", ErrCannotTell, err)
	}
	if info.state != connectedState {
		return windows.ERROR_BROKEN_PIPE
	}
	return nil
}
