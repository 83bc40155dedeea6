package replication

import (
	"bufio"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"leat/eventstore/pgsession"
	"leat/eventstore/supervise"
)

const (
	// readBufferBytes is the most that one system call reads.
	readBufferBytes = 64 << 10
	// writeTimeout is the timeout for writing a status update, which fits into any socket buffer.
	writeTimeout = 10 * time.Second
	// closeTimeout is the timeout for closing the connection gracefully.
	closeTimeout = time.Second
)

// walSession is a connection with a temporary slot. One goroutine owns it.
type walSession struct {
	tail         *Tail
	conn         *pgconn.PgConn
	snapshotConn *pgx.Conn // an ordinary connection to the same server, so that a busy pool does not delay streams
	decoder      decoder
	slotName     string
	// publicationVersion is the version of the publication, or "" if the decoder needs no
	// publication.
	publicationVersion string

	rawReader       io.Reader    // the raw, unbuffered connection
	stopReason      func() error // returns why the session has to stop; nil before the replication starts
	statusDueAt     time.Time    // when the next status update is due
	walLastNeededAt time.Time    // when the broker last needed the WAL (see TailConfig.Wanted)
	lastReceived    time.Time    // when the server last sent data
	receivedLSN     pglogrepl.LSN
	pending         pendingConfirmation
	held            heldRows
}

// openWALSession connects and starts the replication.
func openWALSession(ctx context.Context, t *Tail, config *pgsession.Config) (_ *walSession, err error) {
	s := &walSession{tail: t, slotName: "leat_" + strings.ToLower(rand.Text()[:16])}
	if s.decoder, err = newDecoder(t.cfg.Decoder); err != nil {
		return nil, err
	}
	if err := s.connect(ctx, config.Replication("leat tail")); err != nil {
		return nil, err
	}
	if err := s.startReplication(ctx, config); err != nil {
		s.close()
		return nil, err
	}
	return s, nil
}

func (s *walSession) connect(ctx context.Context, config *pgconn.Config) (err error) {
	config.BuildFrontend = func(r io.Reader, w io.Writer) *pgproto3.Frontend {
		s.rawReader = r
		return pgproto3.NewFrontend(bufio.NewReaderSize(s, readBufferBytes), w)
	}
	if s.conn, err = pgconn.ConnectConfig(ctx, config); err != nil {
		return fmt.Errorf("connect: %w", err)
	}
	return nil
}

// startReplication opens the connection for snapshots, makes the publication and the slot, and starts the replication.
func (s *walSession) startReplication(ctx context.Context, config *pgsession.Config) (err error) {
	if s.snapshotConn, err = config.Connect(ctx, "leat tail snapshots"); err != nil {
		return fmt.Errorf("connect: %w", err)
	}
	asking, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	restoreUserTimeout, err := borrowUserTimeout(asking, s.conn, s.snapshotConn.PgConn())
	if err != nil {
		return fmt.Errorf("set tcp_user_timeout: %w", err)
	}
	if err := checkSameServer(asking, s.conn, s.snapshotConn.PgConn()); err != nil {
		return err
	}
	if s.tail.cfg.Decoder == PgOutput {
		publishing, cancel := context.WithTimeout(ctx, connectTimeout)
		defer cancel()
		if s.publicationVersion, err = s.ensurePublication(publishing); err != nil {
			return fmt.Errorf("make publication %s: %w", publicationName, err)
		}
	}
	if err := s.createSlot(ctx); err != nil {
		return fmt.Errorf("make slot: %w", err)
	}
	starting, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	if err := restoreUserTimeout(starting); err != nil {
		return fmt.Errorf("restore tcp_user_timeout: %w", err)
	}
	err = pglogrepl.StartReplication(starting, s.conn, s.slotName, 0, pglogrepl.StartReplicationOptions{
		Mode: pglogrepl.LogicalReplication, PluginArgs: s.decoder.options(),
	})
	if err != nil {
		return fmt.Errorf("start replication: %w", err)
	}
	return nil
}

// streamWAL passes messages to the sink until ctx or the connection ends, or an operator
// alters the publication.
func (s *walSession) streamWAL(ctx context.Context) error {
	ctx, end := context.WithCancelCause(ctx)
	var watching sync.WaitGroup
	defer watching.Wait()
	defer end(nil)
	if s.publicationVersion != "" {
		watching.Go(func() { s.watchPublication(ctx, end) })
	}
	s.held = heldRows{sink: s.tail.cfg.Sink, takeSnapshot: func() (*snapshot, error) {
		asking, cancel := context.WithTimeout(ctx, s.tail.cfg.Silence)
		defer cancel()
		taken, err := takeSnapshot(asking, s.snapshotConn)
		if err != nil && ctx.Err() == nil && asking.Err() != nil {
			err = silenceError(s.tail.cfg.Silence)
		}
		return taken, err
	}}
	s.stopReason = func() error { return context.Cause(ctx) }
	s.lastReceived = time.Now()
	s.walLastNeededAt = time.Now()
	// This ends a read that waits for data. It has to finish before close sets a deadline of its own.
	watching.Go(func() {
		<-ctx.Done()
		_ = s.conn.Conn().SetReadDeadline(time.Unix(1, 0))
	})
	frontend := s.conn.Frontend()
	for {
		message, err := frontend.Receive()
		if err != nil {
			return cmp.Or(s.stopReason(), fmt.Errorf("receive: %w", err))
		}
		switch m := message.(type) {
		case *pgproto3.CopyData:
			if err = s.handleMessage(m.Data); err == nil {
				err = s.limitHeldRows(ctx)
			}
		case *pgproto3.ErrorResponse:
			err = pgconn.ErrorResponseToPgError(m)
		case *pgproto3.CopyDone, *pgproto3.CommandComplete:
			err = errors.New("the server ended the replication")
		}
		if err != nil {
			return cmp.Or(s.stopReason(), err)
		}
	}
}

// handleMessage handles one message of the replication protocol.
func (s *walSession) handleMessage(data []byte) error {
	const (
		walHeader       = 1 + 8 + 8 + 8 // type, start LSN, end LSN, time
		keepaliveLength = 1 + 8 + 8 + 1 // type, end LSN, time, reply requested
	)
	switch {
	case len(data) >= walHeader && data[0] == pglogrepl.XLogDataByteID:
		if err := s.decoder.decode(data[walHeader:], &s.held); err != nil {
			return err
		}
		s.recordReceivedLSN(binary.BigEndian.Uint64(data[1:]))
		return nil
	case len(data) == keepaliveLength && data[0] == pglogrepl.PrimaryKeepaliveMessageByteID:
		s.recordReceivedLSN(binary.BigEndian.Uint64(data[1:]))
		if data[keepaliveLength-1] == 1 {
			return s.sendStandbyStatus(0, false)
		}
		return nil
	default:
		return fmt.Errorf("unknown message of the replication protocol, %d bytes: %.20q", len(data), data)
	}
}

// recordReceivedLSN records the received LSN. It does not wait for subscribers, because they can fall back to the log table.
func (s *walSession) recordReceivedLSN(lsn uint64) {
	if s.receivedLSN < pglogrepl.LSN(lsn) {
		s.receivedLSN = pglogrepl.LSN(lsn)
		s.tail.receivedLSN.Store(lsn)
	}
}

// limitHeldRows releases rows when many have arrived, and waits while too many are held.
func (s *walSession) limitHeldRows(ctx context.Context) error {
	for s.held.arrived >= maxUnflushedRows || s.held.bytes > maxHeldBytes {
		if err := s.held.release(); err != nil || s.held.bytes <= maxHeldBytes {
			return err
		}
		s.lastReceived = time.Now() // the server is not silent: the tail does not read
		if err := s.checkConnection(); err != nil {
			return err
		}
		supervise.Sleep(ctx, s.held.pause()) // the next snapshot fails if ctx has ended
	}
	return nil
}

// Read fills the buffer of the connection. pgproto3 calls it after it has handled all
// earlier data. So this is the moment to release complete transactions and to send the
// status. The server sends each row separately: a release after each would give subscribers
// a batch in pieces.
func (s *walSession) Read(buffer []byte) (int, error) {
	if s.stopReason == nil {
		return s.rawReader.Read(buffer)
	}
	for {
		if err := s.checkConnection(); err != nil {
			return 0, err
		}
		wait := time.Until(s.statusDueAt)
		if !s.held.inTransaction {
			if err := s.held.release(); err != nil {
				return 0, err
			}
			if len(s.held.rows) > 0 {
				wait = s.held.pause()
			}
		}
		if err := s.conn.Conn().SetReadDeadline(time.Now().Add(wait)); err != nil {
			return 0, err
		}
		if err := s.stopReason(); err != nil {
			return 0, err
		}
		n, err := s.rawReader.Read(buffer)
		if n > 0 {
			s.lastReceived = time.Now()
		}
		if n > 0 || !errors.Is(err, os.ErrDeadlineExceeded) {
			return n, err
		}
	}
}

// checkConnection sends the status if it is due. It fails if the connection is dead or no longer wanted.
func (s *walSession) checkConnection() error {
	now := time.Now()
	if now.Before(s.statusDueAt) {
		return nil
	}
	silence := now.Sub(s.lastReceived)
	if silence >= s.tail.cfg.Silence {
		return silenceError(silence)
	}
	if s.tail.cfg.Wanted() {
		s.walLastNeededAt = now
	} else if now.Sub(s.walLastNeededAt) >= s.tail.cfg.Linger {
		return errNoStreamReaders
	}
	confirm, err := s.confirmablePosition()
	if err != nil {
		return err
	}
	// The snapshot may have been slow. With the earlier time, the tail would request a reply too late, and have no time to read it.
	now = time.Now()
	s.statusDueAt = now.Add(s.tail.cfg.StatusEvery)
	return s.sendStandbyStatus(confirm, now.Sub(s.lastReceived) >= s.tail.cfg.StatusEvery)
}

func silenceError(silence time.Duration) error {
	return fmt.Errorf("the server has been silent for %v", silence.Round(time.Millisecond))
}

// close lets the server drop the slot, and waits a moment for that. If the server is still
// making the slot, the connection sends a cancel request by itself.
func (s *walSession) close() {
	if !s.conn.IsClosed() {
		s.sendTerminate()
	}
	closing, cancel := context.WithTimeout(context.Background(), closeTimeout)
	defer cancel()
	if s.snapshotConn != nil {
		_ = s.snapshotConn.Close(closing) // fails only if the connection is already lost
	}
	_ = s.conn.Close(closing) // the connection is closed in any case
	select {
	case <-s.conn.CleanupDone():
	case <-closing.Done():
	}
}

// sendTerminate ends the connection in an orderly way. The server closes its side after it has
// dropped the slot.
func (s *walSession) sendTerminate() {
	wire := s.conn.Conn()
	if err := wire.SetDeadline(time.Now().Add(closeTimeout)); err != nil {
		return
	}
	s.conn.Frontend().Send(&pgproto3.Terminate{})
	if s.conn.Frontend().Flush() == nil {
		_, _ = io.Copy(io.Discard, wire) // discards the remaining data
	}
}
