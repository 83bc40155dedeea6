package async

import (
	"encoding/binary"
	"errors"
	"maps"
	"slices"

	"leat/eventstore/domain"
)

// idsPerBlock is how many neighbouring message ids share a row. Larger blocks would make rows
// large, and smaller blocks would make a batch change many rows.
const idsPerBlock = 4096

// pendingMessage is a message in a queue.
type pendingMessage struct {
	waitStartMicros int64 // microseconds since 1970; 0: the message has no latencies, because it had expired
	leasedAtMicros  int64 // time of the last delivery, in microseconds since 1970; 0: unknown
	delivered       bool  // at least one delivery was counted
	dead            bool
}

// blockKey is the key of a row of leat.pending_messages.
type blockKey struct {
	channel domain.ChannelID
	block   int64
}

type pendingBlock struct {
	entries map[int64]pendingMessage // by message id
	stored  bool                     // the table has a row for the block
	changed bool
}

// pendingBlocks caches the rows of leat.pending_messages that one batch of events reads or changes. Each row (a block) tracks
// the messages still in a queue within a range of idsPerBlock ids, for depth and latency statistics.
type pendingBlocks map[blockKey]*pendingBlock

func blockKeyOf(channel domain.ChannelID, id int64) blockKey {
	return blockKey{channel, id / idsPerBlock}
}

// markForLoad marks the leat.pending_messages row that covers a message for loading, by adding an empty placeholder to the
// cache.
func (p pendingBlocks) markForLoad(channel domain.ChannelID, id int64) {
	key := blockKeyOf(channel, id)
	if p[key] == nil {
		p[key] = &pendingBlock{entries: map[int64]pendingMessage{}}
	}
}

// put adds a message, or replaces what is known of it. It records the change of the queue depth in m.
func (p pendingBlocks) put(m *minuteStats, channel domain.ChannelID, id int64, e pendingMessage) {
	b := p[blockKeyOf(channel, id)]
	if old, ok := b.entries[id]; ok {
		m.adjustDepth(old, -1)
	}
	m.adjustDepth(e, 1)
	b.entries[id] = e
	b.changed = true
}

// setDead marks a message as dead-lettered or recovered. It creates the entry if there is none, as for a message that is
// dead-lettered after expiring.
func (p pendingBlocks) setDead(m *minuteStats, channel domain.ChannelID, id int64, dead bool) {
	e := p[blockKeyOf(channel, id)].entries[id]
	e.dead = dead
	e.leasedAtMicros = 0
	p.put(m, channel, id, e)
}

// setDueTime updates a waiting message's due time. If it was already due, its latency still counts from the old time.
func (p pendingBlocks) setDueTime(channel domain.ChannelID, id, due, now int64) {
	b := p[blockKeyOf(channel, id)]
	e, ok := b.entries[id]
	if !ok {
		return
	}
	if due <= now {
		due = min(e.waitStartMicros, now)
	}
	e.waitStartMicros = due
	b.entries[id] = e
	b.changed = true
}

// recordDelivery records a delivery of a message. It returns the time at which the message began to wait, and whether this is
// its first delivery.
func (p pendingBlocks) recordDelivery(channel domain.ChannelID, id, now int64) (start int64, first bool) {
	b := p[blockKeyOf(channel, id)]
	e, ok := b.entries[id]
	if !ok {
		return 0, false
	}
	first = !e.delivered && e.waitStartMicros > 0
	e.delivered = true
	e.leasedAtMicros = now
	b.entries[id] = e
	b.changed = true
	return e.waitStartMicros, first
}

// remove removes a message, and returns what was known of it.
func (p pendingBlocks) remove(m *minuteStats, channel domain.ChannelID, id int64) pendingMessage {
	b := p[blockKeyOf(channel, id)]
	e, ok := b.entries[id]
	if ok {
		m.adjustDepth(e, -1)
		delete(b.entries, id)
		b.changed = true
	}
	return e
}

// removeRange removes the messages from low to high. There may be millions of them.
func (p pendingBlocks) removeRange(m *minuteStats, channel domain.ChannelID, low, high int64) {
	for key, b := range p {
		if key.channel != channel || key.block < low/idsPerBlock || key.block > high/idsPerBlock {
			continue
		}
		before := len(b.entries)
		maps.DeleteFunc(b.entries, func(id int64, e pendingMessage) bool {
			gone := id >= low && id <= high
			if gone {
				m.adjustDepth(e, -1)
			}
			return gone
		})
		b.changed = b.changed || len(b.entries) != before
	}
}

// removeChannel removes the loaded messages of a channel. A statement deletes its other
// rows.
func (p pendingBlocks) removeChannel(channel domain.ChannelID) {
	for key, b := range p {
		if key.channel == channel {
			clear(b.entries)
			b.changed = true
		}
	}
}

// hasLeasedAtFlag flags an entry that has a delivery time. No ID delta is large enough to set this bit, so blocks written
// before release 1.4.0 remain valid.
const hasLeasedAtFlag = idsPerBlock << 2

// encode writes the entries of a block in the order of ids. For each entry it writes the
// difference to the last id, whether it was delivered and is dead, and the differences to the last times.
// Most neighbours were published at the same time, so a waiting message takes two or three bytes.
func (b *pendingBlock) encode(number int64) []byte {
	data := make([]byte, 0, 3*len(b.entries)+16)
	id := number * idsPerBlock
	at := int64(0)
	leased := int64(0)
	for _, next := range slices.Sorted(maps.Keys(b.entries)) {
		e := b.entries[next]
		distance := uint64(next-id) << 2
		if e.delivered {
			distance |= 1
		}
		if e.dead {
			distance |= 2
		}
		if e.leasedAtMicros != 0 {
			distance |= hasLeasedAtFlag
		}
		data = binary.AppendUvarint(data, distance)
		data = binary.AppendVarint(data, e.waitStartMicros-at)
		if e.leasedAtMicros != 0 {
			data = binary.AppendVarint(data, e.leasedAtMicros-leased)
			leased = e.leasedAtMicros
		}
		id = next
		at = e.waitStartMicros
	}
	return data
}

var errCorruptBlock = errors.New("a row of leat.pending_messages is damaged: rebuild the projection")

// decode parses the result of encode.
func (b *pendingBlock) decode(number int64, data []byte) error {
	id := number * idsPerBlock
	at := int64(0)
	leased := int64(0)
	advance := func(moment *int64) bool {
		since, n := binary.Varint(data)
		data = data[max(n, 0):]
		*moment += since
		return n > 0
	}
	for len(data) > 0 {
		distance, n := binary.Uvarint(data)
		if n <= 0 || distance >= 2*hasLeasedAtFlag {
			return errCorruptBlock
		}
		data = data[n:]
		id += int64((distance &^ hasLeasedAtFlag) >> 2)
		if !advance(&at) || id/idsPerBlock != number {
			return errCorruptBlock
		}
		e := pendingMessage{waitStartMicros: at, delivered: distance&1 != 0, dead: distance&2 != 0}
		if distance&hasLeasedAtFlag != 0 {
			if !advance(&leased) {
				return errCorruptBlock
			}
			e.leasedAtMicros = leased
		}
		b.entries[id] = e
	}
	return nil
}
