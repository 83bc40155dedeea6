package client

import (
	"net"
	"syscall"
	"unsafe"
)

// sendQueueBytes returns how many of the bytes written to conn its peer has not acknowledged, or 0 if that is unknown.
func sendQueueBytes(conn net.Conn) int {
	socket, ok := conn.(syscall.Conn)
	if !ok {
		return 0
	}
	raw, err := socket.SyscallConn()
	if err != nil {
		return 0
	}
	var queued int32 // stays 0 after an error
	_ = raw.Control(func(fd uintptr) {
		//nolint:gosec // package syscall has no wrapper for this ioctl
		_, _, _ = syscall.Syscall(syscall.SYS_IOCTL, fd, syscall.TIOCOUTQ, uintptr(unsafe.Pointer(&queued)))
	})
	return int(queued)
}
