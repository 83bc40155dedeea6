package client

import (
	"errors"
	"math"
	"slices"

	"leat/eventstore/domain"
)

// errEndedWhileWaiting leaves the rest of a batch unhandled, without being a failure of the subscription.
var errEndedWhileWaiting = errors.New("the subscription ended while a message waited for its turn")

// pointPause is the present or the next pause of a replication point. Its channels are closed when it begins and ends.
type pointPause struct {
	begun, ended chan struct{}
}

func newPointPause() *pointPause {
	return &pointPause{begun: make(chan struct{}), ended: make(chan struct{})}
}

func (s *subscription) isPaused() bool { return isClosed(s.pause.Load().begun) }

// setPaused stops or resumes passing buffered messages to handlers.
func (s *subscription) setPaused(paused bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if paused == s.isPaused() {
		return
	}
	if paused {
		close(s.pause.Load().begun)
		return
	}
	close(s.pause.Swap(newPointPause()).ended)
	s.entryAdded.Broadcast()
	if s.dispatchQueue != nil {
		s.dispatchQueue.wake()
	}
}

// runningBatch implements handled.StreamBatch.
type runningBatch struct {
	subscription *subscription
	firstSeq     int // the sequence number of its first buffer entry
	messages     []Message
	withdrawn    <-chan struct{}
	givenUpFrom  domain.Offset // the messages from here on were not handled, even if the handler returns nil
}

func newRunningBatch(s *subscription, firstSeq int, messages []Message, withdrawn <-chan struct{}) *runningBatch {
	return &runningBatch{subscription: s, firstSeq: firstSeq, messages: messages, withdrawn: withdrawn, givenUpFrom: math.MaxInt64}
}

// giveUp notes that the message at this offset and the later ones are no longer this reader's.
func (b *runningBatch) giveUp(offset domain.Offset) { b.givenUpFrom = min(b.givenUpFrom, offset) }

// rememberFinished follows a handler's success.
func (b *runningBatch) rememberFinished() {
	s := b.subscription
	s.mu.Lock()
	defer s.mu.Unlock()
	for i := range b.messages {
		if m := &b.messages[i]; m.Offset < b.givenUpFrom {
			s.finished.add(m)
		}
	}
}

func (b *runningBatch) Withdrawn() <-chan struct{} { return b.withdrawn }

func (b *runningBatch) Paused() <-chan struct{} { return b.subscription.pause.Load().begun }

func (b *runningBatch) AwaitTurn(offset domain.Offset) (bool, error) {
	s := b.subscription
	for !isClosed(b.withdrawn) {
		pause := s.pause.Load()
		if !isClosed(pause.begun) && !s.isStopping() {
			return true, nil
		}
		finished := slices.IndexFunc(b.messages, func(m Message) bool { return m.Offset == offset })
		s.mu.Lock()
		s.markHandled(b.firstSeq, finished)
		s.mu.Unlock()
		select {
		case <-pause.ended:
		case <-b.withdrawn:
		case <-s.stopping:
			return false, errEndedWhileWaiting
		}
	}
	b.giveUp(offset)
	return false, nil
}
