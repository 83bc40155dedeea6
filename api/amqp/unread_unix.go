//go:build unix

package amqp

import "syscall"

// hasUnread reports whether a read would return bytes at once. Behind TLS, that cannot be known.
func (c *connection) hasUnread() bool {
	socket, plain := c.conn.(syscall.Conn)
	if !plain {
		return false
	}
	raw, err := socket.SyscallConn()
	if err != nil {
		return false
	}
	n := 0
	err = raw.Control(func(fd uintptr) {
		n, _, _ = syscall.Recvfrom(int(fd), make([]byte, 1), syscall.MSG_PEEK) // Go's sockets do not block; n is -1 on an error
	})
	return err == nil && n > 0
}
