package replication

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"

	"leat/eventstore/domain"
	"leat/eventstore/supervise"
)

const (
	// everyPartition is the partition number of a commit for all partitions.
	everyPartition = -1
	// renewOnlyOffset is the offset of a commit that only renews a lease.
	renewOnlyOffset domain.Offset = -1
	// maxCommitsPerFlush is the maximum number of commits per transaction.
	maxCommitsPerFlush = 10_000
	// flushTimeout is the timeout of one flush attempt.
	flushTimeout           = 10 * time.Second
	pauseAfterBatchedFlush = 10 * time.Millisecond // pause after a flush with several callers, because frequent flushes slow publishers down
	firstFlushDelay        = 2 * time.Millisecond  // how long the first commit after a quiet period waits for others to join its batch
	minFlushBackoff        = 20 * time.Millisecond // initial backoff after a failed flush; doubles up to maxFlushBackoff
	maxFlushBackoff        = time.Second
	minBusyBackoff         = 5 * time.Millisecond // initial backoff while another transaction locks the cursor; doubles up to maxBusyBackoff
	maxBusyBackoff         = 200 * time.Millisecond
)

// committer merges the commits of many callers: while one flush is running, new commits
// gather for the next. So a point gets at most one event per flush, and the committer uses
// at most one transaction at a time. If another transaction has locked the cursor of a
// commit, the committer tries this commit again later, without a delay for the other
// commits.
type committer struct {
	pool   *pgxpool.Pool
	logger *slog.Logger

	mu      sync.Mutex
	queue   []*offsetCommit
	running bool

	lastFlushWasBatched bool // the last flush had several callers; only flushAll uses it
}

// offsetCommit is the progress of one caller in one partition, or in all partitions.
type offsetCommit struct {
	channel    domain.ChannelID
	stream     string // for error messages
	point      string
	partition  int
	lastOffset domain.Offset   // the last processed offset
	epoch      domain.Position // expected epoch of the stream; 0: any
	leaseID    domain.Position // the reader's lease; 0 for an operator's commit
	actor      string

	pointGeneration domain.Position // the point's generation when the message was delivered; 0: any
	subscriptionID  domain.Position // the subscription that got the message; 0: any
	minCursorOffset domain.Offset   // the commit counts only if the cursor has reached this offset

	done        chan struct{}
	err         error
	busyBackoff time.Duration // backoff before the next attempt
	abandoned   chan struct{} // closed when the caller no longer waits
}

// submit waits for the flush that contains the commit. If a flush fails because of the
// database, the committer repeats it as long as a caller waits. If ctx ends first, the
// caller does not know whether the commit was made.
func (c *committer) submit(ctx context.Context, mine *offsetCommit) error {
	mine.done = make(chan struct{})
	mine.abandoned = make(chan struct{})
	c.enqueue(mine)
	select {
	case <-mine.done:
		return mine.err
	case <-ctx.Done():
		close(mine.abandoned)
		return ctx.Err()
	}
}

// enqueue adds commits to the next flush.
func (c *committer) enqueue(commits ...*offsetCommit) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.queue = append(c.queue, commits...)
	if !c.running {
		c.running = true
		go c.flushAll()
	}
}

// flushAll flushes until the queue is empty.
func (c *committer) flushAll() {
	var batch []*offsetCommit
	task := supervise.Task{Name: "commit points", Logger: c.logger, Backoff: supervise.Backoff{Min: minFlushBackoff, Max: maxFlushBackoff}}
	delay := minFlushBackoff
	if c.lastFlushWasBatched {
		<-time.After(firstFlushDelay)
	}
	for {
		if batch = c.refillBatch(batch); len(batch) == 0 {
			return
		}
		err := c.flush(batch)
		switch {
		case err == nil:
			if c.lastFlushWasBatched = len(batch) > 1; c.lastFlushWasBatched {
				<-time.After(pauseAfterBatchedFlush)
			}
			task.Report(nil)
			batch = nil
			delay = minFlushBackoff
		case isTemporary(err):
			task.Report(err)
			sleepBeforeRetry(batch, delay)
			delay = task.Backoff.Next(delay)
		default:
			batch = c.flushIndividually(batch, err)
		}
	}
}

// isTemporary reports whether an error is temporary, so that the same commits may succeed later.
func isTemporary(err error) bool {
	e, ok := errors.AsType[*domain.Error](err)
	return ok && e.Code.Temporary()
}

// sleepBeforeRetry waits before the next attempt. It ends early if the batch has only one commit, and
// the caller of this commit no longer waits.
func sleepBeforeRetry(batch []*offsetCommit, delay time.Duration) {
	timer := time.NewTimer(delay)
	defer timer.Stop()
	if len(batch) > 1 {
		<-timer.C
		return
	}
	select {
	case <-timer.C:
	case <-batch[0].abandoned:
	}
}

// refillBatch removes the commits whose callers no longer wait, and adds commits from the queue.
// If the batch is empty, the flushes end.
func (c *committer) refillBatch(batch []*offsetCommit) []*offsetCommit {
	c.mu.Lock()
	defer c.mu.Unlock()
	var full []*offsetCommit
	for _, one := range batch {
		if !one.isAbandoned() {
			full = append(full, one)
		}
	}
	n := 0
	for ; n < len(c.queue) && len(full) < maxCommitsPerFlush; n++ {
		if one := c.queue[n]; !one.isAbandoned() {
			full = append(full, one)
		}
	}
	if c.queue = c.queue[n:]; len(c.queue) == 0 {
		c.queue = nil
	}
	c.running = len(full) > 0
	return full
}

func (c *offsetCommit) isAbandoned() bool {
	select {
	case <-c.abandoned:
		return true
	default:
		return false
	}
}

// flushIndividually flushes the commits of a failed batch one by one, to find the invalid ones. It
// returns the commits to try again.
func (c *committer) flushIndividually(batch []*offsetCommit, err error) (toRetry []*offsetCommit) {
	for _, one := range batch {
		if len(batch) > 1 {
			err = c.flush([]*offsetCommit{one})
		}
		switch {
		case err == nil:
		case isTemporary(err):
			toRetry = append(toRetry, one)
		default:
			one.err = err
			close(one.done)
		}
	}
	return toRetry
}

// flush commits a batch in one transaction and returns the results to the callers. Commits whose cursors are locked by
// other transactions are requeued.
func (c *committer) flush(batch []*offsetCommit) error {
	ctx, cancel := context.WithTimeout(context.Background(), flushTimeout)
	defer cancel()
	verdicts, err := c.execBatch(ctx, batch)
	if err != nil {
		return err
	}
	var busy []*offsetCommit
	pause := maxBusyBackoff
	for _, v := range verdicts {
		one := batch[v.Item-1]
		switch v.Code {
		case domain.Busy:
			busy = append(busy, one)
			one.busyBackoff = supervise.Backoff{Min: minBusyBackoff, Max: maxBusyBackoff}.Next(one.busyBackoff)
			pause = min(pause, one.busyBackoff)
			continue
		case "":
		default:
			one.err = one.rejectionError(v)
		}
		close(one.done)
	}
	if len(busy) > 0 {
		time.AfterFunc(pause, func() { c.enqueue(busy...) })
	}
	return nil
}

const commitPointsSQL = `-- replication.commitPoints
select c.item, c.code, coalesce(c.epoch, 0), coalesce(c.resume, 0)
from leat_core.commit_points($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11) c`

// commitResult is the result of one commit.
type commitResult struct {
	Item   int
	Code   domain.Code // "": committed; busy: not decided yet
	Epoch  domain.Position
	Resume domain.Offset
}

// execBatch runs the statement for a batch of commits. The parameters have Go types that pgx
// can encode without describing the statement, because a transaction pooler may not allow
// the description.
func (c *committer) execBatch(ctx context.Context, batch []*offsetCommit) ([]commitResult, error) {
	n := len(batch)
	channels := make([]int32, n)
	points := make([]string, n)
	partitions := make([]int16, n)
	lasts := make([]*int64, n)
	epochs := make([]*int64, n)
	leases := make([]*int64, n)
	actors := make([]*string, n)
	generations := make([]*int64, n)
	floors := make([]int64, n)
	readers := make([]*int64, n)
	for i, one := range batch {
		generations[i] = nullIfZero(int64(one.pointGeneration))
		floors[i] = int64(one.minCursorOffset)
		readers[i] = nullIfZero(int64(one.subscriptionID))
		channels[i] = int32(one.channel)
		points[i] = one.point
		partitions[i] = int16(one.partition)
		epochs[i] = nullIfZero(int64(one.epoch))
		leases[i] = nullIfZero(int64(one.leaseID))
		actors[i] = nullIfZero(one.actor)
		if one.lastOffset != renewOnlyOffset {
			lasts[i] = new(int64(one.lastOffset))
		}
	}
	return queryStructs[commitResult](ctx, c.pool, commitPointsSQL, channels, points, partitions, lasts, epochs, leases, actors, leaseDuration, generations, floors, readers)
}

// nullIfZero returns nil for a zero value, which PostgreSQL gets as null.
func nullIfZero[T comparable](v T) *T {
	var zero T
	if v == zero {
		return nil
	}
	return &v
}

// rejectionError returns the error for a refused commit.
func (c *offsetCommit) rejectionError(v commitResult) error {
	e := domain.NewError(v.Code, "%s", "")
	resume := &domain.StreamPosition{Epoch: v.Epoch, Offset: v.Resume}
	switch v.Code {
	case domain.ChannelNotFound:
		e.Message = "Stream " + c.stream + " was deleted."
	case domain.PointNotFound:
		e.Message = "Stream " + c.stream + " has no point " + c.point + "."
	case domain.EpochChanged:
		e.Message = "Stream " + c.stream + " was deleted and declared again, or its database was restored: its epoch is " +
			v.Epoch.String() + ", not " + c.epoch.String() + "."
		e.Resume = resume
	case domain.OffsetAhead:
		e.Message = "Stream " + c.stream + " ends before offset " + v.Resume.String() + "; " + c.lastOffset.String() + " is ahead."
		e.Resume = resume
	case domain.CommitBehind:
		e.Message = "Point " + c.point + " is at offset " + v.Resume.String() + " already, and " + c.lastOffset.String() +
			" lies before it: only a reset moves it back."
		e.Resume = resume
	case domain.PointMoved:
		return pointMovedError(c.point)
	case domain.PointTaken:
		return pointTakenError(c.point)
	default:
		e.Code = domain.Internal
		e.Message = "The point cannot be committed: " + string(v.Code)
	}
	return e
}

func pointMovedError(point string) error {
	return domain.NewError(domain.PointMoved,
		"Point %s was reset or changed: connect again to read from its offset.", point)
}

func pointTakenError(point string) error {
	return domain.NewError(domain.PointTaken, "Another consumer reads with point %s now. "+
		"With singleActive (leat point alter --single-active), a further reader waits instead, unless it has the same member name.", point)
}
