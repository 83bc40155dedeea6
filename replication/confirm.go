package replication

import (
	"encoding/binary"
	"fmt"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5/pgproto3"
)

// The slot frees the write-ahead log up to the position that the tail reports as flushed. But PostgreSQL may take the
// tail for a synchronous standby, as it does with synchronous_standby_names = '*', and would then confirm commits that no
// standby has. Two rules prevent that, whatever the setting is now or becomes later:
//
//   - The tail reports a position as flushed only when no commit up to it can still be waiting.
//   - It withdraws the report at once. PostgreSQL does not choose a standby without a flush position.

// pendingConfirmation is a received position that the tail may confirm once all transactions before next have ended.
type pendingConfirmation struct {
	position pglogrepl.LSN
	next     xid
}

// confirmablePosition returns the position that was received at an earlier call, or 0 if a transaction of that time is
// still running. Such a transaction would keep the slot from freeing the log anyway.
func (s *walSession) confirmablePosition() (pglogrepl.LSN, error) {
	now, err := s.held.takeSnapshot()
	s.held.latest = now // without rows nothing else renews it, and an old snapshot would show IDs that have wrapped around
	earlier := s.pending
	if err != nil || earlier.position != 0 && now.xmin.before(earlier.next) {
		return 0, err
	}
	s.pending = pendingConfirmation{s.receivedLSN, now.next}
	return earlier.position, nil
}

// sendStandbyStatus reports the received position, and confirms a position unless that is 0. With ask, the server replies.
func (s *walSession) sendStandbyStatus(confirm pglogrepl.LSN, ask bool) error {
	_ = s.conn.Conn().SetWriteDeadline(time.Now().Add(writeTimeout)) // a write on a closed connection returns the same error
	wire := s.conn.Frontend()
	if confirm != 0 {
		wire.Send(standbyStatus(confirm, confirm, false))
	}
	wire.Send(standbyStatus(s.receivedLSN, 0, ask))
	if err := wire.Flush(); err != nil {
		return fmt.Errorf("send status: %w", err)
	}
	return nil
}

// standbyStatus encodes a status update. pglogrepl's cannot be used, because it replaces a flush position of 0.
func standbyStatus(written, flushed pglogrepl.LSN, ask bool) *pgproto3.CopyData {
	const applied = 0
	data := []byte{pglogrepl.StandbyStatusUpdateByteID}
	for _, field := range []uint64{uint64(written), uint64(flushed), applied, uint64(time.Since(postgresEpoch).Microseconds())} {
		data = binary.BigEndian.AppendUint64(data, field)
	}
	if ask {
		return &pgproto3.CopyData{Data: append(data, 1)}
	}
	return &pgproto3.CopyData{Data: append(data, 0)}
}
