package httpapi

import (
	"context"
	"errors"
	"slices"
	"time"

	"leat/api"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/queries"
)

const (
	// blockedAfter is the duration from which a write counts as blocked.
	blockedAfter = 50 * time.Millisecond
	// commitChecks is how often a blocked write looks for commits within its timeout.
	commitChecks = 12
	// readerWindow is the flow-control window of a pointReader. It matters only for messages without a single byte.
	readerWindow = 500
)

// pointReader is the subscription of a client that reads with a replication point over NDJSON or SSE.
//
// Such a client sends no acks, so with a backlog the write to it blocks most of the time. But a group member gives up
// partitions only in Next. So the reader has a flow-control window of one batch, which it acks once that is written, and
// it keeps calling Next while a write is blocked.
type pointReader struct {
	api.Subscription
	queries *queries.Queries
	timeout time.Duration // of a write
	extend  func()        // restarts that timeout

	unacked domain.StreamBatch   // the last result of Next
	ahead   []domain.StreamBatch // read during blocked writes
	err     error                // ends the subscription after the batches in ahead
	held    []domain.Lease       // the latest assignment; nil without a group
}

// withWindowOfOneBatch returns the request for the subscription of a pointReader.
func withWindowOfOneBatch(request domain.SubscribeRequest) domain.SubscribeRequest {
	request.Window = readerWindow
	request.WindowBytes = 1 // one batch may exceed it
	request.AcksWrites = true
	return request
}

// Next takes the previous batch as written, and returns the next one.
func (r *pointReader) Next(ctx context.Context, idle time.Duration) (batch domain.StreamBatch, err error) {
	if err := r.ackBatch(); err != nil {
		return batch, err
	}
	switch {
	case len(r.ahead) > 0 && !r.isDismissed():
		batch = r.ahead[0]
		r.ahead = slices.Delete(r.ahead, 0, 1)
	case r.err != nil:
		return batch, r.err
	default:
		batch, err = r.read(ctx, idle)
	}
	r.unacked = batch
	return batch, err
}

// read calls the subscription's Next, and follows the assignment.
func (r *pointReader) read(ctx context.Context, idle time.Duration) (domain.StreamBatch, error) {
	batch, err := r.Subscription.Next(ctx, idle)
	if batch.Assigned {
		r.held = batch.Held
	}
	return batch, err
}

// ackBatch opens the window. These acks are not commits.
func (r *pointReader) ackBatch() error {
	batch := r.unacked
	r.unacked = domain.StreamBatch{}
	var acked []domain.Lease
	for i, m := range slices.Backward(batch.Messages) {
		lease := leaseOf(&batch, i)
		if slices.Contains(acked, lease) {
			continue
		}
		acked = append(acked, lease)
		if err := r.Ack(lease, m.Offset); err != nil && !errors.Is(err, &domain.Error{Code: domain.PointTaken}) {
			return err
		}
	}
	return nil
}

// hasLost reports whether the messages of a lease are no longer for this client, so that it should not get the rest of them.
// The partition's next reader begins after the last commit.
func (r *pointReader) hasLost(lease domain.Lease) bool {
	return r.isDismissed() || lease != domain.Lease{} && !slices.Contains(r.held, lease)
}

// isDismissed reports whether the subscription has ended in a way after which the point refuses its commits.
func (r *pointReader) isDismissed() bool {
	if r.err == nil {
		return false
	}
	e, ok := errors.AsType[*domain.Error](r.err)
	return ok && (e.Code == domain.PointTaken || e.Code == domain.PointMoved || e.Code == domain.ConsumerDisconnected)
}

// during calls write, and follows the point for as long as that blocks.
func (r *pointReader) during(ctx context.Context, write func() error) error {
	blocked, unblock := context.WithCancel(ctx)
	followed := make(chan struct{})
	timer := time.AfterFunc(blockedAfter, func() {
		defer close(followed)
		r.follow(blocked)
	})
	defer func() {
		unblock()
		if !timer.Stop() {
			<-followed
		}
	}()
	return write()
}

// follow reads ahead until ctx ends, and restarts the timeout of the write whenever the client has committed. A client
// with large buffers may work for minutes without reading from its socket.
func (r *pointReader) follow(ctx context.Context) {
	var cursors []eventstore.PointPartition
	for r.readAhead(ctx, time.Now().Add(r.timeout/commitChecks)) {
		at := r.Subscribed()
		point, err := r.queries.Point(ctx, at.Stream, at.Point) // the commits may have arrived at another broker
		if err != nil {
			continue // the next check covers this period too
		}
		if hasCommitted(at.Member, cursors, point.Partitions) {
			r.extend()
		}
		cursors = point.Partitions
	}
}

// readAhead keeps what the subscription returns until a time. It returns false if ctx or the subscription has ended.
func (r *pointReader) readAhead(ctx context.Context, until time.Time) bool {
	for left := time.Until(until); left > 0 && r.err == nil; left = time.Until(until) {
		last := r.unacked
		if len(r.ahead) > 0 {
			last = r.ahead[len(r.ahead)-1]
		}
		switch batch, err := r.read(ctx, left); {
		case err != nil && ctx.Err() != nil:
			return false
		case err != nil:
			r.err = err
		case len(batch.Messages) > 0 || batch.Assigned || batch.Paused != last.Paused: // other heartbeats would only pile up
			r.ahead = append(r.ahead, batch)
		}
	}
	return r.err == nil
}

// hasCommitted reports whether the cursor of one of a member's partitions has advanced.
func hasCommitted(member string, before, after []eventstore.PointPartition) bool {
	for i := range min(len(before), len(after)) {
		if before[i].Member == member && after[i].Member == member && after[i].Next > before[i].Next {
			return true
		}
	}
	return false
}

// leaseOf returns the lease of a batch's message, which is zero without a group.
func leaseOf(batch *domain.StreamBatch, i int) domain.Lease {
	if batch.Leases == nil {
		return domain.Lease{}
	}
	return batch.Leases[i]
}
