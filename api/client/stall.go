package client

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// stallSeconds is how long an attempt to publish may make no progress. It exceeds the broker's 30 s wait for a
	// locked stream.
	stallSeconds = 45
	// progressBytes is the size of the pieces in which a request's body counts as progress.
	progressBytes = 32 << 10
	// probeTimeout is how long a connection gets to show that it is alive, after an attempt has stalled.
	probeTimeout = 2 * time.Second
	// pingAfter is how long an HTTP/2 connection may be silent before it gets a ping. The response has the rest of
	// stallSeconds, which is the larger part, because on a slow link a ping waits behind an upload.
	pingAfter = 15 * time.Second
)

var errStalled = fmt.Errorf("no progress for %d s: %w", stallSeconds, context.DeadlineExceeded)

// pingSilentConnections makes a transport close an HTTP/2 connection that has been silent for stallSeconds. A cancelled call
// leaves such a connection in use, so all later calls would fail until the kernel gives up.
func pingSilentConnections(t *http.Transport) {
	if t.HTTP2 == nil {
		t.HTTP2 = &http.HTTP2Config{}
	}
	if t.HTTP2.SendPingTimeout == 0 { // the program may have set it on http.DefaultTransport
		t.HTTP2.SendPingTimeout = pingAfter
		t.HTTP2.PingTimeout = stallSeconds*time.Second - pingAfter
	}
}

// attemptFunc sends one request: it is call or callUnlessStalled.
type attemptFunc[T any] func(context.Context, *Client, request) (T, error)

// callUnlessStalled is like call, but gives up once the request has made no progress for stallSeconds. The client's
// next request then uses a new connection.
func callUnlessStalled[T any](ctx context.Context, c *Client, r request) (T, error) {
	attempt, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	r.watch = newStallWatch(func() { cancel(errStalled) })
	defer r.watch.stop()
	reply, err := call[T](httptrace.WithClientTrace(attempt, r.watch.trace()), c, r)
	if err == nil || !errors.Is(context.Cause(attempt), errStalled) {
		return reply, err
	}
	// Idle connections lead to the same host. A caller's own transport may not close them, and HTTP/2 keeps using the
	// connection of a cancelled request, so probe what is left.
	c.http.CloseIdleConnections()
	for c.retireConnection(ctx) {
		continue
	}
	return reply, fmt.Errorf("call %s: %w", r.methodAndPath(), errStalled)
}

// retireConnection takes the connection that the next request would use out of the pool, and reports whether it was a
// dead one. A live HTTP/2 connection stays open until its other calls have ended.
func (c *Client) retireConnection(ctx context.Context) (wasDead bool) {
	var reused atomic.Pointer[net.Conn]
	probe, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	probe = httptrace.WithClientTrace(probe, &httptrace.ClientTrace{GotConn: func(got httptrace.GotConnInfo) {
		if got.Reused {
			reused.Store(&got.Conn)
		}
	}})
	response, err := c.send(probe, request{method: http.MethodGet, path: []string{"livez"}, headers: http.Header{"Connection": {"close"}}})
	if err == nil {
		drainBody(response)
		return false
	}
	conn := reused.Load()
	if conn == nil || probe.Err() == nil || ctx.Err() != nil {
		return false
	}
	_ = belowTLS(*conn).Close() // TLS would wait to send its alert
	return true
}

// belowTLS returns the connection that carries a TLS connection, or else conn itself.
func belowTLS(conn net.Conn) net.Conn {
	for {
		wrapper, ok := conn.(interface{ NetConn() net.Conn })
		if !ok {
			return conn
		}
		conn = wrapper.NetConn()
	}
}

// stallWatch looks at a request once a second. The request makes progress while the transport takes its body, the
// peer acknowledges what the kernel has buffered of it, or the response arrives.
type stallWatch struct {
	onStall func()
	moved   atomic.Bool // bytes of a body were read since the last look

	mu           sync.Mutex
	timer        *time.Timer // nil after stop
	conn         net.Conn    // nil once the peer has the whole request
	written      bool        // the transport has written the whole request
	queuedBytes  int         // the length of the kernel's send queue at the last look
	quietSeconds int
}

func newStallWatch(onStall func()) *stallWatch {
	w := &stallWatch{onStall: onStall}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.timer = time.AfterFunc(time.Second, w.look)
	return w
}

func (w *stallWatch) stop() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.timer.Stop()
	w.timer = nil
}

func (w *stallWatch) trace() *httptrace.ClientTrace {
	return &httptrace.ClientTrace{
		GotConn: func(got httptrace.GotConnInfo) {
			w.mu.Lock()
			defer w.mu.Unlock()
			w.conn = belowTLS(got.Conn)
			w.written = false
		},
		WroteRequest: func(httptrace.WroteRequestInfo) {
			w.mu.Lock()
			defer w.mu.Unlock()
			w.written = true
		},
	}
}

func (w *stallWatch) look() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.timer == nil {
		return
	}
	w.quietSeconds++
	if drained := w.sendQueueShrank(); w.moved.Swap(false) || drained {
		w.quietSeconds = 0
	}
	if w.quietSeconds >= stallSeconds {
		w.onStall()
		return
	}
	w.timer.Reset(time.Second)
}

// sendQueueShrank reports whether the peer has acknowledged bytes since the last look. The caller holds mu.
func (w *stallWatch) sendQueueShrank() bool {
	if w.conn == nil {
		return false
	}
	before := w.queuedBytes
	w.queuedBytes = sendQueueBytes(w.conn)
	if w.written && w.queuedBytes == 0 {
		w.conn = nil // with HTTP/2, any further bytes belong to other requests
	}
	return w.queuedBytes < before
}

// watchRequest makes the reads of a large body count as progress. It leaves a small body alone, which net/http then
// sends in one write with the headers.
func (w *stallWatch) watchRequest(req *http.Request) {
	if req.ContentLength <= progressBytes {
		return
	}
	req.Body = watchedBody{req.Body, w}
	getBody := req.GetBody
	req.GetBody = func() (io.ReadCloser, error) {
		body, err := getBody()
		return watchedBody{body, w}, err
	}
}

// watchedBody is the body of a request or response, whose reads count as progress.
type watchedBody struct {
	io.ReadCloser
	watch *stallWatch
}

func (b watchedBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p[:min(len(p), progressBytes)])
	b.watch.moved.Store(true)
	return n, err
}
