package replication

import (
	"leat/eventstore/domain"
	"leat/eventstore/readbudget"
	"leat/eventstore/streamlog"
)

// minMessageBytes is about the memory of a message without content. It limits the messages of a small page.
const minMessageBytes = 512

// pageMemory returns the memory of a page, with the copy that a transport makes of a message while it sends it.
func pageMemory(p streamlog.Page) int {
	largest := 0
	for _, m := range p.Messages {
		largest = max(largest, m.Size())
	}
	return p.Bytes + largest*2/3
}

// sharedBatchMemory returns the memory that one more subscriber needs for messages of the ring: the transport's copy, in base64.
func sharedBatchMemory(messages []*domain.StreamMessage) int {
	size := 0
	for _, m := range messages {
		size += m.Size()
	}
	return size * 2 / 3
}

// fitIntoBudget returns as many messages of the ring as the read budget has room for. If that is none, the first one has
// to wait for its turn, like a page.
func (s *Subscription) fitIntoBudget(messages []*domain.StreamMessage) []*domain.StreamMessage {
	bytes := sharedBatchMemory(messages)
	if bytes <= readbudget.Allowance {
		return messages
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.sending.Release()
	s.sending = s.hub.readBudget.Hold(s.client)
	if !s.closeCalled && s.sending.TryAdd(bytes) {
		return messages
	}
	messages = messages[:batchLength(messages, readbudget.MinChunk/minMessageBytes, readbudget.MinChunk)]
	if sharedBatchMemory(messages) > readbudget.Allowance {
		return nil
	}
	return messages
}

// markReclaimed tells Next that the read budget has taken back the memory of a page.
func (s *Subscription) markReclaimed() {
	s.mu.Lock()
	s.reclaimed = true
	s.mu.Unlock()
	signal(s.pageArrived)
}

// dropReclaimedPages forgets what the subscription has read ahead, if the read budget asks for that. A subscriber whose
// window is full thus keeps its connection, and the messages are read again when it has room.
func (s *Subscription) dropReclaimedPages() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.reclaimed {
		return
	}
	s.reclaimed = false
	s.page = nil
	if s.prefetchedPage != nil {
		s.pageReadRunning = false
	}
	s.releasePages()
}

// releasePages returns the subscription's memory to the read budget. The caller holds mu.
func (s *Subscription) releasePages() {
	s.sending.Release()
	s.sending = nil
	if s.prefetchedPage != nil {
		s.prefetchedPage.memory.Release()
		s.prefetchedPage = nil
	}
}
