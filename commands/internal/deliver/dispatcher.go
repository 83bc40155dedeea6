package deliver

import (
	"errors"
	"math"
	"slices"
	"sync"
	"time"

	"leat/commands/internal/batch"
	"leat/commands/internal/core"
	"leat/commands/internal/stmt"
	"leat/eventstore/domain"
)

// Dispatcher intervals and limits.
const (
	fallbackInterval     = time.Second            // how often to check for messages that arrived without a wake-up
	retryInterval        = 250 * time.Millisecond // retry interval while the views or the database are unavailable
	claimTimeout         = 10 * time.Second
	maxClaimWaiters      = 100  // maximum waiting polls served by one claim
	maxClaimMessages     = 2000 // maximum messages that one claim leases for a group of polls
	minMessagesPerWaiter = 100  // each waiting poll's guaranteed share of the maxClaimMessages limit
	claimsPerSettledRead = 64   // every nth claim also reads the settled position, which takes 0.1 ms
	unlimited            = 1 << 30
)

// dispatcher serves the polls of one queue. Whenever messages may have become ready, it runs one claim at a time for
// all waiting polls.
type dispatcher struct {
	deliverer *Deliverer
	channel   core.Channel
	woken     chan struct{} // holds one wake-up
	deliverMu sync.Mutex    // held while the dispatcher, or a publish with a Reservation, delivers messages

	// Guarded by the Deliverer's mu.
	waiters          []*waiter // by priority, then in the order of their arrival
	running          bool
	asleep           bool      // asleep until woken; meanwhile a periodic check of all queues looks for messages
	fallbackChecked  bool      // the periodic check of all queues has covered this one since it went to sleep
	lastClaimLarge   bool      // the last claim found enough messages to justify its own commit
	maxPerWaiter     int       // maximum messages per waiter; lower if messages are large
	lowestReleasedID int64     // lowest ID of the messages released since the last claim
	followsAcks      bool      // a waiter has asked for one message per key, so FIFO acks rewind the scan
	emptySince       time.Time // when the queue was last found empty; zero after a wake-up
	checkedAt        time.Time // when the last fallback check that covered the queue began
	gatherer         batch.Gatherer

	// State for direct delivery, in which a publish hands messages straight to a waiting poll (Reservation). Guarded by
	// the Deliverer's mu.
	unservedWaiterShare   int           // fair share of messages for a poll that the last claim left unserved; 0 if none was
	noDirectDeliveryUntil time.Time     // publishes may not deliver directly to a waiting poll before this time
	attemptDone           chan struct{} // closed when the dispatcher's current or next delivery attempt ends

	// These fields belong to the dispatcher's goroutine. A publish that delivers directly (Reservation) may use those
	// that change only under deliverMu.
	scanStart         scanStartIDs
	settledPosition   domain.Position // no uncommitted message is at or below this position
	claimCount        int
	pendingReleases   sync.WaitGroup // pending releases of messages that were claimed but not handed over
	fullScanPacer     core.Pacer
	deliveryRate      deliveryRate
	lastAttemptFailed bool // the last attempt met a temporary error
	commitUncertain   bool // a delivery's commit had an unknown outcome, and no commit has succeeded since
	scanFellShort     bool // the last scan skipped the start of the queue, and found fewer messages than requested
	expectedMessages  int  // messages found by the last claim, as an estimate for the next
	evictedFromRound  bool // a claim was dropped from a round, and none has succeeded since

	hasKeyConcurrency bool // the queue has keyConcurrency now
	sharesClaims      bool // core.Channel.SharesClaims, as it is now

	rateLimiter        core.Rate // delivery rate limiter
	rateLimitPerSecond float64   // this broker's share of the queue's delivery rate; 0: there is no limit
	rateLimitRemaining int       // how many more messages the rate limit allows in this delivery attempt
}

// wake makes the dispatcher check for messages again. The caller holds the Deliverer's mu.
func (d *dispatcher) wake() {
	d.emptySince = time.Time{}
	d.endPause()
}

// endPause ends the dispatcher's pause.
func (d *dispatcher) endPause() {
	select {
	case d.woken <- struct{}{}:
	default:
	}
}

// run serves waiters until none is left.
func (d *dispatcher) run() {
	defer d.deliverer.env.Leave()
	timer := time.NewTimer(forever)
	defer timer.Stop()
	for pause, needed := d.markAsleep(); needed; pause, needed = d.markAsleep() {
		timer.Reset(pause)
		select {
		case <-d.woken:
		case <-timer.C:
		}
		d.attemptDelivery()
	}
}

// attemptDelivery makes one attempt to deliver messages to the waiting polls.
func (d *dispatcher) attemptDelivery() {
	d.awaitMorePolls()
	d.deliverMu.Lock()
	defer d.unlockDelivery()
	d.lastAttemptFailed = d.claimForAllWaiters() != nil
}

// awaitMorePolls waits briefly for the callers served by the last claim to poll again, so that one claim can serve
// them all. A small claim costs about the same for eight polls as for four. The limits of the wait are those of batch.Gatherer.
func (d *dispatcher) awaitMorePolls() {
	d.deliverer.mu.Lock()
	wait := d.gatherer.Wait(len(d.waiters), false)
	d.deliverer.mu.Unlock()
	wait()
}

// sleepDuration returns how long the dispatcher may sleep without a wake-up. If its queue is slow to scan, the dispatcher polls
// it itself, because the shared fallback check would delay all other queues.
func (d *dispatcher) sleepDuration() time.Duration {
	switch {
	case d.lastAttemptFailed:
		return retryInterval
	case d.rateLimitRemaining <= 0:
		return min(max(d.rateLimiter.Wait(time.Now()), time.Millisecond), retryInterval) // capped, because the rate limit may be raised
	case d.scanFellShort:
		at, _ := d.fullScanPacer.Due(time.Now())
		return min(fallbackInterval, time.Until(at))
	case d.fullScanPacer.IsSlow():
		return fallbackInterval
	default:
		return forever
	}
}

// markAsleep marks the dispatcher as sleeping, and returns for how long. needed is false if it has no waiters and can exit.
func (d *dispatcher) markAsleep() (pause time.Duration, needed bool) {
	pause = d.sleepDuration()
	d.deliverer.mu.Lock()
	defer d.deliverer.mu.Unlock()
	d.running = len(d.waiters) > 0
	d.fallbackChecked = false
	if d.asleep = d.running && pause == forever; d.asleep {
		d.deliverer.ensureFallbackCheck()
	}
	return pause, d.running
}

// claimForAllWaiters tries once to lease messages for each waiting poll. It returns only temporary errors.
func (d *dispatcher) claimForAllWaiters() error {
	d.scanFellShort = false
	d.reloadLimits()
	open, filtering := d.partitionWaiters()
	if err := d.probeCommit(); err != nil {
		d.finishAttempt(slices.Concat(open, filtering), err)
		return err
	}
	if err := d.serveUnfilteredWaiters(open); err != nil {
		d.finishAttempt(filtering, err)
		return err
	}
	for filtering = d.waitersWithReadyKeys(filtering); len(filtering) > 0; {
		same, others := splitByFilter(filtering)
		group, rest := d.takeWaiters(same)
		filtering = slices.Concat(rest, others)
		if d.rateLimitRemaining <= 0 {
			d.finishAttempt(filtering, nil)
			return nil
		}
		if len(group) == 0 {
			continue // all polls of this group have stopped waiting
		}
		err := d.claimInOwnTransaction(&claimJob{channel: d.channel, waiters: group, roundRobinQuantum: 1})
		d.finishAttempt(group, err)
		if isTemporary(err) {
			d.finishAttempt(filtering, err)
			return err
		}
	}
	return nil
}

// splitByFilter separates the waiting polls that filter by the same routing keys as the first one from the others. A single
// claim can serve that group.
func splitByFilter(filtering []*waiter) (same, others []*waiter) {
	for _, w := range filtering {
		if slices.Equal(w.req.RoutingKeys, filtering[0].req.RoutingKeys) {
			same = append(same, w)
		} else {
			others = append(others, w)
		}
	}
	return same, others
}

// partitionWaiters returns the waiting polls in order, in two lists: those that accept any message, and those that filter by
// routing key.
func (d *dispatcher) partitionWaiters() (open, filtering []*waiter) {
	d.deliverer.mu.Lock()
	defer d.deliverer.mu.Unlock()
	for _, w := range d.waiters {
		if w.hasKeyFilter() {
			filtering = append(filtering, w)
		} else {
			open = append(open, w)
		}
	}
	return open, filtering
}

// takeWaiters selects and marks the next waiting polls to serve with one claim, all of the same priority. rest are the polls
// behind them.
func (d *dispatcher) takeWaiters(line []*waiter) (group, rest []*waiter) {
	d.deliverer.mu.Lock()
	defer d.deliverer.mu.Unlock()
	d.gatherer.Begin()
	d.scanStart.rewindTo(d.lowestReleasedID)
	d.lowestReleasedID = math.MaxInt64
	sure := 0
	for i, w := range line {
		if w.removed {
			continue
		}
		share := min(w.req.Max, minMessagesPerWaiter)
		if len(group) == maxClaimWaiters || sure+share > maxClaimMessages || len(group) >= d.rateLimitRemaining ||
			len(group) > 0 && w.priority != group[0].priority {
			rest = line[i:]
			break
		}
		sure += share
		w.claiming = true
		w.wantedMessages = min(w.req.Max, d.maxPerWaiter)
		group = append(group, w)
	}
	capRequestedMessages(group)
	d.applyRateLimit(group)
	return group, rest
}

// capRequestedMessages limits a group of waiting polls to maxClaimMessages messages in total. Small requests are met in full, and larger
// ones split the remainder evenly. A poll on its own is not limited.
func capRequestedMessages(group []*waiter) {
	if len(group) < 2 {
		return
	}
	left := maxClaimMessages
	greedy := slices.SortedFunc(slices.Values(group), func(a, b *waiter) int { return a.wantedMessages - b.wantedMessages })
	for i, w := range greedy {
		w.wantedMessages = min(w.wantedMessages, left/(len(greedy)-i))
		left -= w.wantedMessages
	}
}

// serveUnfilteredWaiters leases messages for the waiting polls that have no key filter, until none are left.
//
// A scan that resumes from the previous position may miss messages. That is fine for polls that can wait for the next
// full scan. If a poll needs its response now, a full scan runs at once.
func (d *dispatcher) serveUnfilteredWaiters(line []*waiter) error {
	_, full := d.fullScanPacer.Due(time.Now())
	for len(line) > 0 {
		if !d.joinsRound(full) {
			line = d.completePollsWithAcks(line)
		}
		group, rest := d.takeWaiters(line)
		if len(group) == 0 {
			d.finishAttempt(rest, nil) // the delivery rate limit is used up
			return nil
		}
		start := time.Now()
		err := d.claimUnfiltered(group, full)
		if errors.Is(err, errEvictedFromRound) {
			line = slices.Concat(group, rest)
			continue
		}
		if err != nil {
			d.finishAttempt(group, err)
			d.finishAttempt(rest, err)
			if !isTemporary(err) {
				err = nil
			}
			return err
		}
		served, unserved, enough := splitByServed(group)
		d.recordClaim(served, len(unserved), time.Since(start), enough)
		d.finishAttempt(served, nil)
		line = slices.Concat(unserved, rest)
		switch {
		case enough:
		case !full && d.needsFullScan(line):
			full = true
		default:
			d.scanFellShort = !full
			d.finishAttempt(line, nil)
			return nil
		}
	}
	return nil
}

// recordClaim records the outcome of a claim. If it found fewer messages than requested, the queue counts as empty
// until the next wake-up.
func (d *dispatcher) recordClaim(served []*waiter, unserved int, took time.Duration, enough bool) {
	d.deliverer.mu.Lock()
	defer d.deliverer.mu.Unlock()
	d.unservedWaiterShare = 0
	if unserved > 0 {
		d.unservedWaiterShare = d.deliveryRate.quantum(time.Now(), len(served)+unserved)
	}
	d.lastClaimLarge = d.expectedMessages >= batch.MinItems
	if len(served) > 0 {
		if enough && !d.lastClaimLarge && served[0].ack != nil { // ack-and-poll callers poll again at once, so waiting to batch them is cheap
			d.gatherer.Merge(max(0, len(d.waiters)-len(served)))
		}
		d.gatherer.Done(len(served), took)
	}
	if !enough && len(d.woken) == 0 {
		d.emptySince = time.Now()
	}
}

// splitByServed returns which waiters got messages, and whether all waiters got as many as they
// wanted.
func splitByServed(group []*waiter) (served, unserved []*waiter, enough bool) {
	enough = true
	for _, w := range group {
		enough = enough && len(w.deliveries) == w.wantedMessages
		if len(w.deliveries) > 0 {
			served = append(served, w)
		} else {
			unserved = append(unserved, w)
		}
	}
	return served, unserved, enough
}

// needsFullScan reports whether a waiter is about to get an empty response, which requires a full scan to confirm that no
// message is ready.
func (d *dispatcher) needsFullScan(line []*waiter) bool {
	d.deliverer.mu.Lock()
	defer d.deliverer.mu.Unlock()
	now := time.Now()
	return slices.ContainsFunc(line, func(w *waiter) bool { return w.expired(now) })
}

// finishAttempt ends a delivery attempt. It completes the waiting polls that got messages, timed out, hit a permanent error,
// were sent together with acks, or no longer want messages. The others keep waiting.
func (d *dispatcher) finishAttempt(waiters []*waiter, err error) {
	dl := d.deliverer
	dl.mu.Lock()
	defer dl.mu.Unlock()
	if core.IsGone(err) && dl.dispatchers[d.channel.ID] == d {
		delete(dl.dispatchers, d.channel.ID)
		d.wake() // polls that arrived meanwhile must also learn that the queue is gone
	}
	d.commitUncertain = d.commitUncertain || mayHaveCommitted(err)
	now := time.Now()
	delivered := 0
	for _, w := range waiters {
		w.claiming = false
		w.claimAttempted = true
		delivered += len(w.deliveries)
		d.releaseExcess(w)
		switch {
		case w.removed:
			d.releaseUndelivered(w, receiptsOf(w.deliveries))
			w.deliveries = nil
		case len(w.deliveries) > 0:
			countDeliveries(dl.env.Metrics, w.deliveries)
			d.completeWaiter(w, nil)
		case dl.env.Closed() && err == nil:
			d.completeWaiter(w, core.ShuttingDown())
		case w.expired(now) || dl.env.Closed() || (err != nil && !isTemporary(err)):
			d.completeWaiter(w, err)
		case w.ack != nil:
			d.completeWaiter(w, err)
		case w.prefetchWindowClosed:
			d.completeWaiter(w, nil)
		default:
			w.recordError(err)
		}
	}
	d.chargeRateLimit(delivered)
}

// releaseExcess releases the leased messages that did not fit into a poll's response. It limits the next claim to as
// many messages as did fit, and raises that limit gradually afterwards.
func (d *dispatcher) releaseExcess(w *waiter) {
	switch {
	case len(w.receiptsToRelease) > 0:
		d.maxPerWaiter = max(1, len(w.deliveries))
		d.releaseUndelivered(w, w.receiptsToRelease)
		w.receiptsToRelease = nil
	case len(w.deliveries) > 0:
		d.maxPerWaiter = min(d.maxPerWaiter+d.maxPerWaiter/8+1, unlimited)
	}
}

// releaseUndelivered releases messages that were leased for a waiting poll but not handed to it. The next claim waits
// for the release, so that it does not deliver later messages first. The caller holds the Deliverer's mu.
func (d *dispatcher) releaseUndelivered(w *waiter, receipts []domain.Receipt) {
	if len(receipts) == 0 {
		return
	}
	d.emptySince = time.Time{}
	d.deliverer.env.Hold()
	d.pendingReleases.Go(func() {
		defer d.deliverer.env.Leave()
		d.deliverer.releaseWithRetry(d.channel, w.req.Consumer, releaseUnsent, receipts)
	})
}

func (d *dispatcher) completeWaiter(w *waiter, err error) {
	d.remove(w)
	w.completed = true
	w.err = err
	close(w.done)
}

const readyKeysSQL = `-- commands.readyKeys
select leat_core.ready_keys($1, $2)`

// waitersWithReadyKeys takes the waiting polls that filter by routing key, and returns those whose keys may have ready messages.
// It ends the delivery attempt for the others. One statement checks all their keys, so that a new message does not
// trigger a claim for every consumer of another key. A poll that must respond now is always included.
func (d *dispatcher) waitersWithReadyKeys(filtering []*waiter) []*waiter {
	if !slices.ContainsFunc(filtering, func(w *waiter) bool { return !slices.Equal(w.req.RoutingKeys, filtering[0].req.RoutingKeys) }) {
		return filtering // all polls want the same keys, so one claim serves them
	}
	var keys, found []string
	for _, w := range filtering {
		keys = append(keys, w.req.RoutingKeys...)
	}
	dl := d.deliverer
	ctx, cancel := dl.env.BatchContext()
	defer cancel()
	if err := stmt.QueryRow(ctx, dl.env.Pool, readyKeysSQL, []any{d.channel.ID, keys}, &found); err != nil {
		return filtering // ignore the error: the claims for these polls will report it
	}
	ready := make(map[string]bool, len(found))
	for _, key := range found {
		ready[key] = true
	}
	var hopeful, idle []*waiter
	now := time.Now()
	for _, w := range filtering {
		if w.expired(now) || slices.ContainsFunc(w.req.RoutingKeys, func(key string) bool { return ready[key] }) {
			hopeful = append(hopeful, w)
		} else {
			idle = append(idle, w)
		}
	}
	d.finishAttempt(idle, nil)
	return hopeful
}
