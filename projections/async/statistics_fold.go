package async

import (
	"fmt"
	"time"

	"leat/eventstore"
)

// minuteKey is the key of a row of leat.channel_minutes.
type minuteKey struct {
	channel eventstore.ChannelID
	minute  int64 // minutes since 1970
}

// counter is an index of minute.counts, in the order of the columns.
type counter int

const (
	countPublished counter = iota
	countCopied
	countDelivered
	countAcked
	countRetried
	countLeaseExpired
	countReleased
	countDeadLettered
	countRecovered
	countExpired
	countPurged
	countDiscarded
	countWaiting // by how much the number of waiting messages changed
	countDead    // by how much the number of dead letters changed
	counters
)

// kinds: counted - message.published
var counterOf = map[eventstore.Kind]counter{
	eventstore.MessageCopied:       countCopied,
	eventstore.MessageDelivered:    countDelivered,
	eventstore.MessageAcked:        countAcked,
	eventstore.MessageRetried:      countRetried,
	eventstore.MessageLeaseExpired: countLeaseExpired,
	eventstore.MessageReleased:     countReleased,
	eventstore.MessageDeadLettered: countDeadLettered,
	eventstore.MessageRecovered:    countRecovered,
	eventstore.MessageRedriven:     countRecovered,
	eventstore.MessageExpired:      countExpired,
	eventstore.MessagePurged:       countPurged,
	eventstore.MessageDiscarded:    countDiscarded,
}

// minute holds a batch's increments to one row of leat.channel_minutes.
type minute struct {
	counts        [counters]int64
	firstDelivery sketch // latencies to the first delivery, including those already stored in the row
	ack           sketch
}

// adjustDepth adjusts the queue's count of waiting or dead messages.
func (m *minute) adjustDepth(e entry, change int64) {
	if e.dead {
		m.counts[countDead] += change
	} else {
		m.counts[countWaiting] += change
	}
}

// span is a range of one channel's message blocks (rows of leat.pending_messages).
type span struct {
	channel   eventstore.ChannelID
	low, high int64
}

// fold holds in memory the statistics rows that a batch of events changes.
type fold struct {
	minutes map[minuteKey]*minute
	totals  totals
	pending pending
	spans   []span                 // ranges of leat.pending_messages rows to load, if they exist
	deleted []eventstore.ChannelID // channels whose rows are deleted
}

// newFold finds the rows that a batch changes.
func newFold(first []published, then []batchEvent) *fold {
	f := &fold{minutes: map[minuteKey]*minute{}, totals: totals{}, pending: pending{}}
	for i := range first {
		p := &first[i]
		f.touch(p.Channel, p.At)
		for _, id := range p.IDs {
			f.pending.markForLoad(p.Channel, id)
		}
	}
	for i := range then {
		f.markAffected(&then[i])
	}
	return f
}

func (f *fold) markAffected(h *batchEvent) {
	if h.Kind == eventstore.ChannelDeleted {
		f.deleted = append(f.deleted, h.Channel)
		return
	}
	if _, counts := counterOf[h.Kind]; counts {
		f.touch(h.Channel, h.At)
	}
	if !f.tracks(h) {
		return
	}
	for id := range h.ids() {
		f.pending.markForLoad(h.Channel, id)
	}
	for i := range h.Lows {
		if h.Leaves {
			f.spans = append(f.spans, span{h.Channel, h.Lows[i] / blockSize, h.Highs[i] / blockSize})
		}
	}
}

// tracks reports whether an event affects a tracked queue message: its arrival, change, first delivery,
// dead-lettering, recovery or removal.
func (f *fold) tracks(h *batchEvent) bool {
	switch h.Kind {
	case eventstore.MessageCopied:
		return h.Queue
	case eventstore.MessageDelivered, eventstore.MessageAltered, eventstore.MessageDeadLettered, eventstore.MessageRecovered:
		return true
	default:
		return h.Leaves
	}
}

func (f *fold) touch(channel eventstore.ChannelID, at time.Time) *minute {
	key := minuteKey{channel, at.Unix() / 60}
	if f.minutes[key] == nil {
		f.minutes[key] = &minute{}
	}
	return f.minutes[key]
}

// fold counts the events of the batch.
func (f *fold) fold(first []published, then []batchEvent) error {
	for i := range first {
		p := &first[i]
		m := f.touch(p.Channel, p.At)
		m.counts[countPublished] += p.Count
		f.totals.forChannel(p.Channel).Published += p.Count
		for _, id := range p.IDs {
			f.pending.put(m, p.Channel, id, entry{start: p.Start.UnixMicro()})
		}
	}
	for i := range then {
		if err := f.applyEvent(&then[i]); err != nil {
			return err
		}
	}
	return nil
}

func (f *fold) applyEvent(h *batchEvent) error {
	if h.Kind == eventstore.ChannelDeleted {
		f.pending.removeChannel(h.Channel)
		return nil
	}
	if h.Kind == eventstore.MessageAltered {
		for _, id := range h.IDs {
			f.pending.alter(h.Channel, id, h.Start.UnixMicro(), h.At.UnixMicro())
		}
		return nil
	}
	counter, counts := counterOf[h.Kind]
	if !counts {
		return nil
	}
	if len(h.IDs) != h.Named {
		return fmt.Errorf("event %d names a message that is NULL", h.Position)
	}
	m := f.touch(h.Channel, h.At)
	m.counts[counter] += h.count()
	f.totals.count(counter, h)
	if !f.tracks(h) {
		return nil
	}
	for id := range h.ids() {
		if err := f.move(m, h, id); err != nil {
			return err
		}
	}
	for i := range h.Lows {
		if h.Leaves {
			f.pending.removeRange(m, h.Channel, h.Lows[i], h.Highs[i])
		}
	}
	return nil
}

// move applies an event to one of its messages.
func (f *fold) move(m *minute, h *batchEvent, id int64) error {
	switch h.Kind {
	case eventstore.MessageCopied:
		f.pending.put(m, h.Channel, id, entry{start: h.Start.UnixMicro()})
	case eventstore.MessageDelivered:
		if start, first := f.pending.deliver(h.Channel, id, h.At.UnixMicro()); first {
			return m.firstDelivery.add(h.At.UnixMicro() - start)
		}
	case eventstore.MessageAcked:
		e := f.pending.remove(m, h.Channel, id)
		if e.leasedAt > 0 {
			f.totals.forChannel(h.Channel).process(h.At.Sub(time.UnixMicro(e.leasedAt)))
		}
		if e.start > 0 {
			return m.ack.add(h.At.UnixMicro() - e.start)
		}
	case eventstore.MessageDeadLettered, eventstore.MessageRecovered:
		f.pending.setDead(m, h.Channel, id, h.Kind == eventstore.MessageDeadLettered)
	default:
		f.pending.remove(m, h.Channel, id)
	}
	return nil
}
