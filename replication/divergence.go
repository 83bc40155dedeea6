package replication

import (
	"context"
	"slices"
	"time"

	"leat/eventstore"
	"leat/eventstore/streamlog"
)

// mark identifies a log row from which subscribers have received a message, in order to detect lost commits. If the log
// has this row, it has all earlier rows too. An older copy of the database or a promoted standby lacks the newest rows,
// and reuses their offsets for other messages. Even the positions may be equal, but the timestamps differ.
type mark struct {
	tip      eventstore.Offset   // the message's offset
	row      eventstore.Offset   // the offset of the row's first message
	position eventstore.Position // the row's log position; 0 if subscribers have received nothing yet
	at       time.Time
}

// markOf identifies the log row of a message, for detecting lost commits. It returns the zero mark for a copy, which
// has no row of its own.
func markOf(m *eventstore.StreamMessage) mark {
	if m.MessageID != m.OriginMessageID || m.PublishedAt.IsZero() {
		return mark{}
	}
	return mark{m.Offset, m.Offset, eventstore.Position(m.MessageID), m.PublishedAt}
}

// markOfPage identifies the log row of a page's last message, for detecting lost commits.
func markOfPage(p streamlog.Page) mark {
	if len(p.Messages) == 0 {
		return mark{}
	}
	last := p.Messages[len(p.Messages)-1]
	for _, b := range slices.Backward(p.Batches) {
		if last.MessageID != last.OriginMessageID && b.Offset <= last.Offset {
			return mark{last.Offset, b.Offset, b.Position, b.At}
		}
	}
	return markOf(last)
}

// note records m as the newest delivered log row. After a possible failover (a new generation), it keeps the previous
// row until the hub has verified that the log still has it. The caller holds mu.
func (r *ring) note(m mark, generation int) {
	if m.position != 0 && r.synced >= generation && (r.mark.position == 0 || m.tip > r.mark.tip) {
		r.mark = m
	}
}

func (r *ring) marked() mark {
	r.mu.RLock()
	defer r.mu.RUnlock()
	return r.mark
}

// lacks reports whether the last delivered row has been replaced by another in the log. A commit that is not visible
// yet does not count.
func (s *streamState) lacks(m mark) bool {
	return m.position != 0 && !s.deleted && !s.same && m.tip >= s.first && m.tip < s.end
}

// confirms reports whether the log has all messages that subscribers have received.
func (s *streamState) confirms(m mark) bool { return m.position == 0 || s.same }

// replaced fails a stream's ring buffer, and so its subscriptions, after the database has lost its messages and reused
// their offsets.
func (h *Hub) replaced(ctx context.Context, r *ring, s streamState, m mark) {
	at := h.firstReplaced(ctx, r, s, m)
	h.config.Logger.Error("a stream has lost committed messages, and other messages have their offsets: its subscriptions end",
		"stream", s.name, "from", at, "known", m.tip, "end", s.end)
	h.forget(r)
	e := eventstore.NewError(eventstore.OffsetAhead,
		"The database has lost committed messages of the stream %q, and has other messages at their offsets, from %d on or earlier: a standby "+
			"without them was promoted, or an earlier copy was restored. Read again from there, and check what happened to the lost messages.", s.name, at)
	e.Resume = &eventstore.StreamPosition{Epoch: s.epoch, Offset: at}
	r.fail(e)
}

// firstReplaced returns the first offset at which the ring buffer and the log differ, as far as it can read the log.
func (h *Hub) firstReplaced(ctx context.Context, r *ring, s streamState, m mark) eventstore.Offset {
	held := r.held()
	if len(held) == 0 {
		return m.tip
	}
	c := streamlog.Cursor{Channel: r.channel, Next: max(held[0].Offset, s.first)}
	below := min(held[len(held)-1].Offset+1, s.end)
	for c.Next < below {
		p, err := readPage(ctx, h.config.Pool, &c, below, pageBytes)
		if err != nil || len(p.Messages) == 0 {
			return min(c.Next, m.tip)
		}
		for _, now := range p.Messages {
			was := held[now.Offset-held[0].Offset]
			if now.MessageID != was.MessageID || !now.PublishedAt.Equal(was.PublishedAt) {
				return now.Offset
			}
		}
	}
	return m.tip
}

// held returns the messages of the ring up to the first empty slot.
func (r *ring) held() []*eventstore.StreamMessage {
	r.mu.RLock()
	defer r.mu.RUnlock()
	var held []*eventstore.StreamMessage
	for o := r.base; o < r.ready; o++ {
		held = append(held, *r.slot(o))
	}
	return held
}
