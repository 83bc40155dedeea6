package main

import (
	"errors"
	"syscall"
)

const tcpUserTimeout = 18 // TCP_USER_TIMEOUT, which package syscall lacks

// The kernel sends no keep-alives while it waits for a statement to be acknowledged. This option limits that wait.
func init() {
	dialer.Control = func(network, _ string, socket syscall.RawConn) error {
		if network == "unix" {
			return nil
		}
		var failure error
		err := socket.Control(func(fd uintptr) {
			failure = syscall.SetsockoptInt(int(fd), syscall.IPPROTO_TCP, tcpUserTimeout, 30_000)
		})
		return errors.Join(err, failure)
	}
}
