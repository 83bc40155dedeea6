package deliver

import (
	"sync"

	"leat/eventstore/domain"
)

// A client's report that a handler has begun can be stuck behind that very handler: some runtimes write to a socket only
// after a turn of the event loop, which the handler blocks. Such a message looks prefetched, so it would be spared at each
// stall and come back for ever. This file finds these messages. Their later deliveries count as started at once.

const (
	// strikesToCharge is the number of strikes from which a stall costs a message an attempt.
	strikesToCharge = 2
	// maxStruckMessages is the number of messages at which the broker forgets all strikes.
	maxStruckMessages = 1 << 16
)

// stallStrikes has the evidence that messages stall their consumers unreported. Each broker collects its own.
type stallStrikes struct {
	mu        sync.RWMutex
	byMessage map[domain.MessageID]int
}

func (s *stallStrikes) add(id domain.MessageID, strikes int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.byMessage == nil || len(s.byMessage) >= maxStruckMessages {
		s.byMessage = map[domain.MessageID]int{}
	}
	s.byMessage[id] += strikes
}

// chargeable returns the receipts of the deliveries that a stall does not spare.
func (s *stallStrikes) chargeable(deliveries []Delivery) (receipts []domain.Receipt) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	for i := range deliveries {
		if s.byMessage[deliveries[i].MessageID] >= strikesToCharge {
			receipts = append(receipts, deliveries[i].Receipt)
		}
	}
	return receipts
}

// stall is what has become of a consumer's leases since its latest delivery.
type stall struct {
	spared    map[domain.Receipt]bool // released as prefetched
	explained bool                    // another message was in a handler, and gets the blame
}

// noteSpared records prefetched deliveries that are being released, and are not outstanding any more. The caller holds mu.
func (c *Consumer) noteSpared(receipts []domain.Receipt) {
	if c.stall.spared == nil {
		c.stall.spared = map[domain.Receipt]bool{}
	}
	for _, r := range receipts {
		c.stall.spared[r] = true
	}
	for _, h := range c.outstanding.byMessage {
		c.stall.explained = c.stall.explained || !h.prefetched
	}
}

// strikeLateStarts finds the spared deliveries among those that the client now reports as started. That is proof. The caller
// holds mu.
func (c *Consumer) strikeLateStarts(started []domain.Receipt) {
	for _, r := range started {
		if c.stall.spared[r] {
			c.deliverer.stallStrikes.add(r.Message, strikesToCharge)
		}
	}
}

// strikeUnexplainedStall suspects the spared messages of a consumer whose connection ends after a stall, unless it had
// reported a handler. That is no proof, because an idle worker may have been frozen. The caller holds mu.
func (c *Consumer) strikeUnexplainedStall() {
	if !c.stall.explained {
		for r := range c.stall.spared {
			c.deliverer.stallStrikes.add(r.Message, 1)
		}
	}
	c.stall = stall{}
}
