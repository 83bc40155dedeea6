package pgsession

import (
	"context"
	"encoding/binary"
	"io"
	"net"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"
)

// silenceError presents itself as a timeout, because for a simple query pgx passes on only timeouts, and reports other
// errors as "conn closed".
type silenceError string

func (e silenceError) Error() string {
	return "the connection to the database went silent, " + string(e)
}
func (silenceError) Unwrap() error   { return net.ErrClosed }
func (silenceError) Timeout() bool   { return true }
func (silenceError) Temporary() bool { return false }

const (
	errAbandoned silenceError = "although the server responds: check proxies and firewalls"
	errOverdue   silenceError = "and no other connection could find out whether the server still works on the request"
	errReplaced  silenceError = "and another server has become the primary, or this one has restarted"
)

// watchSilence makes a new connection fail its request if the request or the response was lost, as when a proxy drops
// the connection but still acknowledges packets. A deadline cannot tell that from a long statement, so it asks the
// server about the session, and falls back on a deadline only if it cannot ask.
func (c *Config) watchSilence(config *pgconn.Config, pooled bool) {
	var wire *watchedWire
	link, established := c.followPrimary(config)
	build, pin := config.BuildFrontend, config.AfterConnect
	config.BuildFrontend = func(r io.Reader, w io.Writer) *pgproto3.Frontend {
		wire = &watchedWire{r: r, w: w, config: c, link: link}
		wire.checking.Store(true) // suppress liveness checks while connecting, when the connect timeout applies
		return build(wire, wire)
	}
	config.AfterConnect = func(ctx context.Context, conn *pgconn.PgConn) error {
		if err := pin(ctx, conn); err != nil {
			return err
		}
		wire.conn = conn.Conn()
		established(conn, sessionOf(conn, pooled))
		wire.checking.Store(false)
		return nil
	}
}

// watchedWire sits between pgx and the server. Each Read only increments a counter. While requests are active, a timer
// checks that counter every few seconds, and closes the connection if one Read is stuck waiting for a lost response.
type watchedWire struct {
	r      io.Reader
	w      io.Writer
	config *Config
	conn   net.Conn
	link   *link

	sent     atomic.Int64  // size of the request in progress; if 0, a blocked Read is only awaiting notifications
	reads    atomic.Uint64 // counts the starts and ends of watched reads, so it is odd during one
	checking atomic.Bool   // a check is scheduled or runs
	silent   atomic.Pointer[silenceError]
	copying  atomic.Bool // the server is in COPY FROM
	copied   atomic.Bool // pgx has sent the end of the COPY data

	head        []byte // the beginning of a header that a Read has split
	unreadBytes int    // unread bytes of the current message
}

func (w *watchedWire) Write(request []byte) (int, error) {
	w.sent.Add(int64(len(request)))
	w.copied.Store(len(request) > 0 && (request[0] == 'c' || request[0] == 'f')) // a CopyDone or CopyFail message
	return w.w.Write(request)
}

func (w *watchedWire) Read(into []byte) (int, error) {
	watched := w.sent.Load() > 0
	if watched {
		w.reads.Add(1)
		w.schedule()
	}
	n, err := w.r.Read(into)
	if watched {
		w.reads.Add(1)
	}
	w.trackProtocol(into[:n])
	switch {
	case err == nil:
	case w.silent.Load() != nil:
		err = *w.silent.Load()
	case w.link.replaced.Load():
		err = errReplaced
	}
	return n, err
}

// trackProtocol scans bytes from the server for PostgreSQL message headers, to track the connection's protocol state.
func (w *watchedWire) trackProtocol(data []byte) {
	for len(data) > w.unreadBytes {
		data, w.unreadBytes = data[w.unreadBytes:], 0
		n := min(len(data), headerSize-len(w.head))
		head := data[:n]
		if data = data[n:]; n < headerSize {
			if w.head = append(w.head, head...); len(w.head) < headerSize {
				return
			}
			head, w.head = w.head, w.head[:0]
		}
		switch head[0] {
		case 'Z': // a ReadyForQuery message ends the request
			w.sent.Store(0)
			w.copying.Store(false)
		case 'G': // a CopyInResponse message starts COPY FROM
			w.copying.Store(true)
		}
		w.unreadBytes = max(0, int(binary.BigEndian.Uint32(head[1:]))-(headerSize-1))
	}
	w.unreadBytes -= len(data)
}

// schedule starts the periodic checks, unless they are already running.
func (w *watchedWire) schedule() {
	if !w.checking.Load() && w.checking.CompareAndSwap(false, true) {
		w.checkLater(wait{read: w.reads.Load(), since: time.Now()}, w.config.timeout.probeEvery/2)
	}
}

// wait is the state that the liveness checks keep about one blocked Read.
type wait struct {
	read    uint64
	since   time.Time // when the blocked Read was first seen, or the server last seen busy or awaiting data
	suspect bool      // the last probe found the server session idle or gone
}

func (w *watchedWire) checkLater(last wait, after time.Duration) {
	time.AfterFunc(after, func() { w.check(last) })
}

// check closes the connection if two consecutive probes find the session abandoned during one Read, or if all probes
// are inconclusive until the deadline.
func (w *watchedWire) check(last wait) {
	if last.read%2 == 0 || w.reads.Load() != last.read {
		w.checking.Store(false)
		if w.reads.Load()%2 == 1 {
			w.schedule()
		}
		return
	}
	found := working
	if slowSource := w.copying.Load() && !w.copied.Load(); !slowSource {
		found = w.probe(last)
	}
	overdue := time.Since(last.since) - uploadTime(w.sent.Load())
	switch {
	case w.reads.Load() != last.read:
	case found == working:
		last.since = time.Now()
	case found == abandoned && last.suspect && overdue > 0:
		w.fail(errAbandoned)
		return
	case overdue > w.config.timeout.inconclusiveLimit:
		w.fail(errOverdue)
		return
	}
	last.suspect = found == abandoned
	w.checkLater(last, w.config.timeout.probeEvery)
}

func (w *watchedWire) probe(last wait) probeResult {
	w.config.probing.Lock() // serialize probes, because each opens an extra connection
	defer w.config.probing.Unlock()
	if w.reads.Load() != last.read || w.link.replaced.Load() {
		return unknown
	}
	return w.config.probe(w.link.session)
}

func (w *watchedWire) fail(cause silenceError) {
	w.silent.Store(&cause)
	_ = w.conn.Close() // the pending Read reports the failure
}
