package replication

import (
	"context"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/streamlog"
)

// try is a new reader's one attempt at the message at which its point has stopped. The point stays stopped meanwhile, but this
// reader is told that it may go on, and gets only that message. Its ack resumes the point. Its failure report begins a new
// generation (leat_core.count_failure), so that the reader connects again, and waits.
type try struct {
	stop      string // the point's pause reason
	message   *domain.StreamMessage
	partition int
	leaseID   domain.Position

	isAnnounced, isSent, hasSucceeded bool
}

// acceptTry notes that the subscriber reports its failures, and of which partitions it has had messages on earlier connections.
func (s *Subscription) acceptTry(had []int) {
	s.mu.Lock()
	s.acceptsTry = true
	for _, partition := range had {
		if partition >= 0 && partition < maxPartitions {
			s.hadPartitions[partition] = true
		}
	}
	s.mu.Unlock()
	signal(s.windowFreed)
}

// nextOfTry begins, continues or ends a try, and returns the batch that it has for the subscriber, if any.
func (s *Subscription) nextOfTry(ctx context.Context) (batch domain.StreamBatch, ok bool, err error) {
	if s.membership == nil {
		return batch, false, nil
	}
	reason := s.membership.currentPauseReason()
	if t := s.try; t != nil && (reason != t.stop || s.partitions[t.partition] == nil || s.partitions[t.partition].leaseID != t.leaseID) {
		s.setTry(nil)
	}
	if s.try == nil && reason != s.examinedStop {
		err = s.beginTry(ctx, reason)
	}
	switch t := s.try; {
	case t == nil:
	case !t.isAnnounced:
		t.isAnnounced = true
		s.reportedPauseReason = ""
		batch = s.newBatch(nil, nil)
		batch.Try = true
		return batch, true, nil
	case !t.isSent:
		t.isSent = true
		return s.sendTry(t), true, nil
	case !t.hasSucceeded && s.isAcked(t):
		err = s.resumeAfterTry(ctx, t.stop)
		t.hasSucceeded = err == nil
	}
	return batch, false, eventstore.FromPg(err)
}

func (s *Subscription) setTry(t *try) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.try = t
}

const beginTrySQL = `-- replication.beginTry
with marked as (
    update leat.points p
    set failures = p.failures || jsonb_build_object('try', p.generation)
    from leat_core.find_start($1, hold => true) s
    where p.channel_id = s.channel_id and p.name = $2 and p.paused = $4 and p.generation = $5
    returning p.channel_id, p.failures
)
select leat_core.append('point.altered', m.channel_id, nullif($3, ''), null,
    jsonb_build_object('point', $2::text, 'outcome', 'tried', 'paused', $4::text, 'failures', m.failures))
from marked m`

// beginTry begins a try if the point has stopped at the next message of a partition that is new to the subscriber.
func (s *Subscription) beginTry(ctx context.Context, reason string) error {
	s.mu.Lock()
	accepts := s.acceptsTry
	s.mu.Unlock()
	offset, isStopped := eventstore.Point{Paused: reason}.StoppedAt()
	if isStopped && (!accepts || len(s.partitions) == 0 || !s.membership.hasFreshLeases()) {
		return nil
	}
	s.examinedStop = reason
	if !isStopped {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	page, err := readPage(ctx, s.hub.config.Pool, &streamlog.Cursor{Channel: s.stream.channel, Next: offset}, offset+1, maxBatchBytes)
	if err != nil || len(page.Messages) == 0 || page.Messages[0].Offset != offset {
		return err
	}
	t, isPassed, err := s.planTry(reason, page.Messages[0])
	if isPassed { // the connection of a successful try may have ended between its commit and the resume
		return s.resumeAfterTry(ctx, reason)
	} else if t == nil {
		return err
	}
	m := s.membership
	marked, err := m.points.pool.Exec(ctx, beginTrySQL, m.stream, m.point, m.actor, reason, m.pointGeneration)
	if marked.RowsAffected() > 0 { // otherwise an operator has paused or changed the point just now
		s.setTry(t)
	}
	return err
}

// planTry returns the try at a message, or nil if this subscriber gets none. isPassed says that the message is committed.
func (s *Subscription) planTry(stop string, m *domain.StreamMessage) (t *try, isPassed bool, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	partition, sh := s.partitionFor(m)
	if own := s.partitions[partition]; own != nil && own.committedUpTo > m.Offset {
		return nil, true, nil
	}
	if sh == nil || s.hadPartitions[partition] || max(sh.resumeOffset, s.next) != m.Offset || !s.matchesPattern(m) {
		return nil, false, nil
	}
	for _, other := range s.partitions {
		if max(other.ackedUpTo, other.committedUpTo) < other.sentUpTo { // the subscriber would handle these too
			return nil, false, domain.NewError(domain.PointMoved,
				"Point %s has stopped. Discard the messages that you have received, and connect again.", s.membership.point)
		}
	}
	return &try{stop: stop, message: m, partition: partition, leaseID: sh.leaseID}, false, nil
}

// sendTry returns the batch with the message of a try. The other partitions stay where they are.
func (s *Subscription) sendTry(t *try) domain.StreamBatch {
	s.mu.Lock()
	sh := s.partitions[t.partition]
	s.noteSent(t.partition, t.message)
	sh.readUpTo = t.message.Offset + 1
	sh.resumeOffset = t.message.Offset + 1
	s.next = max(s.next, s.minOffset())
	s.mu.Unlock()
	var leases []domain.Lease
	if s.inConsumerGroup() {
		leases = []domain.Lease{{Partition: t.partition, Generation: t.leaseID}}
	}
	return s.newBatch([]*domain.StreamMessage{t.message}, leases)
}

func (s *Subscription) isAcked(t *try) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	sh := s.partitions[t.partition]
	return max(sh.ackedUpTo, sh.committedUpTo) > t.message.Offset
}

const resumeAfterTrySQL = `-- replication.resumeAfterTry
with resumed as (
    update leat.points p
    set paused = '', failures = p.failures - 'try'
    from leat_core.find_start($1, hold => true) s
    where p.channel_id = s.channel_id and p.name = $2 and p.paused = $4 and p.failures -> 'try' = to_jsonb(p.generation)
    returning p.channel_id, p.failures
)
select leat_core.append('point.altered', r.channel_id, nullif($3, ''), null,
    jsonb_build_object('point', $2::text, 'paused', '', 'resumed', true, 'failures', r.failures))
from resumed r`

// resumeAfterTry resumes the point, unless an operator has paused or reset it since the try began. It outlasts the connection,
// because the reader may end after that one message.
func (s *Subscription) resumeAfterTry(ctx context.Context, stop string) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), maintenanceTimeout)
	defer cancel()
	m := s.membership
	_, err := m.points.pool.Exec(ctx, resumeAfterTrySQL, m.stream, m.point, m.actor, stop)
	m.points.wakeUp()
	return err
}
