//go:build !unix

package amqp

func (*connection) hasUnread() bool { return false }
