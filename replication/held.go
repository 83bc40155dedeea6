package replication

import (
	"slices"
	"time"

	"leat/eventstore/domain"
)

const (
	// maxHeldBytes limits the memory of held rows. Above it the tail stops reading, and the rest waits in the write-ahead log.
	maxHeldBytes = 4 << 20
	// maxUnflushedRows is the number of rows after which the tail flushes, although the socket has more.
	maxUnflushedRows = 500
)

// heldRows keeps decoded rows from the sink until a snapshot shows their transactions. PostgreSQL decodes a commit as soon
// as it is on the local disk, but other sessions see it only when the synchronous standby has it too. Until then, a
// failover can lose it. The tail holds rows whatever synchronous_standby_names says, because that can change at any moment.
type heldRows struct {
	sink         Sink
	takeSnapshot func() (*snapshot, error)

	rows          []heldRow // in the order of their commits
	bytes         int
	arrived       int       // number of rows since the last release
	latest        *snapshot // nil before the first row
	xid           xid       // the transaction that is being decoded
	inTransaction bool      // that transaction has more rows
}

// heldRow is a message, or a row of routed copies if message is nil.
type heldRow struct {
	xid        xid
	since      time.Time
	channel    domain.ChannelID
	first, end domain.Offset
	message    *domain.StreamMessage
}

func (r *heldRow) size() int {
	const overhead = 64
	if r.message == nil {
		return overhead
	}
	return overhead + r.message.Size()
}

// Transaction implements messageSink.
func (h *heldRows) Transaction(id xid) { h.xid = id }

// Within implements messageSink.
func (h *heldRows) Within(transaction bool) { h.inTransaction = transaction }

// Message implements messageSink.
func (h *heldRows) Message(channel domain.ChannelID, m *domain.StreamMessage) {
	h.add(heldRow{channel: channel, first: m.Offset, end: m.Offset + 1, message: m})
}

// Batch implements messageSink.
func (h *heldRows) Batch(channel domain.ChannelID, first domain.Offset, n int) {
	h.add(heldRow{channel: channel, first: first, end: first + domain.Offset(n)})
}

func (h *heldRows) add(r heldRow) {
	r.xid = h.xid
	r.since = time.Now()
	h.rows = append(h.rows, r)
	h.bytes += r.size()
	h.arrived++
}

// release passes rows to the sink, up to the first one that is not visible yet. It takes at most one snapshot, for all
// streams together, and none if the last one shows all rows.
func (h *heldRows) release() (err error) {
	h.arrived = 0
	hidden := func(r heldRow) bool { return h.latest == nil || !h.latest.shows(r.xid) }
	if slices.ContainsFunc(h.rows, hidden) {
		if h.latest, err = h.takeSnapshot(); err != nil {
			return err
		}
	}
	n := 0
	for ; n < len(h.rows) && !hidden(h.rows[n]); n++ {
		r := &h.rows[n]
		h.bytes -= r.size()
		switch {
		case !h.sink.Wants(r.channel, r.end):
		case r.message != nil:
			h.sink.Message(r.channel, r.message)
		default:
			h.sink.Batch(r.channel, r.first, int(r.end-r.first))
		}
	}
	if n > 0 {
		h.rows = slices.Delete(h.rows, 0, n)
		h.sink.Flush()
	}
	return nil
}

// pause returns the time until the next snapshot, while rows are held. It adds at most a quarter to their wait.
func (h *heldRows) pause() time.Duration {
	return min(max(time.Since(h.rows[0].since)/4, visibilityBackoff.Min), visibilityBackoff.Max)
}
