package mirrors

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/twmb/franz-go/pkg/kerr"

	"leat/eventstore/supervise"
)

const (
	retryInterval = time.Second
	saveInterval  = time.Second
	probeInterval = 5 * time.Second // how often the target is checked for lost messages
	openTimeout   = 5 * time.Second
	writeTimeout  = 30 * time.Second

	maxBatchMessages = 2000 // below the NATS client's limit of pending acks
	maxBatchBytes    = 4 << 20
)

// errReconnect ends an attempt that has not failed, but must find its resume position again.
var errReconnect = errors.New("reconnect")

var errWriteTimeout = fmt.Errorf("the target has not confirmed the write within %v", writeTimeout)

var errNeedsTakeover = errors.New("this database is a copy, and its original may still write to the target: " +
	"if it replaces the original, run leat archive --takeover")

// worker runs one mirror.
type worker struct {
	*Runner
	Mirror
	task           supervise.Task
	batchByteLimit int // bytes per batch; it shrinks to what the target accepts

	progress      checkpoint
	savedPosition int64 // the checkpoint's next position, as last read from or written to leat.mirrors
	savedFailure  string
}

// runOnce copies until there is an error, and records that error in the mirror's state.
func (w *worker) runOnce(ctx context.Context) (pause time.Duration, err error) {
	switch err = w.connectAndCopy(ctx); {
	case errors.Is(err, errReconnect), ctx.Err() != nil:
		return 0, nil //nolint:nilerr // neither is a failure
	case errors.Is(err, pgx.ErrNoRows): // the mirror was stopped or declared again, or the check for a restore is overdue
		return retryInterval, nil
	case errors.Is(err, errTargetHasOtherLog): // at Kafka, each attempt interrupts the mirror of that log
		w.saveFailure(ctx, err.Error())
		return time.Minute, err
	default:
		w.saveFailure(ctx, err.Error())
		return retryInterval, err
	}
}

func (w *worker) connectAndCopy(ctx context.Context) error {
	state, err := w.loadState(ctx) // load first, so that the target's state is no older than the checkpoint
	if err != nil {
		return err
	}
	if state.ownedByOriginalDB {
		return errNeedsTakeover
	}
	to, found, err := w.openTarget(ctx, state.needsUnusedTarget)
	if err != nil {
		return fmt.Errorf("connect to the target: %w", err)
	}
	defer to.close()
	if nats, ok := to.(*natsTarget); ok && state.lastCheckpoint.endOffsets != nil {
		if err := nats.rewindBeforeForeignWrite(ctx, &found, state.lastCheckpoint.endOffsets[0]); err != nil {
			return fmt.Errorf("check the last batch at the target: %w", err)
		}
	}
	if w.progress, err = w.resumeCheckpoint(ctx, state, found); err != nil {
		return err
	}
	from, err := w.openSource(ctx, state)
	if err != nil {
		return err
	}
	defer from.close()
	if err := w.saveCheckpoint(ctx); err != nil {
		return err
	}
	err = w.copyLoop(ctx, from, to, state.history)
	_ = w.saveCheckpoint(context.WithoutCancel(ctx)) // on failure, the next attempt resumes from the target's state
	return err
}

func (w *worker) copyLoop(ctx context.Context, from source, to target, history epochHistory) error {
	var savedAt time.Time
	for probedAt := time.Now(); ; {
		messages, after, err := from.next(ctx)
		if len(messages) > 0 && messages[0].position.Epoch != w.progress.epoch { // the database was restored, and may now be a copy
			return errReconnect
		}
		for i := range messages {
			m := &messages[i]
			m.logID = w.LogID
			m.position.Epoch = history.epochOf(m.position.Offset)
		}
		for err == nil && len(messages) > 0 {
			messages, err = w.writeFirstBatch(ctx, to, messages)
		}
		if err == nil && time.Since(probedAt) >= probeInterval {
			probedAt = time.Now()
			err = w.checkTargetTruncation(ctx, to)
		}
		if err != nil {
			return err
		}
		if w.progress.nextToCopy = max(w.progress.nextToCopy, after); w.progress.nextToCopy > w.savedPosition && time.Since(savedAt) >= saveInterval {
			savedAt = time.Now()
			err = w.saveCheckpoint(ctx)
			if err != nil {
				return err
			}
		}
		w.task.Report(nil)
		w.saveFailure(ctx, "")
	}
}

// writeFirstBatch sends one batch, and returns the remaining messages.
func (w *worker) writeFirstBatch(ctx context.Context, to target, messages []message) ([]message, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, writeTimeout, errWriteTimeout)
	defer cancel()
	w.progress.nextToCopy = int64(messages[0].position.Offset)
	batch, size := firstBatch(messages, w.batchByteLimit)
	n, err := to.write(ctx, batch, w.progress.endOffsets)
	if isBatchRejected(err) && len(batch) > 1 {
		w.batchByteLimit = size / 2
		return nil, errReconnect
	}
	if n > 0 {
		w.progress.nextToCopy = int64(batch[n-1].position.Offset) + 1
	}
	if ctx.Err() != nil && !kerr.IsRetriable(err) { // report the timeout instead of the closed connection, unless Kafka gave a reason
		err = context.Cause(ctx)
	}
	if err != nil {
		return nil, fmt.Errorf("copy the message with offset %d: %w", w.progress.nextToCopy, err)
	}
	w.batchByteLimit = min(w.batchByteLimit+w.batchByteLimit/64+1, maxBatchBytes)
	return messages[n:], nil
}

// firstBatch returns the first messages that fit into limit bytes, but at least one, and their size.
func firstBatch(messages []message, limit int) (batch []message, size int) {
	count := 1
	size = messages[0].size()
	for ; count < min(len(messages), maxBatchMessages) && size+messages[count].size() <= limit; count++ {
		size += messages[count].size()
	}
	return messages[:count], size
}

// checkTargetTruncation detects that the target has lost its newest messages, even if there is nothing to write.
func (w *worker) checkTargetTruncation(ctx context.Context, to target) error {
	ctx, cancel := context.WithTimeout(ctx, openTimeout)
	defer cancel()
	ends, err := to.endOffsets(ctx)
	if err != nil {
		return fmt.Errorf("check the target: %w", err)
	}
	if anyPartitionEndsEarlier(ends, w.progress.endOffsets) {
		return errReconnect
	}
	return nil
}
