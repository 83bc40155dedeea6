package client

import (
	"maps"

	"leat/eventstore/domain"
)

// finishedOffsets remembers which messages of a single-active point the handlers have finished. After a lost connection, the
// broker sends everything since the stored commit again, and these messages need no handler.
type finishedOffsets struct {
	epoch, generation domain.Position
	lease             domain.Lease
	start             domain.Offset          // of the first message under the lease
	end               domain.Offset          // after the last received message
	unfinished        map[domain.Offset]bool // the exceptions before end: at most a window
}

// receive notes a message that has arrived.
func (f *finishedOffsets) receive(m *Message) {
	// A point that goes back within a generation has lost commits, as in a restore.
	if !f.covers(m) || m.Offset < f.start {
		*f = finishedOffsets{epoch: m.Epoch, generation: m.Generation, unfinished: map[domain.Offset]bool{}}
	}
	if m.Lease != f.lease {
		f.lease, f.start = m.Lease, m.Offset
		maps.DeleteFunc(f.unfinished, func(offset domain.Offset, _ bool) bool { return offset < f.start })
	}
	if m.Offset >= f.end {
		f.unfinished[m.Offset] = true
		f.end = m.Offset + 1
	}
}

func (f *finishedOffsets) add(m *Message) {
	if f.covers(m) {
		delete(f.unfinished, m.Offset)
	}
}

func (f *finishedOffsets) has(m *Message) bool {
	return f.covers(m) && m.Offset < f.end && !f.unfinished[m.Offset]
}

func (f *finishedOffsets) covers(m *Message) bool {
	return f.unfinished != nil && m.Epoch == f.epoch && m.Generation == f.generation
}
