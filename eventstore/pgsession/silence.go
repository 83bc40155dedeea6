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

// noResponseError presents itself as a timeout, because for a simple query pgx passes on only timeouts, and reports other
// errors as "conn closed".
type noResponseError string

func (e noResponseError) Error() string {
	return "the connection to the database went silent, " + string(e)
}
func (noResponseError) Unwrap() error   { return net.ErrClosed }
func (noResponseError) Timeout() bool   { return true }
func (noResponseError) Temporary() bool { return false }

const (
	errRequestLost        noResponseError = "although the server responds: check proxies and firewalls"
	errProbesInconclusive noResponseError = "and no other connection could find out whether the server still works on the request"
	errPrimaryChanged     noResponseError = "and another server has become the primary, or this one has restarted"
)

// detectLostRequests makes a new connection fail its request if the request or the response was lost, as when a proxy drops
// the connection but still acknowledges packets. A deadline cannot tell that from a long statement, so it asks the
// server about the session, and falls back on a deadline only if it cannot ask.
func (c *Config) detectLostRequests(config *pgconn.Config, pooled bool) {
	var wire *livenessWatcher
	link, established := c.followPrimary(config)
	build := config.BuildFrontend
	pin := config.AfterConnect
	config.BuildFrontend = func(r io.Reader, w io.Writer) *pgproto3.Frontend {
		wire = &livenessWatcher{r: r, w: w, config: c, tracked: link}
		wire.checking.Store(true) // suppress liveness checks while connecting, when the connect timeout applies
		return build(wire, wire)
	}
	config.AfterConnect = func(ctx context.Context, conn *pgconn.PgConn) error {
		if err := pin(ctx, conn); err != nil {
			return err
		}
		wire.conn = conn.Conn()
		established(conn, serverSessionOf(conn, pooled))
		wire.checking.Store(false)
		return nil
	}
}

// livenessWatcher sits between pgx and the server. Each Read only increments a counter. While requests are active, a timer
// checks that counter every few seconds, and closes the connection if one Read is stuck waiting for a lost response.
type livenessWatcher struct {
	r       io.Reader
	w       io.Writer
	config  *Config
	conn    net.Conn
	tracked *trackedConn

	requestBytes  atomic.Int64  // size of the request in progress; if 0, a blocked Read is only awaiting notifications
	readSequence  atomic.Uint64 // counts the starts and ends of watched reads, so it is odd during one
	checking      atomic.Bool   // a check is scheduled or runs
	noResponseErr atomic.Pointer[noResponseError]
	inCopyFrom    atomic.Bool // the server is in COPY FROM
	copyDoneSent  atomic.Bool // pgx has sent the end of the COPY data

	partialHeader []byte // the beginning of a header that a Read has split
	unreadBytes   int    // unread bytes of the current message
}

func (w *livenessWatcher) Write(request []byte) (int, error) {
	w.requestBytes.Add(int64(len(request)))
	w.copyDoneSent.Store(len(request) > 0 && (request[0] == 'c' || request[0] == 'f')) // a CopyDone or CopyFail message
	return w.w.Write(request)
}

func (w *livenessWatcher) Read(into []byte) (int, error) {
	watched := w.requestBytes.Load() > 0
	if watched {
		w.readSequence.Add(1)
		w.scheduleCheck()
	}
	n, err := w.r.Read(into)
	if watched {
		w.readSequence.Add(1)
	}
	w.trackProtocol(into[:n])
	switch {
	case err == nil:
	case w.noResponseErr.Load() != nil:
		err = *w.noResponseErr.Load()
	case w.tracked.primaryChanged.Load():
		err = errPrimaryChanged
	}
	return n, err
}

// trackProtocol scans bytes from the server for PostgreSQL message headers, to track the connection's protocol state.
func (w *livenessWatcher) trackProtocol(data []byte) {
	for len(data) > w.unreadBytes {
		data = data[w.unreadBytes:]
		w.unreadBytes = 0
		n := min(len(data), headerSize-len(w.partialHeader))
		head := data[:n]
		data = data[n:]
		if n < headerSize {
			if w.partialHeader = append(w.partialHeader, head...); len(w.partialHeader) < headerSize {
				return
			}
			head, w.partialHeader = w.partialHeader, w.partialHeader[:0]
		}
		switch head[0] {
		case 'Z': // a ReadyForQuery message ends the request
			w.requestBytes.Store(0)
			w.inCopyFrom.Store(false)
		case 'G': // a CopyInResponse message starts COPY FROM
			w.inCopyFrom.Store(true)
		}
		w.unreadBytes = max(0, int(binary.BigEndian.Uint32(head[1:]))-(headerSize-1))
	}
	w.unreadBytes -= len(data)
}

// scheduleCheck starts the periodic checks, unless they are already running.
func (w *livenessWatcher) scheduleCheck() {
	if !w.checking.Load() && w.checking.CompareAndSwap(false, true) {
		w.checkLater(blockedRead{readSequence: w.readSequence.Load(), since: time.Now()}, w.config.probeTiming.probeEvery/2)
	}
}

// blockedRead is the state that the liveness checks keep about one blocked Read.
type blockedRead struct {
	readSequence      uint64
	since             time.Time // when the blocked Read was first seen, or the server last seen busy or awaiting data
	sessionSeemedIdle bool      // the last probe found the server session idle or gone
}

func (w *livenessWatcher) checkLater(last blockedRead, after time.Duration) {
	time.AfterFunc(after, func() { w.check(last) })
}

// check closes the connection if two consecutive probes find the session abandoned during one Read, or if all probes
// are inconclusive until the deadline.
func (w *livenessWatcher) check(last blockedRead) {
	if last.readSequence%2 == 0 || w.readSequence.Load() != last.readSequence {
		w.checking.Store(false)
		if w.readSequence.Load()%2 == 1 {
			w.scheduleCheck()
		}
		return
	}
	found := probeSessionActive
	if slowSource := w.inCopyFrom.Load() && !w.copyDoneSent.Load(); !slowSource {
		found = w.probe(last)
	}
	overdue := time.Since(last.since) - uploadTime(w.requestBytes.Load())
	switch {
	case w.readSequence.Load() != last.readSequence:
	case found == probeSessionActive:
		last.since = time.Now()
	case found == probeSessionIdleOrGone && last.sessionSeemedIdle && overdue > 0:
		w.fail(errRequestLost)
		return
	case overdue > w.config.probeTiming.inconclusiveLimit:
		w.fail(errProbesInconclusive)
		return
	}
	last.sessionSeemedIdle = found == probeSessionIdleOrGone
	w.checkLater(last, w.config.probeTiming.probeEvery)
}

func (w *livenessWatcher) probe(last blockedRead) probeResult {
	w.config.probeMu.Lock() // serialize probes, because each opens an extra connection
	defer w.config.probeMu.Unlock()
	if w.readSequence.Load() != last.readSequence || w.tracked.primaryChanged.Load() {
		return probeInconclusive
	}
	return w.config.probe(w.tracked.session)
}

func (w *livenessWatcher) fail(cause noResponseError) {
	w.noResponseErr.Store(&cause)
	_ = w.conn.Close() // the pending Read reports the failure
}
