package chunked

import (
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"sync"
	"time"
)

// progressChecks is how often a blocked write looks at its socket within its timeout.
const progressChecks = 12

type socketKey struct{}

// WithConn is the ConnContext of an http.Server. It lets this package reach the socket of a request.
func WithConn(ctx context.Context, conn net.Conn) context.Context {
	if secure, ok := conn.(*tls.Conn); ok {
		conn = secure.NetConn()
	}
	return context.WithValue(ctx, socketKey{}, conn)
}

// onSocket calls f with the TCP socket of a request's context, if it has an open one.
func onSocket(ctx context.Context, f func(socket int)) {
	conn, ok := ctx.Value(socketKey{}).(*net.TCPConn)
	if !ok {
		return
	}
	if raw, err := conn.SyscallConn(); err == nil {
		_ = raw.Control(func(socket uintptr) { f(int(socket)) }) // the write reports a closed connection
	}
}

// LimitUnsent keeps the kernel from buffering megabytes for a slow client, because they could not be taken back. Bytes
// that are in flight do not count, so it does not limit the throughput of a long link.
//
// Use it only where that matters: a client may pause for any time as long as its response fits into the buffers.
func LimitUnsent(ctx context.Context) {
	onSocket(ctx, func(socket int) { limitUnsent(socket, 2*Bytes) })
}

// Unsent returns how many written bytes the client has not acknowledged, or 0 if that is unknown.
func Unsent(ctx context.Context) (bytes int) {
	onSocket(ctx, func(socket int) { bytes = queuedBytes(socket) })
	return bytes
}

// extendWhileDraining restarts the timeout of a blocked write whenever the client has taken bytes from the kernel's buffer.
// The kernel wakes a writer only when a third of that buffer is free, so a slow client would seem to make no progress.
// Once stop has returned, w is no longer used.
func extendWhileDraining(ctx context.Context, w http.ResponseWriter, timeout time.Duration) (stop func()) {
	d := &drain{}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.timer = time.AfterFunc(timeout/progressChecks, func() { d.check(ctx, w, timeout) })
	return d.stop
}

// drain watches the kernel's buffer during one write.
type drain struct {
	mu      sync.Mutex
	timer   *time.Timer
	stopped bool
	queued  int // bytes in the buffer at the last check; 0 if unknown
}

func (d *drain) check(ctx context.Context, w http.ResponseWriter, timeout time.Duration) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.stopped || ctx.Err() != nil {
		return
	}
	before := d.queued
	onSocket(ctx, func(socket int) { d.queued = queuedBytes(socket) })
	if d.queued < before {
		_ = Extend(ctx, w, timeout) // the write reports a broken connection
	}
	d.timer.Reset(timeout / progressChecks)
}

func (d *drain) stop() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.stopped = true
	d.timer.Stop()
}
