package ws

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"leat/api"
	"leat/api/internal/origin"
	"leat/eventstore"
)

// Origins are the origins of pages that may connect.
//
// Deprecated: Use httpapi.Origins.
//
// Methods:
//
//	// Allow reports whether the request comes from a non-browser client, a same-origin page or an allowed origin.
//	Allow(r *http.Request) bool
//
//	// Match reports whether a pattern allows the origin.
//	Match(origin string) bool
type Origins = origin.Origins

// ParseOrigins parses origin patterns.
//
// Deprecated: Use httpapi.ParseOrigins.
func ParseOrigins(patterns []string) (Origins, error) { return origin.Parse(patterns) }

// maxTrackedDeliveries limits the uncommitted deliveries that are tracked for a group member that acks and commits without naming a
// lease.
const maxTrackedDeliveries = 1 << 17

// leaseTracker lets a consumer group member ack and commit by offset alone, without naming a partition lease. The offset
// covers its message and everything sent before it on this connection. That may exclude some lower offsets, because a
// member receives older messages when it takes over a partition.
type leaseTracker struct {
	api.Subscription

	mu                sync.Mutex
	clientSendsLeases bool              // the client sends leases itself, so no tracking is needed
	sent              []sentMessage     // not yet committed, in delivery order
	compactedCount    int               // number of entries already removed from the front of sent
	ackedCount        int               // number of acked deliveries, including those removed from sent
	firstUncommitted  eventstore.Offset // the highest committed offset plus one
}

// sentMessage is a delivered message, or a heartbeat if the lease is zero.
type sentMessage struct {
	lease             eventstore.Lease
	offset            eventstore.Offset
	lastCoveredOffset eventstore.Offset // also acks this message; for the last in a batch, the batch's next offset - 1
}

// withOptionalLeases wraps a consumer group subscription so that acks and commits may omit the partition lease. It
// returns other subscriptions unchanged.
func withOptionalLeases(s api.Subscription) api.Subscription {
	if s.Subscribed().Leases == nil {
		return s
	}
	return &leaseTracker{Subscription: s}
}

func (l *leaseTracker) Next(ctx context.Context, idle time.Duration) (eventstore.StreamBatch, error) {
	batch, err := l.Subscription.Next(ctx, idle)
	l.mu.Lock()
	defer l.mu.Unlock()
	if err != nil || l.clientSendsLeases {
		return batch, err
	}
	for i, lease := range batch.Leases {
		l.sent = append(l.sent, sentMessage{lease, batch.Messages[i].Offset, batch.Messages[i].Offset})
	}
	end := batch.Next.Offset - 1
	n := len(l.sent)
	switch {
	case len(batch.Leases) > 0:
		l.sent[n-1].lastCoveredOffset = end
	case !batch.Assigned && (n == 0 || l.sent[n-1].lastCoveredOffset != end):
		l.sent = append(l.sent, sentMessage{offset: end, lastCoveredOffset: end})
	}
	if n > maxTrackedDeliveries {
		l.compact(n / 2)
	}
	return batch, nil
}

// compact bounds the list of uncommitted deliveries: of the oldest n, it keeps only the last one for each lease.
func (l *leaseTracker) compact(n int) {
	last := lastOffsets(l.sent[:n])
	before := len(l.sent)
	kept := slices.DeleteFunc(l.sent[:n], func(s sentMessage) bool {
		offset, ok := last[s.lease]
		return !ok || offset != s.offset
	})
	l.sent = slices.Concat(kept, l.sent[n:])
	l.compactedCount += before - len(l.sent)
}

func (l *leaseTracker) Ack(by eventstore.Lease, offset eventstore.Offset) error {
	if l.hasSeenLease(by) {
		return l.Subscription.Ack(by, offset)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	covered, through, known := l.offsetsByLease(l.ackedCount, offset)
	if !known {
		return l.Subscription.Ack(by, offset) // returns the error for the missing lease
	}
	l.ackedCount = through
	for lease, last := range covered {
		if err := l.Subscription.Ack(lease, last); err != nil && !isPointTaken(err) {
			return err
		}
	}
	return nil
}

// Commit lets a group member commit without naming a lease: it advances every partition whose deliveries the offset
// covers. If another member has taken over one of them, it returns point_taken once, and still commits the others.
func (l *leaseTracker) Commit(ctx context.Context, by eventstore.Lease, last eventstore.StreamPosition) error {
	if l.hasSeenLease(by) {
		return l.Subscription.Commit(ctx, by, last)
	}
	l.mu.Lock()
	covered, through, known := l.offsetsByLease(0, last.Offset)
	l.mu.Unlock()
	if !known {
		return l.Subscription.Commit(ctx, by, last) // returns the error for the missing lease
	}
	var commits errgroup.Group
	taken := make(chan error, len(covered))
	for lease, offset := range covered {
		commits.Go(func() error {
			err := l.Subscription.Commit(ctx, lease, eventstore.StreamPosition{Epoch: last.Epoch, Offset: offset})
			if isPointTaken(err) {
				taken <- err
				return nil
			}
			return err
		})
	}
	if err := commits.Wait(); err != nil {
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	n := min(max(through-l.compactedCount, 0), len(l.sent))
	l.sent = l.sent[n:]
	l.compactedCount += n
	l.firstUncommitted = max(l.firstUncommitted, last.Offset+1)
	close(taken)
	return <-taken
}

// hasSeenLease reports whether this or any earlier ack or commit has specified a lease. Once one has, deliveries are no longer
// tracked.
func (l *leaseTracker) hasSeenLease(by eventstore.Lease) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if by != (eventstore.Lease{}) {
		l.clientSendsLeases = true
		l.sent = nil
	}
	return l.clientSendsLeases
}

// offsetsByLease returns, per lease, the last offset that a cumulative ack or commit of the given offset includes. It scans the
// recorded deliveries, starting at the given index and stopping after the first match. An offset that was already acked
// or committed includes nothing. The caller holds mu.
func (l *leaseTracker) offsetsByLease(from int, offset eventstore.Offset) (last map[eventstore.Lease]eventstore.Offset, through int, known bool) {
	identifies := func(s sentMessage) bool { return s.offset == offset || s.lastCoveredOffset == offset }
	skip := min(max(from-l.compactedCount, 0), len(l.sent))
	n := slices.IndexFunc(l.sent[skip:], identifies) + 1
	known = n > 0 || offset < l.firstUncommitted || slices.ContainsFunc(l.sent[:skip], identifies)
	return lastOffsets(l.sent[skip : skip+n]), l.compactedCount + skip + n, known
}

func lastOffsets(entries []sentMessage) map[eventstore.Lease]eventstore.Offset {
	last := map[eventstore.Lease]eventstore.Offset{}
	for _, s := range entries {
		last[s.lease] = s.offset
	}
	delete(last, eventstore.Lease{})
	return last
}

func isPointTaken(err error) bool {
	return errors.Is(err, &eventstore.Error{Code: eventstore.PointTaken})
}
