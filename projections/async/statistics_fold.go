package async

import (
	"fmt"
	"time"

	"leat/eventstore"
	"leat/eventstore/domain"
)

// minuteKey is the key of a row of leat.channel_minutes.
type minuteKey struct {
	channel domain.ChannelID
	minute  int64 // minutes since 1970
}

// counterIndex is an index of minute.counts, in the order of the columns.
type counterIndex int

const (
	countPublished counterIndex = iota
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
	countWaitingDelta   // by how much the number of waiting messages changed
	countDeadDelta      // by how much the number of dead letters changed
	countCorrected      // a part of countRecovered
	countRedriven       // another part of it
	countRejected       // a part of countDeadLettered
	countOverflowed     // a part of countPurged
	countFailedAfterAck // restarts at each ack
	countUnroutable     // a part of countPublished
	lastUnroutable      // no count, but the highest ID among those
	numCounters
)

// kinds: counted - message.published
var counterByKind = map[domain.Kind]counterIndex{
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

// minuteStats holds a batch's increments to one row of leat.channel_minutes.
type minuteStats struct {
	counts               [numCounters]int64
	firstDeliveryLatency latencySketch // latencies to the first delivery, including those already stored in the row
	ackLatency           latencySketch
}

// adjustDepth adjusts the queue's count of waiting or dead messages.
func (m *minuteStats) adjustDepth(e pendingMessage, change int64) {
	if e.dead {
		m.counts[countDeadDelta] += change
	} else {
		m.counts[countWaitingDelta] += change
	}
}

// countOutcome updates the counters from which the alerts tell whether work gets done.
func (m *minuteStats) countOutcome(h *nonPublishEvent) {
	switch {
	case h.Kind == eventstore.MessageAcked:
		m.counts[countFailedAfterAck] = 0
	case h.Kind == eventstore.MessageDeadLettered:
		m.counts[countRejected] += h.failedAttempts()
	case h.Kind == eventstore.MessagePurged && h.Reason == "queue_full":
		m.counts[countOverflowed] += h.messageCount()
	}
	m.counts[countFailedAfterAck] += h.failedAttempts()
}

// blockRange is a range of one channel's message blocks (rows of leat.pending_messages).
type blockRange struct {
	channel   domain.ChannelID
	low, high int64
}

// statsAccumulator holds in memory the statistics rows that a batch of events changes.
type statsAccumulator struct {
	minutes           map[minuteKey]*minuteStats
	totals            totalsByChannel
	pending           pendingBlocks
	blockRangesToLoad []blockRange       // ranges of leat.pending_messages rows to load, if they exist
	deletedChannels   []domain.ChannelID // channels whose rows are deleted
}

// newStatsAccumulator finds the rows that a batch changes.
func newStatsAccumulator(first []publishGroup, then []nonPublishEvent) *statsAccumulator {
	f := &statsAccumulator{minutes: map[minuteKey]*minuteStats{}, totals: totalsByChannel{}, pending: pendingBlocks{}}
	for i := range first {
		p := &first[i]
		f.ensureMinute(p.Channel, p.At)
		for _, id := range p.IDs {
			f.pending.markForLoad(p.Channel, id)
		}
	}
	for i := range then {
		f.markRowsToLoad(&then[i])
	}
	return f
}

func (f *statsAccumulator) markRowsToLoad(h *nonPublishEvent) {
	if h.Kind == eventstore.ChannelDeleted {
		f.deletedChannels = append(f.deletedChannels, h.Channel)
		return
	}
	if _, counts := counterByKind[h.Kind]; counts {
		f.ensureMinute(h.Channel, h.At)
	}
	if !f.affectsPending(h) {
		return
	}
	for id := range h.messageIDs() {
		f.pending.markForLoad(h.Channel, id)
	}
	for i := range h.Lows {
		if h.Leaves {
			f.blockRangesToLoad = append(f.blockRangesToLoad, blockRange{h.Channel, h.Lows[i] / idsPerBlock, h.Highs[i] / idsPerBlock})
		}
	}
}

// affectsPending reports whether an event affects a tracked queue message: its arrival, change, first delivery,
// dead-lettering, recovery or removal.
func (f *statsAccumulator) affectsPending(h *nonPublishEvent) bool {
	switch h.Kind {
	case eventstore.MessageCopied:
		return h.Queue
	case eventstore.MessageDelivered, eventstore.MessageAltered, eventstore.MessageDeadLettered, eventstore.MessageRecovered:
		return true
	default:
		return h.Leaves
	}
}

func (f *statsAccumulator) ensureMinute(channel domain.ChannelID, at time.Time) *minuteStats {
	key := minuteKey{channel, at.Unix() / 60}
	if f.minutes[key] == nil {
		f.minutes[key] = &minuteStats{}
	}
	return f.minutes[key]
}

// applyEvents counts the events of the batch.
func (f *statsAccumulator) applyEvents(first []publishGroup, then []nonPublishEvent) error {
	for i := range first {
		p := &first[i]
		m := f.ensureMinute(p.Channel, p.At)
		m.counts[countPublished] += p.Count
		f.totals.forChannel(p.Channel).Published += p.Count
		for _, id := range p.IDs {
			f.pending.put(m, p.Channel, id, pendingMessage{waitStartMicros: p.Start.UnixMicro()})
		}
	}
	for i := range then {
		if err := f.applyEvent(&then[i]); err != nil {
			return err
		}
	}
	return nil
}

func (f *statsAccumulator) applyEvent(h *nonPublishEvent) error {
	if h.Kind == eventstore.ChannelDeleted {
		f.pending.removeChannel(h.Channel)
		return nil
	}
	if h.Kind == eventstore.MessageAltered {
		for _, id := range h.IDs {
			f.pending.setDueTime(h.Channel, id, h.Start.UnixMicro(), h.At.UnixMicro())
		}
		return nil
	}
	counter, counts := counterByKind[h.Kind]
	if !counts {
		return nil
	}
	if len(h.IDs) != h.Named {
		return fmt.Errorf("event %d names a message that is NULL", h.Position)
	}
	m := f.ensureMinute(h.Channel, h.At)
	m.counts[counter] += h.messageCount()
	if h.Kind == eventstore.MessageRedriven {
		part := countRedriven
		if h.Reason == "correction" {
			part = countCorrected
		}
		m.counts[part] += h.messageCount()
	}
	m.countOutcome(h)
	f.totals.addEvent(counter, h)
	if !f.affectsPending(h) {
		return nil
	}
	for id := range h.messageIDs() {
		if err := f.applyToMessage(m, h, id); err != nil {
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

// applyToMessage applies an event to one of its messages.
func (f *statsAccumulator) applyToMessage(m *minuteStats, h *nonPublishEvent, id int64) error {
	switch h.Kind {
	case eventstore.MessageCopied:
		f.pending.put(m, h.Channel, id, pendingMessage{waitStartMicros: h.Start.UnixMicro()})
	case eventstore.MessageDelivered:
		if start, first := f.pending.recordDelivery(h.Channel, id, h.At.UnixMicro()); first {
			return m.firstDeliveryLatency.add(h.At.UnixMicro() - start)
		}
	case eventstore.MessageAcked:
		e := f.pending.remove(m, h.Channel, id)
		if e.leasedAtMicros > 0 {
			f.totals.forChannel(h.Channel).recordProcessingTime(h.At.Sub(time.UnixMicro(e.leasedAtMicros)))
		}
		if e.waitStartMicros > 0 {
			return m.ackLatency.add(h.At.UnixMicro() - e.waitStartMicros)
		}
	case eventstore.MessageDeadLettered, eventstore.MessageRecovered:
		f.pending.setDead(m, h.Channel, id, h.Kind == eventstore.MessageDeadLettered)
	default:
		f.pending.remove(m, h.Channel, id)
	}
	return nil
}
