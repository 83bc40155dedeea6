package amqp

import (
	"context"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"leat/api/amqp/internal/codec"
	"leat/api/internal/chunked"
	"leat/eventstore/readbudget"
)

// frameWriter writes frames to a client. Frames queued during a write are coalesced into the next, so a busy connection
// needs few system calls and an idle one needs no goroutine.
type frameWriter struct {
	conn        net.Conn
	client      readbudget.Client
	lastWriteAt atomic.Int64 // time of the last write

	mu             sync.Mutex
	spaceAvailable sync.Cond
	queuedFrames   []byte // frames for the next write
	spareBuffer    []byte
	writing        bool
	closed         bool
}

const (
	maxUnsentBytes     = 1 << 20  // maximum bytes buffered for a slow client
	maxIdleBufferBytes = 16 << 10 // capacity of a buffer that an idle connection keeps
)

func newFrameWriter(conn net.Conn) *frameWriter {
	o := &frameWriter{conn: conn}
	o.spaceAvailable.L = &o.mu
	socket := chunked.WithConn(context.Background(), conn)
	o.client.Unsent = func() int { return chunked.Unsent(socket) }
	o.client.Interrupt = func() { _ = conn.SetDeadline(time.Now()) } // fails only if the connection is closed
	return o
}

// send queues frames for writing. It blocks while the number of unsent bytes exceeds the given limit.
func (o *frameWriter) send(most int, frames func(b []byte) []byte) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for len(o.queuedFrames) > most && !o.closed {
		o.spaceAvailable.Wait()
	}
	if o.closed {
		return
	}
	o.queuedFrames = frames(o.queuedFrames)
	if o.writing || len(o.queuedFrames) == 0 {
		return
	}
	o.writing = true
	if o.writeQueued() {
		go o.drainLoop()
	}
}

// drainLoop writes the frames that were queued during a sender's write. It may never run out of frames, so it has its own
// goroutine.
func (o *frameWriter) drainLoop() {
	o.mu.Lock()
	defer o.mu.Unlock()
	for o.writeQueued() {
	}
}

// writeQueued writes the queued frames, and reports whether more were queued meanwhile. The caller holds mu.
func (o *frameWriter) writeQueued() (more bool) {
	b := o.queuedFrames
	o.queuedFrames = o.spareBuffer[:0]
	o.spareBuffer = nil
	o.mu.Unlock()
	o.client.BeginWrite()
	_, err := o.conn.Write(b)
	o.client.EndWrite()
	o.lastWriteAt.Store(time.Now().UnixNano())
	o.mu.Lock()
	o.closed = o.closed || err != nil
	if cap(b) <= maxIdleBufferBytes {
		o.spareBuffer = b
	}
	o.spaceAvailable.Broadcast()
	if len(o.queuedFrames) > 0 && !o.closed {
		return true
	}
	o.writing = false
	if cap(o.queuedFrames) > maxIdleBufferBytes {
		o.queuedFrames = nil
	}
	return false
}

// sendHeartbeat sends a heartbeat, unless earlier output is still unsent.
func (o *frameWriter) sendHeartbeat() {
	if o.mu.TryLock() {
		idle := !o.writing && !o.closed
		o.mu.Unlock()
		if idle {
			go o.send(maxUnsentBytes, func(b []byte) []byte { return append(b, codec.Heartbeat...) })
		}
	}
}

// close wakes the senders that wait for room.
func (o *frameWriter) close() {
	o.mu.Lock()
	o.closed = true
	o.spaceAvailable.Broadcast()
	o.mu.Unlock()
}
