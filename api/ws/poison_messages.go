package ws

import (
	"cmp"
	"sync"

	"leat/api"
	"leat/eventstore/domain"
)

const (
	// maxSuspects limits the size of each of the two rotating maps in suspects.
	maxSuspects = 1 << 16
	// firstIsolatedAttempt is the first delivery attempt on which a message suspected of crashing its consumer must be processed
	// with no other handler running. If the queue allows fewer attempts, that happens on the last one. It is 3 so that
	// a single lost connection does not make a worker process messages one at a time.
	firstIsolatedAttempt = 3
)

// poisonSuspects tracks possible poison messages: those held by consumers whose connections were lost. Their next deliveries
// help to find the one that crashed its consumer. The set is per broker, so another broker needs one more crash to
// learn the same.
type poisonSuspects struct {
	mu                sync.RWMutex
	current, previous map[domain.MessageID]bool // the value is true if the lost consumer was processing the message
}

func (s *poisonSuspects) add(receipts []domain.Receipt, handled bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, r := range receipts {
		if s.current == nil || len(s.current) >= maxSuspects {
			s.current, s.previous = map[domain.MessageID]bool{}, s.current
		}
		s.current[r.Message] = handled || s.current[r.Message] || s.previous[r.Message]
	}
}

// flagDeliveries sets Suspect on deliveries of possible poison messages, and Alone on those that the client must process with no
// other handler running.
func (s *poisonSuspects) flagDeliveries(deliveries []api.Delivery, maxDeliveries int) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if s.current == nil {
		return
	}
	for i := range deliveries {
		d := &deliveries[i]
		handled, known := s.current[d.MessageID]
		if !known {
			handled, known = s.previous[d.MessageID]
		}
		d.Suspect = known
		d.Alone = handled && d.Attempt >= min(firstIsolatedAttempt, cmp.Or(maxDeliveries, firstIsolatedAttempt))
	}
}

// flagRetries sets MoreAttempts on the retries that can afford to fail with a whole batch.
func flagRetries(deliveries []api.Delivery, maxDeliveries int) {
	for i := range deliveries {
		d := &deliveries[i]
		d.MoreAttempts = d.Attempt > 1 && (maxDeliveries == 0 || d.Attempt < maxDeliveries)
	}
}
