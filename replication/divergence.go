package replication

import (
	"context"
	"slices"
	"time"

	"leat/eventstore/domain"
	"leat/eventstore/streamlog"
)

// deliveredRow identifies a log row from which subscribers have received a message, in order to detect lost commits. If the log
// has this row, it has all earlier rows too. An older copy of the database or a promoted standby lacks the newest rows,
// and reuses their offsets for other messages. Even the positions may be equal, but the timestamps differ.
type deliveredRow struct {
	offset         domain.Offset   // the message's offset
	rowStartOffset domain.Offset   // the offset of the row's first message
	position       domain.Position // the row's log position; 0 if subscribers have received nothing yet
	at             time.Time
}

// deliveredRowOf identifies the log row of a message, for detecting lost commits. It returns the zero mark for a copy, which
// has no row of its own.
func deliveredRowOf(m *domain.StreamMessage) deliveredRow {
	if m.MessageID != m.OriginMessageID || m.PublishedAt.IsZero() {
		return deliveredRow{}
	}
	return deliveredRow{m.Offset, m.Offset, domain.Position(m.MessageID), m.PublishedAt}
}

// deliveredRowOfPage identifies the log row of a page's last message, for detecting lost commits.
func deliveredRowOfPage(p streamlog.Page) deliveredRow {
	if len(p.Messages) == 0 {
		return deliveredRow{}
	}
	last := p.Messages[len(p.Messages)-1]
	for _, b := range slices.Backward(p.Batches) {
		if last.MessageID != last.OriginMessageID && b.Offset <= last.Offset {
			return deliveredRow{last.Offset, b.Offset, b.Position, b.At}
		}
	}
	return deliveredRowOf(last)
}

// recordDelivered records m as the newest delivered log row. After a possible failover (a new generation), it keeps the previous
// row until the hub has verified that the log still has it. The caller holds mu.
func (r *ring) recordDelivered(m deliveredRow, generation int) {
	if m.position != 0 && r.syncedGeneration >= generation && (r.lastDelivered.position == 0 || m.offset > r.lastDelivered.offset) {
		r.lastDelivered = m
	}
}

func (r *ring) lastDeliveredRow() deliveredRow {
	r.mu.RLock()
	defer r.mu.RUnlock()
	return r.lastDelivered
}

// lostDeliveredRow reports whether the last delivered row has been replaced by another in the log. A stream that ends before
// the row does not count: lost_commits.go handles that.
func (s *streamState) lostDeliveredRow(m deliveredRow) bool {
	return m.position != 0 && !s.deleted && !s.hasDeliveredRow && m.offset >= s.first && m.offset < s.end
}

// hasAllDelivered reports whether the log has all messages that subscribers have received.
func (s *streamState) hasAllDelivered(m deliveredRow) bool {
	return m.position == 0 || s.hasDeliveredRow
}

// failDivergedRing fails a stream's ring buffer, and so its subscriptions, after the database has lost its messages and reused
// their offsets.
func (h *Hub) failDivergedRing(ctx context.Context, r *ring, s streamState, m deliveredRow) {
	at := h.firstDivergedOffset(ctx, r, s, m)
	h.config.Logger.Error("a stream has lost committed messages, and other messages have their offsets: its subscriptions end",
		"stream", s.name, "from", at, "known", m.offset, "end", s.end)
	h.removeRing(r)
	e := domain.NewError(domain.OffsetAhead,
		"The database has lost committed messages of the stream %q, and has other messages at their offsets, from %d on or earlier: a standby "+
			"without them was promoted, or an earlier copy was restored. Read again from there, and check what happened to the lost messages.", s.name, at)
	e.Resume = &domain.StreamPosition{Epoch: s.epoch, Offset: at}
	r.fail(e)
}

// firstDivergedOffset returns the first offset at which the ring buffer and the log differ, as far as it can read the log.
func (h *Hub) firstDivergedOffset(ctx context.Context, r *ring, s streamState, m deliveredRow) domain.Offset {
	held := r.bufferedMessages()
	if len(held) == 0 {
		return m.offset
	}
	c := streamlog.Cursor{Channel: r.channel, Next: max(held[0].Offset, s.first)}
	below := min(held[len(held)-1].Offset+1, s.end)
	for c.Next < below {
		p, err := readPage(ctx, h.config.Pool, &c, below, maxPageBytes)
		if err != nil || len(p.Messages) == 0 {
			return min(c.Next, m.offset)
		}
		for _, now := range p.Messages {
			was := held[now.Offset-held[0].Offset]
			if now.MessageID != was.MessageID || !now.PublishedAt.Equal(was.PublishedAt) {
				return now.Offset
			}
		}
	}
	return m.offset
}

// bufferedMessages returns the messages of the ring up to the first empty slot.
func (r *ring) bufferedMessages() []*domain.StreamMessage {
	r.mu.RLock()
	defer r.mu.RUnlock()
	var held []*domain.StreamMessage
	for o := r.base; o < r.readableEnd; o++ {
		held = append(held, *r.slot(o))
	}
	return held
}
