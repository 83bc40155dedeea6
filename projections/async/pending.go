package async

import (
	"encoding/binary"
	"errors"
	"maps"
	"slices"

	"leat/eventstore"
)

// blockSize is how many neighbouring message ids share a row. Larger blocks would make rows
// large, and smaller blocks would make a batch change many rows.
const blockSize = 4096

// entry is a message in a queue.
type entry struct {
	start     int64 // microseconds since 1970; 0: the message has no latencies, because it had expired
	leasedAt  int64 // time of the last delivery, in microseconds since 1970; 0: unknown
	delivered bool  // at least one delivery was counted
	dead      bool
}

// blockKey is the key of a row of leat.pending_messages.
type blockKey struct {
	channel eventstore.ChannelID
	block   int64
}

type block struct {
	entries map[int64]entry // by message id
	stored  bool            // the table has a row for the block
	changed bool
}

// pending caches the rows of leat.pending_messages that one batch of events reads or changes. Each row (a block) tracks
// the messages still in a queue within a range of blockSize ids, for depth and latency statistics.
type pending map[blockKey]*block

func keyOf(channel eventstore.ChannelID, id int64) blockKey { return blockKey{channel, id / blockSize} }

// markForLoad marks the leat.pending_messages row that covers a message for loading, by adding an empty placeholder to the
// cache.
func (p pending) markForLoad(channel eventstore.ChannelID, id int64) {
	key := keyOf(channel, id)
	if p[key] == nil {
		p[key] = &block{entries: map[int64]entry{}}
	}
}

// put adds a message, or replaces what is known of it. It records the change of the queue depth in m.
func (p pending) put(m *minute, channel eventstore.ChannelID, id int64, e entry) {
	b := p[keyOf(channel, id)]
	if old, ok := b.entries[id]; ok {
		m.adjustDepth(old, -1)
	}
	m.adjustDepth(e, 1)
	b.entries[id] = e
	b.changed = true
}

// setDead marks a message as dead-lettered or recovered. It creates the entry if there is none, as for a message that is
// dead-lettered after expiring.
func (p pending) setDead(m *minute, channel eventstore.ChannelID, id int64, dead bool) {
	e := p[keyOf(channel, id)].entries[id]
	e.dead, e.leasedAt = dead, 0
	p.put(m, channel, id, e)
}

// alter updates a waiting message's due time. If it was already due, its latency still counts from the old time.
func (p pending) alter(channel eventstore.ChannelID, id, due, now int64) {
	b := p[keyOf(channel, id)]
	e, ok := b.entries[id]
	if !ok {
		return
	}
	if due <= now {
		due = min(e.start, now)
	}
	e.start = due
	b.entries[id] = e
	b.changed = true
}

// deliver records a delivery of a message. It returns the time at which the message began to wait, and whether this is
// its first delivery.
func (p pending) deliver(channel eventstore.ChannelID, id, now int64) (start int64, first bool) {
	b := p[keyOf(channel, id)]
	e, ok := b.entries[id]
	if !ok {
		return 0, false
	}
	first = !e.delivered && e.start > 0
	e.delivered, e.leasedAt = true, now
	b.entries[id] = e
	b.changed = true
	return e.start, first
}

// remove removes a message, and returns what was known of it.
func (p pending) remove(m *minute, channel eventstore.ChannelID, id int64) entry {
	b := p[keyOf(channel, id)]
	e, ok := b.entries[id]
	if ok {
		m.adjustDepth(e, -1)
		delete(b.entries, id)
		b.changed = true
	}
	return e
}

// removeRange removes the messages from low to high. There may be millions of them.
func (p pending) removeRange(m *minute, channel eventstore.ChannelID, low, high int64) {
	for key, b := range p {
		if key.channel != channel || key.block < low/blockSize || key.block > high/blockSize {
			continue
		}
		before := len(b.entries)
		maps.DeleteFunc(b.entries, func(id int64, e entry) bool {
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
func (p pending) removeChannel(channel eventstore.ChannelID) {
	for key, b := range p {
		if key.channel == channel {
			clear(b.entries)
			b.changed = true
		}
	}
}

// hasLeased flags an entry that has a delivery time. No ID delta is large enough to set this bit, so blocks written
// before release 1.4.0 remain valid.
const hasLeased = blockSize << 2

// encode writes the entries of a block in the order of ids. For each entry it writes the
// difference to the last id, whether it was delivered and is dead, and the differences to the last times.
// Most neighbours were published at the same time, so a waiting message takes two or three bytes.
func (b *block) encode(number int64) []byte {
	data := make([]byte, 0, 3*len(b.entries)+16)
	id, at, leased := number*blockSize, int64(0), int64(0)
	for _, next := range slices.Sorted(maps.Keys(b.entries)) {
		e := b.entries[next]
		distance := uint64(next-id) << 2
		if e.delivered {
			distance |= 1
		}
		if e.dead {
			distance |= 2
		}
		if e.leasedAt != 0 {
			distance |= hasLeased
		}
		data = binary.AppendUvarint(data, distance)
		data = binary.AppendVarint(data, e.start-at)
		if e.leasedAt != 0 {
			data, leased = binary.AppendVarint(data, e.leasedAt-leased), e.leasedAt
		}
		id, at = next, e.start
	}
	return data
}

var errBlock = errors.New("a row of leat.pending_messages is damaged: rebuild the projection")

// decode parses the result of encode.
func (b *block) decode(number int64, data []byte) error {
	id, at, leased := number*blockSize, int64(0), int64(0)
	advance := func(moment *int64) bool {
		since, n := binary.Varint(data)
		data, *moment = data[max(n, 0):], *moment+since
		return n > 0
	}
	for len(data) > 0 {
		distance, n := binary.Uvarint(data)
		if n <= 0 || distance >= 2*hasLeased {
			return errBlock
		}
		data = data[n:]
		id += int64((distance &^ hasLeased) >> 2)
		if !advance(&at) || id/blockSize != number {
			return errBlock
		}
		e := entry{start: at, delivered: distance&1 != 0, dead: distance&2 != 0}
		if distance&hasLeased != 0 {
			if !advance(&leased) {
				return errBlock
			}
			e.leasedAt = leased
		}
		b.entries[id] = e
	}
	return nil
}
