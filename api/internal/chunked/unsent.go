package chunked

import (
	"context"
	"crypto/tls"
	"net"
	"net/http"
)

type connKey struct{}

// WithConn is the ConnContext of an http.Server. LimitUnsent needs it.
func WithConn(ctx context.Context, conn net.Conn) context.Context {
	return context.WithValue(ctx, connKey{}, conn)
}

// LimitUnsent keeps the kernel from buffering megabytes for a slow client. They could not be taken back, and the kernel
// wakes a blocked writer only when a third of its buffer is free, so the client would seem to make no progress.
// It does nothing where the system or the connection has no such limit.
func LimitUnsent(r *http.Request) {
	conn, _ := r.Context().Value(connKey{}).(net.Conn)
	if secure, ok := conn.(*tls.Conn); ok {
		conn = secure.NetConn()
	}
	socket, ok := conn.(*net.TCPConn)
	if !ok {
		return
	}
	if raw, err := socket.SyscallConn(); err == nil {
		_ = raw.Control(limitUnsent) // the next write reports a closed connection
	}
}
