//go:build !linux

package pgsession

import (
	"syscall"
	"time"
)

// tcpUserTimeout does nothing here, because TCP_USER_TIMEOUT exists only on Linux.
func tcpUserTimeout(time.Duration) func(network, address string, c syscall.RawConn) error { return nil }
