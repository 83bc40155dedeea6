//go:build !linux

package pgsession

import (
	"syscall"
	"time"
)

// giveUpAfter does nothing here, because TCP_USER_TIMEOUT exists only on Linux.
func giveUpAfter(time.Duration) func(network, address string, c syscall.RawConn) error { return nil }
