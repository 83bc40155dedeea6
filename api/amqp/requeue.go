package amqp

import (
	"slices"
	"time"
)

// On a queue that was not declared over AMQP, a requeue is a failed attempt, and waits for the queue's backoff. But a worker
// that stops also gives back the deliveries that it has only prefetched, and AMQP does not say which of them a handler has seen.
// This file tells the two apart. Of the deliveries that go back together, only the oldest of each queue and priority fails, and
// the others are released, whether the worker has closed its connection or lost it. A message that makes its worker stop is the oldest
// sooner or later, so it still becomes a dead letter. isolate.go keeps sound messages from dying in its place.

// priorityLevel is one priority of a queue. Each has its own oldest delivery, because new messages of a higher priority could
// precede a message forever.
type priorityLevel struct {
	queue    string
	priority int
}

func (d unackedDelivery) level() priorityLevel {
	return priorityLevel{d.source.queueChannelName, d.priority}
}

// Before pika cancels a consumer, it sends a basic.reject for each delivery in its buffer. So a reject is held back until
// it is clear whether a cancel follows.
const (
	rejectPause   = 100 * time.Millisecond // a pause of this length ends a series of rejects
	maxRejectHold = 3 * time.Second        // enough for the longest series, of maxUnacked rejects
)

// requeues is a channel's knowledge of recent requeues. The channel's mu guards it.
type requeues struct {
	held    []heldReject
	timer   *time.Timer            // stores the held rejects; nil until there has been one
	charged map[priorityLevel]bool // levels in which a cancel has cost an attempt, since the client last did something else
}

// heldReject is a basic.reject with requeue that may belong to a cancel.
type heldReject struct {
	channelSettlement
	at      time.Time
	lastTag uint64 // the channel's last delivery tag at that time
}

// requeueByPolicy handles a requeue for a source with usesPolicy. The caller holds mu.
func (ch *channel) requeueByPolicy(s channelSettlement) {
	isReject := s.kind == failed
	s.kind = retried
	switch {
	case s.source.cancelled:
		ch.giveBack(s)
	case isReject && s.source.handle != nil:
		ch.holdReject(s)
	default:
		ch.resumeWork()
		ch.record(s)
	}
}

// holdReject holds a reject back, but frees its prefetch slot. The caller holds mu.
func (ch *channel) holdReject(s channelSettlement) {
	r, now := &ch.requeues, time.Now()
	// A client that is emptying its buffer reads nothing new. So a reject that preceded this delivery was a handler's.
	n := 0
	for n < len(r.held) && (r.held[n].lastTag < s.tag || now.Sub(r.held[n].at) > maxRejectHold) {
		n++
	}
	ch.storeHeldRejects(n)
	r.held = append(r.held, heldReject{s, now, ch.lastDeliveryTag})
	if ch.tx == nil {
		s.source.handle.releasePrefetchSlot(s.unackedDelivery)
		s.source.hasRequeued = true
	}
	if r.timer == nil {
		r.timer = time.AfterFunc(rejectPause, ch.flushHeldRejects)
	} else {
		r.timer.Reset(rejectPause)
	}
}

// storeHeldRejects stores the first n held rejects as failed attempts. The caller holds mu.
func (ch *channel) storeHeldRejects(n int) {
	for _, h := range ch.requeues.held[:n] {
		ch.record(h.channelSettlement)
	}
	ch.requeues.held = ch.requeues.held[n:]
	if len(ch.requeues.held) == 0 {
		ch.requeues.held = nil
	}
}

func (ch *channel) flushHeldRejects() {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	ch.storeHeldRejects(len(ch.requeues.held))
}

// resumeWork notes that the client has done something other than giving deliveries back. The caller holds mu.
func (ch *channel) resumeWork() {
	ch.storeHeldRejects(len(ch.requeues.held))
	ch.requeues.charged = nil
}

// resolveHeldRejects decides the held rejects, now that another method has followed them. cancelledTag is the consumer tag if
// that method is basic.cancel, and otherwise empty.
func (ch *channel) resolveHeldRejects(cancelledTag string) {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	c := ch.consumers[cancelledTag]
	if c == nil {
		ch.resumeWork()
		return
	}
	c.cancelled = true
	ch.requeues.held = slices.DeleteFunc(ch.requeues.held, func(h heldReject) bool {
		if h.source != &c.deliverySource {
			return false
		}
		c.stop() // or it would get the released messages again
		ch.giveBack(h.channelSettlement)
		return true
	})
	ch.storeHeldRejects(len(ch.requeues.held))
}

// giveBack records a requeue that accompanies a cancel. If the client still has an older delivery, that is the one at which its
// work has stopped. The caller holds mu.
func (ch *channel) giveBack(s channelSettlement) {
	r := &ch.requeues
	if r.charged[s.level()] || ch.hasUnackedBefore(s.tag) {
		s.kind = released
	} else {
		if r.charged == nil {
			r.charged = map[priorityLevel]bool{}
		}
		s.kind, r.charged[s.level()] = interrupted, true
	}
	ch.record(s)
}

// hasUnackedBefore reports whether a delivery with a lower tag is unacked. The caller holds mu.
func (ch *channel) hasUnackedBefore(tag uint64) bool {
	for ; ch.minUnackedTag < tag; ch.minUnackedTag++ {
		if _, unacked := ch.unacked[ch.minUnackedTag]; unacked {
			return true
		}
	}
	return false
}

// requeueUnsettled requeues the client's unsettled messages. how is the kind for queues that were declared over AMQP.
func (ch *channel) requeueUnsettled(how settlementKind) {
	by := map[*deliverySource][]settlement{}
	charged := map[priorityLevel]bool{}
	ch.mu.Lock()
	for _, tag := range ch.unackedUpTo(ch.lastDeliveryTag) {
		s := settlement{ch.removeUnacked(tag), how}
		switch {
		case !s.source.usesPolicy:
		case !charged[s.level()]:
			s.kind, charged[s.level()] = interrupted, true
		default:
			s.kind = released
		}
		by[s.source] = append(by[s.source], s)
	}
	ch.wakeConsumers()
	ch.mu.Unlock()
	for from, list := range by {
		from.storeByKind(list)
	}
}
