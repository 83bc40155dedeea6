package pgsession

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"
)

// probeEvery is how often the server is asked about a session whose response is overdue.
const probeEvery = 10 * time.Second

var errSilent = errors.New("the connection to the database went silent, although the server responds: check proxies and firewalls")

// watchSilence makes one new connection fail its request if the request or the response was lost. A proxy can drop a
// connection and still acknowledge its packets, and a timeout could not tell that from a long statement.
//
// A standby's session is not watched, because its address may lead the probe to another standby. Nor is a batch under
// default_query_exec_mode=exec, which pgx writes past the frontend.
func (c *Config) watchSilence(config *pgconn.Config) {
	var wire *watchedWire
	build, pin := config.BuildFrontend, config.AfterConnect
	config.BuildFrontend = func(r io.Reader, w io.Writer) *pgproto3.Frontend {
		wire = &watchedWire{r: r, w: w, config: c}
		return build(wire, wire)
	}
	config.AfterConnect = func(ctx context.Context, conn *pgconn.PgConn) error {
		if err := pin(ctx, conn); err != nil {
			return err
		}
		if conn.ParameterStatus("in_hot_standby") == "off" {
			wire.conn, wire.pid = conn.Conn(), conn.PID()
			wire.timer = time.AfterFunc(time.Hour, wire.check)
			wire.timer.Stop()
		}
		return nil
	}
}

const workingSQL = `-- pgsession.working
select pg_is_in_recovery() or exists (
    select from pg_catalog.pg_stat_activity a where a.pid = $1::bigint and a.wait_event_type is distinct from 'Client')`

// abandoned reports whether the primary confirms that a session is gone, or waits for its client.
func (c *Config) abandoned(pid uint32) bool {
	ctx, cancel := context.WithTimeout(context.Background(), connectWithin)
	defer cancel()
	conn, err := c.Connect(ctx, "leat probe")
	if err != nil {
		return false
	}
	defer conn.Close(ctx)
	var working bool
	return conn.QueryRow(ctx, workingSQL, int64(pid)).Scan(&working) == nil && !working
}

// watchedWire sits between pgx and the server. It closes the connection if two probes in a row find the session
// abandoned while pgx waits in the same Read for a response.
type watchedWire struct {
	r      io.Reader
	w      io.Writer
	config *Config
	conn   net.Conn
	pid    uint32
	timer  *time.Timer // nil: not watched

	requested atomic.Bool   // a request has no ReadyForQuery yet; otherwise a Read waits for notifications
	reads     atomic.Uint64 // counts the starts and ends of watched reads, so it is odd during one
	suspect   atomic.Uint64 // reads at the last probe, if that found the session abandoned
	silent    atomic.Bool
	copying   atomic.Bool // the server is in COPY FROM,
	copied    atomic.Bool // and pgx has sent the end of the data

	head []byte
	left int // unread bytes of the current message
}

func (w *watchedWire) Write(request []byte) (int, error) {
	w.requested.Store(true)
	w.copied.Store(len(request) > 0 && (request[0] == 'c' || request[0] == 'f')) // CopyDone, CopyFail
	return w.w.Write(request)
}

func (w *watchedWire) Read(into []byte) (int, error) {
	if w.timer != nil && w.requested.Load() {
		w.reads.Add(1)
		w.timer.Reset(w.config.probeEvery)
		defer w.timer.Stop()
		defer w.reads.Add(1)
	}
	n, err := w.r.Read(into)
	w.follow(into[:n])
	if err != nil && w.silent.Load() {
		err = fmt.Errorf("%w: %w", errSilent, net.ErrClosed)
	}
	return n, err
}

// follow notes the types of the messages that begin in data.
func (w *watchedWire) follow(data []byte) {
	for len(data) > w.left {
		data, w.left = data[w.left:], 0
		n := min(len(data), header-len(w.head))
		if w.head, data = append(w.head, data[:n]...), data[n:]; len(w.head) < header {
			return
		}
		switch w.head[0] {
		case 'Z': // ReadyForQuery
			w.requested.Store(false)
			w.copying.Store(false)
		case 'G': // CopyInResponse
			w.copying.Store(true)
		}
		w.left, w.head = max(0, int(binary.BigEndian.Uint32(w.head[1:]))-(header-1)), w.head[:0]
	}
	w.left -= len(data)
}

func (w *watchedWire) check() {
	read := w.reads.Load()
	w.config.probing.Lock() // one extra connection at a time
	defer w.config.probing.Unlock()
	if read%2 == 0 || w.reads.Load() != read {
		return
	}
	slowSource := w.copying.Load() && !w.copied.Load()
	abandoned := !slowSource && w.config.abandoned(w.pid)
	switch {
	case w.reads.Load() != read:
		return
	case !abandoned:
		w.suspect.Store(0)
	case w.suspect.Swap(read) == read:
		w.silent.Store(true)
		_ = w.conn.Close() // the pending Read reports the failure
		return
	}
	w.timer.Reset(w.config.probeEvery)
}
