package deliver

import (
	"errors"
	"math"
	"slices"
	"sync"
	"time"

	"leat/commands/internal/batch"
	"leat/commands/internal/core"
	"leat/eventstore"
)

// Times and bounds of the dispatchers.
const (
	fallbackEvery = time.Second            // between two looks of a waiting poll, or of the fallback check, without a wake-up
	retryEvery    = 250 * time.Millisecond // between two tries while the views or the database are unavailable
	claimTimeout  = 10 * time.Second
	claimWaiters  = 100  // how many waiters a claim serves
	claimMessages = 2000 // how many messages a claim asks for
	claimShare    = 100  // how many of these messages each waiter may count on
	settledEvery  = 64   // one of so many claims reads the settled position, which takes 0.1 ms
	unlimited     = 1 << 30
)

// dispatcher serves the polls of one queue. It runs one claim at a time for all waiting
// polls, whenever messages may have become ready.
type dispatcher struct {
	deliverer *Deliverer
	channel   core.Channel
	woken     chan struct{} // holds one wake-up
	turn      sync.Mutex    // held during an attempt or a Reservation

	// Guarded by the broker's mu.
	waiters    []*waiter // by priority, then in the order of their arrival
	running    bool
	resting    bool      // until a wake-up; the fallback check looks for messages meanwhile
	checked    bool      // the fallback check has covered the queue during this rest
	large      bool      // the last claim has found enough messages to be worth a commit of its own
	most       int       // how many messages a waiter may want; fewer if messages are large
	returned   int64     // the first message that was released since the last claim
	emptySince time.Time // when the last claim found too few messages; zero after a wake-up
	gatherer   batch.Gatherer

	// For reservations. The broker's mu guards these, too.
	spare     int           // how many messages a waiter is due that the last claim left without any
	reserveAt time.Time     // there is no Reservation before this time
	attempted chan struct{} // to close after an attempt

	// Only the running goroutine uses these fields. A Reservation may use those that it changes only in its turn.
	from     bounds
	settled  eventstore.Position // no open transaction has a message up to here
	claims   int
	releases sync.WaitGroup // of messages that were claimed for nobody
	full     core.Pacer
	flow     flow
	failed   bool // the last attempt met a temporary error
	doubtful bool // a delivery may have been committed for nobody, and no commit has succeeded since
	short    bool // the last claim was a bounded scan and found too few messages
	likely   int  // how many messages the last claim found
	evicted  bool // a claim has left its round, and none has succeeded since

	keysBounded bool // the queue has keyConcurrency now

	rate      core.Rate // of the deliveries
	perSecond float64   // this broker's share of the queue's delivery rate; 0: there is no limit
	room      int       // how many messages this round may still deliver
}

// wake makes the dispatcher look again. The caller holds the broker's mu.
func (d *dispatcher) wake() {
	d.emptySince = time.Time{}
	d.nudge()
}

// nudge ends the dispatcher's pause.
func (d *dispatcher) nudge() {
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
	for pause, needed := d.rest(); needed; pause, needed = d.rest() {
		timer.Reset(pause)
		select {
		case <-d.woken:
		case <-timer.C:
		}
		d.attempt()
	}
}

// attempt serves the waiters once.
func (d *dispatcher) attempt() {
	d.gather()
	d.turn.Lock()
	defer d.endTurn()
	d.failed = d.round() != nil
}

// gather waits a moment until the callers that were served together are back.
func (d *dispatcher) gather() {
	d.deliverer.mu.Lock()
	wait := d.gatherer.Wait(len(d.waiters), false)
	d.deliverer.mu.Unlock()
	wait()
}

// pause returns how long the dispatcher may rest without a wake-up. If the search in its
// queue takes long, the dispatcher does it itself. In the fallback check, all other queues
// would wait for it.
func (d *dispatcher) pause() time.Duration {
	switch {
	case d.failed:
		return retryEvery
	case d.room <= 0:
		return min(max(d.rate.Wait(time.Now()), time.Millisecond), retryEvery) // the rate may be raised
	case d.short:
		at, _ := d.full.Due(time.Now())
		return min(fallbackEvery, time.Until(at))
	case d.full.Took > maxCheck:
		return fallbackEvery
	default:
		return forever
	}
}

// rest begins a pause. The dispatcher is not needed any more if it has no waiters.
func (d *dispatcher) rest() (pause time.Duration, needed bool) {
	pause = d.pause()
	d.deliverer.mu.Lock()
	defer d.deliverer.mu.Unlock()
	d.running, d.checked = len(d.waiters) > 0, false
	if d.resting = d.running && pause == forever; d.resting {
		d.deliverer.ensureFallbackCheck()
	}
	return pause, d.running
}

// round makes an attempt for each waiter. It answers only temporary errors.
func (d *dispatcher) round() error {
	d.short = false
	d.bound()
	open, filtering := d.waiting()
	if err := d.probeCommit(); err != nil {
		d.conclude(slices.Concat(open, filtering), err)
		return err
	}
	if err := d.serve(open); err != nil {
		d.conclude(filtering, err)
		return err
	}
	for filtering = d.promising(filtering); len(filtering) > 0; {
		same, others := alike(filtering)
		group, rest := d.take(same)
		filtering = slices.Concat(rest, others)
		if d.room <= 0 {
			d.conclude(filtering, nil)
			return nil
		}
		if len(group) == 0 {
			continue // the waiters have left
		}
		_, err := d.claimAlone(&claimJob{channel: d.channel, waiters: group, grain: 1})
		if d.conclude(group, err); temporary(err) {
			d.conclude(filtering, err)
			return err
		}
	}
	return nil
}

// alike returns the waiters that want the same keys as the first waiter. They can share a
// claim.
func alike(filtering []*waiter) (same, others []*waiter) {
	for _, w := range filtering {
		if slices.Equal(w.req.RoutingKeys, filtering[0].req.RoutingKeys) {
			same = append(same, w)
		} else {
			others = append(others, w)
		}
	}
	return same, others
}

// waiting returns the waiters in their order. Those in open take any message,
// those in filtering want certain routing keys.
func (d *dispatcher) waiting() (open, filtering []*waiter) {
	d.deliverer.mu.Lock()
	defer d.deliverer.mu.Unlock()
	for _, w := range d.waiters {
		if w.filters() {
			filtering = append(filtering, w)
		} else {
			open = append(open, w)
		}
	}
	return open, filtering
}

// take marks the next waiters for one claim, all of one priority. rest are the waiters behind them.
func (d *dispatcher) take(line []*waiter) (group, rest []*waiter) {
	d.deliverer.mu.Lock()
	defer d.deliverer.mu.Unlock()
	d.gatherer.Begin()
	d.from.lower(d.returned)
	d.returned = math.MaxInt64
	sure := 0
	for i, w := range line {
		if w.left {
			continue
		}
		share := min(w.req.Max, claimShare)
		if len(group) == claimWaiters || sure+share > claimMessages || len(group) >= d.room ||
			len(group) > 0 && w.priority != group[0].priority {
			rest = line[i:]
			break
		}
		sure += share
		w.claiming, w.want = true, min(w.req.Max, d.most)
		group = append(group, w)
	}
	ration(group)
	d.allot(group)
	return group, rest
}

// ration bounds how many messages the waiters of a claim want together. Waiters that want
// more than their share get equal shares. A lone waiter gets what it wants.
func ration(group []*waiter) {
	if len(group) < 2 {
		return
	}
	left := claimMessages
	greedy := slices.SortedFunc(slices.Values(group), func(a, b *waiter) int { return a.want - b.want })
	for i, w := range greedy {
		w.want = min(w.want, left/(len(greedy)-i))
		left -= w.want
	}
}

// serve claims messages for waiters that take any message, until no messages are left for
// them.
//
// A bounded scan may find too few messages. That is enough for waiters that can wait,
// because the next full scan comes soon. If a waiter must be answered now, serve makes a
// full scan at once.
func (d *dispatcher) serve(line []*waiter) error {
	_, full := d.full.Due(time.Now())
	for len(line) > 0 {
		if !d.shares(full) {
			line = d.dismissCarriers(line)
		}
		group, rest := d.take(line)
		if len(group) == 0 {
			d.conclude(rest, nil) // the queue may deliver nothing now
			return nil
		}
		start := time.Now()
		err := d.scan(group, full)
		if errors.Is(err, errEvicted) {
			line = slices.Concat(group, rest)
			continue
		}
		if err != nil {
			d.conclude(group, err)
			d.conclude(rest, err)
			if !temporary(err) {
				err = nil
			}
			return err
		}
		served, unserved, enough := split(group)
		d.claimed(served, len(unserved), time.Since(start), enough)
		d.conclude(served, nil)
		line = slices.Concat(unserved, rest)
		switch {
		case enough:
		case !full && d.mustBeSure(line):
			full = true
		default:
			d.short = !full
			d.conclude(line, nil)
			return nil
		}
	}
	return nil
}

// claimed notes a claim. If it found too few messages, the queue has none until a wake-up.
func (d *dispatcher) claimed(served []*waiter, unserved int, took time.Duration, enough bool) {
	d.deliverer.mu.Lock()
	defer d.deliverer.mu.Unlock()
	if d.spare = 0; unserved > 0 {
		d.spare = d.flow.grain(time.Now(), len(served)+unserved)
	}
	d.large = d.likely >= batch.MinItems
	if len(served) > 0 {
		if enough && !d.large && served[0].ack != nil { // these polls come straight back, and a small claim costs little more for twice as many
			d.gatherer.Merge(max(0, len(d.waiters)-len(served)))
		}
		d.gatherer.Done(len(served), took)
	}
	if !enough && len(d.woken) == 0 {
		d.emptySince = time.Now()
	}
}

// split returns which waiters got messages, and whether all waiters got as many as they
// wanted.
func split(group []*waiter) (served, unserved []*waiter, enough bool) {
	enough = true
	for _, w := range group {
		enough = enough && len(w.deliveries) == w.want
		if len(w.deliveries) > 0 {
			served = append(served, w)
		} else {
			unserved = append(unserved, w)
		}
	}
	return served, unserved, enough
}

// mustBeSure reports whether a waiter would get an empty answer now. Only a full scan can
// tell that there is no message for it.
func (d *dispatcher) mustBeSure(line []*waiter) bool {
	d.deliverer.mu.Lock()
	defer d.deliverer.mu.Unlock()
	now := time.Now()
	return slices.ContainsFunc(line, func(w *waiter) bool { return w.expired(now) })
}

// conclude ends an attempt. It answers waiters that got messages, waiters whose time is
// over, waiters whose error is not temporary, waiters that carry acks, and waiters that want no messages any more. The
// other waiters stay.
func (d *dispatcher) conclude(waiters []*waiter, err error) {
	dl := d.deliverer
	dl.mu.Lock()
	defer dl.mu.Unlock()
	if core.IsGone(err) && dl.dispatchers[d.channel.ID] == d {
		delete(dl.dispatchers, d.channel.ID)
		d.wake() // for waiters that came meanwhile
	}
	d.doubtful = d.doubtful || uncertain(err)
	now, delivered := time.Now(), 0
	for _, w := range waiters {
		w.claiming, w.tried = false, true
		delivered += len(w.deliveries)
		d.fit(w)
		switch {
		case w.left:
			d.giveBack(w, receiptsOf(w.deliveries))
			w.deliveries = nil
		case len(w.deliveries) > 0:
			countDeliveries(dl.env.Metrics, w.deliveries)
			d.answer(w, nil)
		case dl.env.Closed() && err == nil:
			d.answer(w, core.ShuttingDown())
		case w.expired(now) || dl.env.Closed() || (err != nil && !temporary(err)):
			d.answer(w, err)
		case w.ack != nil:
			d.answer(w, err)
		case w.unwanted:
			d.answer(w, nil)
		default:
			w.note(err)
		}
	}
	d.delivered(delivered)
}

// fit releases messages that are too large for the waiter's answer. The next claim asks for
// as many messages as fitted, and each later claim for a few more.
func (d *dispatcher) fit(w *waiter) {
	switch {
	case len(w.excess) > 0:
		d.most = max(1, len(w.deliveries))
		d.giveBack(w, w.excess)
		w.excess = nil
	case len(w.deliveries) > 0:
		d.most = min(d.most+d.most/8+1, unlimited)
	}
}

// giveBack releases messages that were claimed for a waiter that does not get them. The next claim
// waits for the release, because it must not deliver later messages first. The caller holds the
// broker's mu.
func (d *dispatcher) giveBack(w *waiter, receipts []eventstore.Receipt) {
	if len(receipts) == 0 {
		return
	}
	d.emptySince = time.Time{}
	d.deliverer.env.Hold()
	d.releases.Go(func() {
		defer d.deliverer.env.Leave()
		d.deliverer.giveBack(d.channel, w.req.Consumer, receipts)
	})
}

func (d *dispatcher) answer(w *waiter, err error) {
	d.remove(w)
	w.answered, w.err = true, err
	close(w.done)
}
