//go:build !linux

package pgsession

import (
	"syscall"
	"time"
)

// giveUpAfter is only possible on Linux.
func giveUpAfter(time.Duration) func(network, address string, c syscall.RawConn) error { return nil }
