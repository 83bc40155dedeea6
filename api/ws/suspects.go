package ws

import (
	"cmp"
	"sync"

	"leat/api"
	"leat/eventstore"
)

const (
	// maxSuspects bounds each of the two generations of suspects.
	maxSuspects = 1 << 16
	// aloneFrom is the attempt from which a suspect is handled alone, unless an earlier one is its last. One
	// lost connection should not cost a worker its concurrency.
	aloneFrom = 3
)

// suspects are messages that lost consumers had. One of them may have crashed its consumer, and their next
// deliveries help to find out which. Another broker learns the same from one more crash.
type suspects struct {
	mu       sync.RWMutex
	now, old map[eventstore.MessageID]bool // true: it was in a handler
}

func (s *suspects) add(receipts []eventstore.Receipt, handled bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, r := range receipts {
		if s.now == nil || len(s.now) >= maxSuspects {
			s.now, s.old = map[eventstore.MessageID]bool{}, s.now
		}
		s.now[r.Message] = handled || s.now[r.Message] || s.old[r.Message]
	}
}

// mark sets Suspect and Alone of deliveries.
func (s *suspects) mark(deliveries []api.Delivery, maxDeliveries int) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if s.now == nil {
		return
	}
	for i := range deliveries {
		d := &deliveries[i]
		handled, known := s.now[d.MessageID]
		if !known {
			handled, known = s.old[d.MessageID]
		}
		d.Suspect, d.Alone = known, handled && d.Attempt >= min(aloneFrom, cmp.Or(maxDeliveries, aloneFrom))
	}
}
