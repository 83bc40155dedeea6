package batch

import (
	"context"
	"errors"
	"runtime"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/priority"
)

// Coalescer merges concurrent requests into batches, with one commit for each batch (group
// commit). While a batch runs, new requests wait. The next batch takes all of them, up to
// the bounds. So a lone request starts at once, and batches grow with the load.
//
// A second batch runs beside the first only if it has enough items, or if the first is
// overdue. Two small batches cost more than one that is larger.
type Coalescer[J Job] struct {
	// Parallel is how many batches may run at once. A second batch needs at least MinItems.
	Parallel, MinItems int
	// MaxItems and MaxWeight limit the size of a batch of several requests.
	MaxItems, MaxWeight int
	// Run executes a batch in one transaction, and stores each result in its job.
	Run func([]J) error
	// Separable reports whether an error means that the batch changed nothing and that one
	// request may be the cause. Then each request runs alone.
	Separable func(error) bool
	// Detach, if set, makes a job copy what it shares with its caller, who may leave while the batch runs. It is called
	// when a batch on another goroutine takes the job, so a queued request or a lone caller costs no copy.
	Detach func(J)
	// Start runs a function on another goroutine, and does not wait for it.
	Start func(func())
	// Channel, if set, identifies the channel that a request names. The requests of light channels then pass a long queue.
	Channel func(J) int
	// Saturated, if set, reports whether the last batch found the broker short of CPU. Batches then take fewer requests of a flooded Channel.
	Saturated func() bool

	mu             sync.Mutex
	queue          []*call[J]
	queuedItems    int // total items of the queued requests
	runningBatches int
	lastBatchStart time.Time // when the last batch started
	lastLightStart time.Time // when the last batch for light channels started
	lastWasLight   bool      // that was the last batch of all
	gatherer       Gatherer
	callerLimit    priority.CallerLimit
}

// blockedBatchThreshold is the running time after which a batch is assumed to be blocked by a lock.
const blockedBatchThreshold = 20 * time.Millisecond

// Job is a request that can share a transaction.
type Job interface {
	// Size returns the number of items and of bytes.
	Size() (items, weight int)
}

// call is a job that waits for its result.
type call[J Job] struct {
	job     J
	err     error
	done    chan struct{}
	inBatch bool // a batch has taken it; guarded by the coalescer's mu
}

// Submit returns once the request's batch has committed. If the context ends, a request that is still queued is
// withdrawn. If its batch is already running, the request is executed, and only the result is lost.
//
// A lone caller without a deadline runs the batch on its own goroutine, because a handoff costs more than the rest of
// the broker's work. Such a caller gets its result even if its context was cancelled meanwhile.
func (c *Coalescer[J]) Submit(ctx context.Context, j J) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	mine := &call[J]{job: j, done: make(chan struct{})}
	_, hasDeadline := ctx.Deadline()
	c.mu.Lock()
	c.queue = append(c.queue, mine)
	c.queuedItems += itemCount(j)
	if c.runningBatches == 0 && c.gatherer.lastBatchCallers <= 1 && !hasDeadline {
		c.runningBatches++
		batch := c.takeBatch()
		c.mu.Unlock()
		c.runBatch(batch)
		c.finishInlineBatch()
		return mine.err
	}
	if c.runningBatches == 0 || (c.runningBatches < c.Parallel && (c.queuedItems >= c.MinItems || time.Since(c.lastBatchStart) > blockedBatchThreshold)) {
		c.runningBatches++
		c.Start(c.runBatches)
	}
	c.gatherer.Came(len(c.queue), c.queuedItems >= c.MinItems)
	c.mu.Unlock()

	select {
	case <-mine.done:
		return mine.err
	case <-ctx.Done():
		c.withdraw(mine)
		return ctx.Err()
	}
}

func (c *Coalescer[J]) withdraw(mine *call[J]) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if mine.inBatch {
		return
	}
	if i := slices.Index(c.queue, mine); i >= 0 {
		c.queue = slices.Delete(c.queue, i, i+1)
		c.queuedItems -= itemCount(mine.job)
	}
}

// Hold is a test hook that keeps batches from starting until release is called. waiting returns the number of queued
// requests.
func (c *Coalescer[J]) Hold() (waiting func() int, release func()) {
	locked := func(change int) int {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.runningBatches += change
		return len(c.queue)
	}
	locked(c.Parallel)
	return func() int { return locked(0) }, func() {
		locked(1 - c.Parallel)
		c.finishInlineBatch()
	}
}

func itemCount(j Job) int {
	n, _ := j.Size()
	return n
}

// runBatches runs batch after batch until no request waits.
func (c *Coalescer[J]) runBatches() {
	for {
		c.awaitMoreCallers()
		c.mu.Lock()
		batch := c.takeBatch()
		c.detach(batch)
		c.mu.Unlock()
		if batch == nil {
			return
		}
		c.runBatch(batch)
	}
}

// detach detaches the jobs of a batch. The caller holds mu, which keeps their callers from leaving meanwhile.
func (c *Coalescer[J]) detach(batch []*call[J]) {
	if c.Detach == nil {
		return
	}
	for _, one := range batch {
		c.Detach(one.job)
	}
}

// finishInlineBatch finishes a batch that a lone caller ran itself. If more requests have arrived, a new goroutine takes them
// over.
func (c *Coalescer[J]) finishInlineBatch() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.queue) > 0 {
		c.Start(c.runBatches)
	} else {
		c.runningBatches--
	}
}

// runBatch runs a batch, and records its size and duration, which determine how long the next batch waits for callers.
func (c *Coalescer[J]) runBatch(batch []*call[J]) {
	start := time.Now()
	c.runOrSplitBatch(batch)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.gatherer.Done(len(batch), time.Since(start))
}

// awaitMoreCallers waits briefly for the callers of the last batch to submit their next requests.
func (c *Coalescer[J]) awaitMoreCallers() {
	runtime.Gosched()
	c.mu.Lock()
	wait := c.gatherer.Wait(len(c.queue), c.queuedItems >= c.MinItems)
	c.mu.Unlock()
	wait()
}

// takeBatch dequeues the next batch. If the queue is empty, it returns nil and stops counting the calling goroutine as
// running. The caller holds mu.
func (c *Coalescer[J]) takeBatch() []*call[J] {
	c.gatherer.Begin()
	if len(c.queue) == 0 || c.runningBatches > c.Parallel { // only Hold exceeds the limit
		c.runningBatches--
		return nil
	}
	batch := c.takeLight()
	c.lastWasLight = batch != nil
	if c.lastWasLight {
		c.lastLightStart = time.Now()
	} else {
		batch = c.takeOldest()
	}
	for _, one := range batch {
		one.inBatch = true
		c.queuedItems -= itemCount(one.job)
	}
	c.lastBatchStart = time.Now()
	return batch
}

// takeOldest dequeues as many of the oldest requests as fit into a batch.
func (c *Coalescer[J]) takeOldest() []*call[J] {
	maxItems, maxWeight := c.sizeLimits()
	n, items, weight := 0, 0, 0
	for allowed := c.allowedCallers(); n < allowed; {
		i, w := c.queue[n].job.Size()
		if n > 0 && (items+i > maxItems || weight+w > maxWeight) {
			break
		}
		items += i
		weight += w
		n++
	}
	batch := c.queue[:n:n]
	if c.queue = c.queue[n:]; len(c.queue) == 0 {
		c.queue = nil
	}
	return batch
}

// allowedCallers returns how many of the oldest requests stay within the limit on the callers of each channel.
func (c *Coalescer[J]) allowedCallers() int {
	limit := c.callerLimit.Of(len(c.queue))
	if limit == len(c.queue) || c.Channel == nil {
		return len(c.queue)
	}
	callers := map[int]int{}
	for n, one := range c.queue {
		channel := c.Channel(one.job)
		if callers[channel] == limit {
			return n
		}
		callers[channel]++
	}
	return len(c.queue)
}

// runOrSplitBatch runs a batch. If one request made the batch fail, it runs the requests one by one.
func (c *Coalescer[J]) runOrSplitBatch(batch []*call[J]) {
	err := c.runOnce(batch)
	switch {
	case err == nil:
	case len(batch) > 1 && c.Separable(err):
		for _, one := range batch {
			if err := c.runOnce([]*call[J]{one}); err != nil {
				one.fail(err)
			}
		}
	default:
		for _, one := range batch {
			one.fail(err)
		}
	}
}

// runOnce runs calls in one transaction, and completes them if it commits.
func (c *Coalescer[J]) runOnce(calls []*call[J]) error {
	jobs := make([]J, len(calls))
	for i, one := range calls {
		jobs[i] = one.job
	}
	if err := c.Run(jobs); err != nil {
		return err
	}
	c.mu.Lock()
	c.gatherer.Merge(len(c.queue))
	if c.Saturated != nil {
		c.callerLimit.Adjust(len(calls)+len(c.queue), c.Saturated())
	}
	c.mu.Unlock()
	for _, one := range calls {
		close(one.done)
	}
	return nil
}

func (c *call[J]) fail(err error) {
	c.err = err
	close(c.done)
}

// Batch size limits.
const (
	MinItems = 100 // this many messages or receipts justify a commit of their own
	MaxItems = 5000
	MaxBytes = 8 << 20
)

// Separable reports whether a failed batch is worth retrying one request at a time. That is so if PostgreSQL rejected
// the statement, which therefore changed nothing, and a single request may be the cause.
func Separable(err error) bool {
	_, ok := errors.AsType[*pgconn.PgError](err)
	return ok && !eventstore.Unreachable(err) && !errors.Is(err, &domain.Error{Code: domain.ViewsRebuilding}) &&
		!errors.Is(err, &domain.Error{Code: domain.DiskLow})
}
