package replication

import (
	"context"
	"errors"
	"maps"
	"time"

	"leat/eventstore/domain"
	"leat/eventstore/supervise"
)

const (
	// maxHeldRun is the number of messages that one transaction parks.
	maxHeldRun = 100
	// A subscription reads the held keys again after heldKeysMaxAge, plus heldKeysAgePerKey for each, which bounds their cost.
	heldKeysMaxAge    = time.Second
	heldKeysAgePerKey = 10 * time.Millisecond
)

// heldBackoff applies while held messages wait for a commit that the subscription does not see, or for the database.
var heldBackoff = supervise.Backoff{Min: 2 * time.Millisecond, Max: 500 * time.Millisecond}

// Parking reads and fills the parking queues of points that hold keys. commands.Broker implements it.
type Parking interface {
	HeldKeys(ctx context.Context, stream, point string) ([]string, error)
	ParkHeld(ctx context.Context, run domain.HeldRun) (domain.HeldResult, error)
}

// heldKeys is what a subscription knows of the keys that its point holds. Only Next uses it.
//
// It may have keys that are free again, because the database decides about each of their messages. It lacks none that a failure
// has made held, because that begins a new generation. A key that an operator brings back into the queue appears at staleAt.
type heldKeys struct {
	keys      map[string]bool // true: a call to park its messages has failed, and may still commit, so a reload keeps the key
	isLoaded  bool            // keys covers the partitions that the subscription has now
	staleAt   time.Time
	freeBelow map[domain.Lease]domain.Offset // the database has let the messages before these offsets through
	backoff   time.Duration
	retryAt   time.Time
}

func newHeldKeys() *heldKeys {
	return &heldKeys{keys: map[string]bool{}, freeBelow: map[domain.Lease]domain.Offset{}}
}

// postpone returns the wait for the next call of the database.
func (h *heldKeys) postpone() waitCondition {
	h.backoff = heldBackoff.Next(h.backoff)
	h.retryAt = time.Now().Add(h.backoff)
	return waitCondition{retry: time.After(h.backoff)}
}

// holdBack returns how many of the next messages come before the first held one. If none does, it tries to park that one, and
// returns what Next has to wait for.
func (s *Subscription) holdBack(ctx context.Context, messages []*domain.StreamMessage) (int, waitCondition, error) {
	h := s.heldKeys
	if wait := time.Until(h.retryAt); wait > 0 {
		return 0, waitCondition{retry: time.After(wait)}, nil
	}
	if err := s.loadHeldKeys(ctx); err != nil {
		return 0, h.postpone(), s.unlessTransient(ctx, err)
	}
	acksCommit := s.membership.autoCommit.Load()
	before, run := s.firstHeldRun(messages, acksCommit)
	if before > 0 {
		return before, waitCondition{}, nil
	}
	if run.Floor > 0 && acksCommit {
		return 0, waitCondition{}, nil // Ack wakes Next
	}
	w, err := s.park(ctx, run)
	return 0, w, err
}

// loadHeldKeys reads the held keys if that is due. It fails only if the subscription cannot go on with those that it has.
func (s *Subscription) loadHeldKeys(ctx context.Context) error {
	h := s.heldKeys
	if h.isLoaded && time.Now().Before(h.staleAt) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, maintenanceTimeout)
	defer cancel()
	keys, err := s.hub.config.Parking.HeldKeys(ctx, s.stream.name, s.membership.point)
	if err == nil {
		maps.DeleteFunc(h.keys, func(_ string, keep bool) bool { return !keep })
		for _, key := range keys {
			if !h.keys[key] {
				h.keys[key] = false
			}
		}
		h.isLoaded = true
	}
	h.staleAt = time.Now().Add(heldKeysMaxAge + time.Duration(len(h.keys))*heldKeysAgePerKey)
	if h.isLoaded {
		return nil
	}
	return err
}

// firstHeldRun returns the index of the first message that seems to be held. If that is 0, it also returns the run that the
// message begins.
func (s *Subscription) firstHeldRun(messages []*domain.StreamMessage, acksCommit bool) (before int, run domain.HeldRun) {
	h, member := s.heldKeys, s.membership
	if len(h.keys) == 0 {
		return len(messages), run
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for i, m := range messages {
		_, held := h.keys[m.RoutingKey]
		if !held && run.Messages == nil {
			continue
		}
		partition, sh := s.partitionFor(m)
		if sh == nil || !s.matchesPattern(m) {
			continue
		}
		lease := domain.Lease{Partition: partition, Generation: sh.leaseID}
		held = held && m.Offset >= h.freeBelow[lease]
		switch {
		case run.Messages == nil && !held, run.Messages != nil && lease != run.Lease:
			continue
		case run.Messages == nil && i > 0:
			return i, run
		case !held || len(run.Messages) == maxHeldRun:
			return 0, run
		case run.Messages == nil:
			run = domain.HeldRun{Stream: member.stream, Point: member.point, Actor: member.actor, Generation: member.pointGeneration, Lease: lease}
			if sh.committedUpTo < sh.sentUpTo && (sh.ackedUpTo < sh.sentUpTo || !acksCommit) {
				run.Floor = sh.sentUpTo
			}
		}
		run.Messages = append(run.Messages, m)
	}
	if run.Messages == nil {
		return len(messages), run
	}
	return 0, run
}

// park has the database decide about a run, and notes the result for the next step.
func (s *Subscription) park(ctx context.Context, run domain.HeldRun) (waitCondition, error) {
	h := s.heldKeys
	if generation, _ := s.hub.tailState(); !s.ring.isSynced(generation) {
		return h.postpone(), nil // after a failover, the offsets that the run passes may hold other messages
	}
	parking, cancel := context.WithTimeout(ctx, flushTimeout)
	defer cancel()
	result, err := s.hub.config.Parking.ParkHeld(parking, run)
	if err != nil {
		for _, m := range run.Messages {
			h.keys[m.RoutingKey] = true
		}
		return h.postpone(), s.unlessTransient(ctx, err)
	}
	if result == (domain.HeldResult{}) {
		return h.postpone(), nil
	}
	h.backoff = 0
	if result.Passed > 0 {
		next := run.Messages[result.Passed-1].Offset + 1
		s.mu.Lock()
		sh := s.partitions[run.Lease.Partition] // only Next changes the partitions
		sh.resumeOffset = max(sh.resumeOffset, next)
		sh.committedUpTo = max(sh.committedUpTo, next)
		s.mu.Unlock()
	}
	if result.Released {
		delete(h.keys, run.Messages[result.Passed].RoutingKey)
	} else if result.Free {
		h.freeBelow[run.Lease] = run.Messages[result.Passed].Offset + 1
	}
	return waitCondition{wake: closedChan}, nil
}

// unlessTransient returns nil for an error of Parking after which the subscription tries again.
func (s *Subscription) unlessTransient(ctx context.Context, err error) error {
	if ctx.Err() == nil && !isTemporary(err) && !isRetryableReadError(err) && !errors.Is(err, context.DeadlineExceeded) {
		return err
	}
	s.hub.config.Logger.Debug("hold keys for a subscriber", "stream", s.stream.name, "point", s.membership.point, "error", err)
	return nil
}
