//go:build !linux

package client

import "net"

// sendQueueBytes returns 0, because only Linux is asked for the length of a socket's send queue.
func sendQueueBytes(net.Conn) int { return 0 }
