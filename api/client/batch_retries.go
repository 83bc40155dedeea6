package client

import (
	"slices"
	"sync"
	"time"

	"leat/api"
	"leat/eventstore/domain"
)

// outageAfter is how many calls with one message have to fail, without a success between, to count as an outage.
const outageAfter = 3

// maxSharedFailures is how often in a row a probe fails in a shared batch before it gets its own call even in an outage. Without
// this limit, poison probes that look like an outage would keep the other keys blocked for ever.
const maxSharedFailures = 3

// poisonFromAttempt is the first attempt at which a message can count as known poison. Behind a rate limit, healthy messages
// also fail between successes, so an earlier verdict would cost them attempts.
const poisonFromAttempt = 5

// maxSuspects is how many messages that have failed alone a consumer remembers.
const maxSuspects = 10_000

const lastAttemptsWarning = "last attempts keep failing, each in a call of its own. " +
	"If the handler's service limits its calls, set ConsumeConfig.FullRetryBatches, or snooze when the service refuses one"

// retryBatches sizes the batches of retries: small while a poison message is likely, so that it does not use up the attempts of
// the others, and full during an outage, so that a backlog takes few calls. See "When a batch fails" in
// docs/reference/client-contract.md. All three clients follow these rules:
//
//   - Batches of retries begin at one message, and double with each success. After a call has failed as a whole, they begin at one
//     again. A BatchError counts as a success. A snooze or a release changes nothing.
//   - If outageAfter calls with one message fail without a success between them, that is an outage. Retries then alternate between
//     one message and a full batch, and stay in full batches once a call succeeds. A batch of several messages that fails right after a
//     success ends the outage.
//   - If a message has failed alone, and another call has succeeded since, it is probably poison. From poisonFromAttempt on, its
//     failures are no sign of an outage, and the next retry comes alone.
//   - During an outage, failed probes are batched like retries, up to maxSharedFailures times in a row.
type retryBatches struct {
	maxBatch   int
	alwaysFull bool
	isolate    bool
	warn       func() // logs lastAttemptsWarning, once

	mu            sync.Mutex
	size          int // of the next batch of retries
	outage        bool
	justSucceeded bool
	failedAlone   int // calls with one message since the latest success, apart from known poison
	diedAlone     int // failed last attempts since the latest success
	suspects      suspects
	// sharedFailures counts the failures of each probe since its last call of its own.
	sharedFailures map[domain.MessageID]int
}

func newRetryBatches(queue string, config ConsumeConfig) *retryBatches {
	return &retryBatches{
		maxBatch: config.MaxBatch, alwaysFull: config.FullRetryBatches || config.MaxBatch == 1, isolate: config.IsolateRetries, size: 1,
		suspects:       suspects{successesBefore: map[domain.MessageID]int64{}},
		sharedFailures: map[domain.MessageID]int{},
		warn:           sync.OnceFunc(func() { config.Logger.Warn(lastAttemptsWarning, "queue", queue) }),
	}
}

// limit returns the size of the largest batch that a message may be in.
func (r *retryBatches) limit(h *heldMessage) int {
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case h.delivery.Alone:
		return 1
	case r.alwaysFull:
		return r.maxBatch
	case r.isolate && h.isRetry(), h.isLastRetry(), r.isolatesProbe(h):
		return 1
	case h.isRetry():
		return r.size
	default:
		return r.maxBatch
	}
}

// isolatesProbe reports whether a message is a probe that needs a call of its own. The caller holds mu.
func (r *retryBatches) isolatesProbe(h *heldMessage) bool {
	most := maxSharedFailures
	if r.justSucceeded {
		most++ // the outage may be over, which is worth one more batch
	}
	return h.delivery.ProbeFailed && (!r.outage || r.sharedFailures[h.delivery.MessageID] >= most)
}

// countProbes updates sharedFailures after a call. The caller holds mu.
func (r *retryBatches) countProbes(batch []*heldMessage, failed bool) {
	for _, h := range batch {
		switch {
		case !h.delivery.ProbeFailed:
		case len(batch) == 1:
			delete(r.sharedFailures, h.delivery.MessageID)
		case failed:
			r.sharedFailures[h.delivery.MessageID]++
		default:
			clear(r.sharedFailures) // also forgets the probes that have gone to other consumers
		}
	}
}

// record takes note of a handler's result. A BatchError counts as a success, because it leaves nothing to isolate.
func (r *retryBatches) record(batch []*heldMessage, result verdictKind, cancelled bool) {
	switch {
	case r.alwaysFull, r.isolate:
	case result == verdictAck || result == verdictStop || result == verdictPerMessage:
		r.succeeded(batch)
	case result != verdictRelease && !cancelled:
		if r.failed(batch) {
			r.warn()
		}
	}
}

func (r *retryBatches) succeeded(batch []*heldMessage) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.countProbes(batch, false)
	r.suspects.successes++
	r.justSucceeded = true
	r.failedAlone = 0
	r.diedAlone = 0
	retries := countHeld(batch, (*heldMessage).isRetry)
	r.size = min(r.maxBatch, r.size+retries)
	if r.outage && retries > 0 {
		r.size = r.maxBatch
	}
}

// failed reports whether the outage is making dead letters. One poison message that fails again and again does not count as that.
func (r *retryBatches) failed(batch []*heldMessage) (killing bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.countProbes(batch, true)
	r.size = 1
	if len(batch) == 1 {
		r.countLoneFailure(batch[0])
	} else if r.justSucceeded {
		r.outage = false
	}
	r.justSucceeded = false
	return r.diedAlone >= outageAfter
}

// countLoneFailure takes note of a failed call with one message. The caller holds mu.
func (r *retryBatches) countLoneFailure(h *heldMessage) {
	if h.isLastRetry() {
		r.diedAlone++
	}
	if r.suspects.isKnownPoison(h) {
		return
	}
	r.suspects.add(h.delivery.MessageID)
	r.failedAlone++
	r.outage = r.outage || r.failedAlone >= outageAfter
	if r.outage {
		r.size = r.maxBatch
	}
}

// suspects remembers the latest messages that have failed alone. If one still fails after another call has succeeded, the
// fault is probably its own.
type suspects struct {
	successes       int64                      // all successful calls
	successesBefore map[domain.MessageID]int64 // their number when a message first failed alone
	oldestFirst     []domain.MessageID
}

func (s *suspects) add(id domain.MessageID) {
	if _, known := s.successesBefore[id]; known {
		return
	}
	s.successesBefore[id] = s.successes
	s.oldestFirst = append(s.oldestFirst, id)
	if len(s.oldestFirst) > maxSuspects {
		delete(s.successesBefore, s.oldestFirst[0])
		s.oldestFirst = s.oldestFirst[1:]
	}
}

func (s *suspects) isKnownPoison(h *heldMessage) bool {
	before, known := s.successesBefore[h.delivery.MessageID]
	return known && before < s.successes && h.delivery.Attempt >= poisonFromAttempt
}

func (h *heldMessage) isRetry() bool { return h.delivery.Attempt > 1 || h.delivery.ProbeFailed }

func (h *heldMessage) isLastRetry() bool { return h.delivery.Attempt > 1 && !h.delivery.MoreAttempts }

func countHeld(batch []*heldMessage, match func(*heldMessage) bool) (n int) {
	for _, h := range batch {
		if match(h) {
			n++
		}
	}
	return n
}

// mergeEqualNacks merges equal nacks in place. The broker draws one jitter for a frame, so their messages come back together. A merged
// nack takes the place of its last message, so that it overtakes no earlier ack of a FIFO key.
func mergeEqualNacks(list []settlement) []settlement {
	latest := map[nackKey]*settlement{}
	for i := range list {
		s := &list[i]
		if s.nack == nil {
			continue
		}
		key := nackKeyOf(s.nack)
		if earlier := latest[key]; earlier != nil && len(earlier.held)+len(s.held) <= maxReceiptsPerFrame {
			earlier.held = append(earlier.held, s.held...)
			s.held = earlier.held
			earlier.held = nil
		}
		latest[key] = s
	}
	return slices.DeleteFunc(list, func(s settlement) bool { return len(s.held) == 0 })
}

// nackKey is what nacks must have in common to share a frame.
type nackKey struct{ action, delay, reason, class, stack string }

func nackKeyOf(nack *api.NackFrame) nackKey {
	key := nackKey{action: nack.Action, reason: nack.Reason, class: nack.ErrorClass, stack: nack.Stack}
	if nack.Delay != nil {
		key.delay = time.Duration(*nack.Delay).String()
	}
	return key
}
