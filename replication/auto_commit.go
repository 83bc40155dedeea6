package replication

import (
	"context"
	"maps"
	"slices"
	"time"

	"leat/eventstore/domain"
	"leat/eventstore/supervise"
)

// waiterPollInterval is how often a broker with unflushed auto-commits checks whether a client of another broker, or a SQL
// caller, is waiting for a point.
const waiterPollInterval = 25 * time.Millisecond

// enableAutoCommit makes the subscriber's acks count as commits. Run stores them once a second, and when the subscription ends.
func (s *Subscription) enableAutoCommit() {
	s.membership.autoCommit.Store(true)
	s.membership.signalProgress()
}

// handledUpTo returns the offset to which acks allow a partition's cursor to advance. Once all deliveries are acked,
// that includes messages that were skipped for this subscriber. The caller holds mu.
func (s *Subscription) handledUpTo(sh *assignedPartition) domain.Offset {
	read := max(sh.resumeOffset, s.next)
	if max(sh.ackedUpTo, sh.committedUpTo) >= sh.sentUpTo {
		return read
	}
	return min(sh.ackedUpTo, read)
}

// signalProgress signals that the member may have auto-commits to flush.
func (m *membership) signalProgress() {
	if m != nil && m.autoCommit.Load() {
		signal(m.points.autoCommitPending)
	}
}

const announceWaitSQL = `-- replication.announceWait
select nextval('leat.point_waits')
from leat.channels c
join leat.point_cursors o on o.channel_id = c.id
where c.name = $1 and c.deleted_at is null and o.name = $2 and (o.owner).broker <> $3
limit 1`

// Flush stores the automatic commits of a point's readers on this broker, and asks other brokers to do so soon. Callers
// that wait for a point call it before each poll. After a failure, the commits are stored within a second as usual.
func (p *Points) Flush(ctx context.Context, stream, point string) { p.flush(ctx, stream, point) }

// flush is Flush, and reports whether it has asked another broker.
func (p *Points) flush(ctx context.Context, stream, point string) (asked bool) {
	if alone := p.flushLocalCommits(ctx, stream, point); alone {
		return false
	}
	tag, err := p.pool.Exec(ctx, announceWaitSQL, stream, point, p.brokerID)
	if err != nil {
		p.logger.Debug("ask other brokers for their automatic commits", "point", point, "error", err)
	}
	return tag.RowsAffected() > 0
}

// flushEverywhere is Flush, and gives other brokers a moment to follow. It does not wait for a confirmation, because
// a repair has to work while a broker hangs.
func (p *Points) flushEverywhere(ctx context.Context, stream, point string) {
	if p.flush(ctx, stream, point) {
		supervise.Sleep(ctx, 4*waiterPollInterval)
	}
}

// flushLocalCommits stores the pending auto-commits of a replication point's readers on this broker. It returns true if the
// point has no group and is read here, so that no other broker can have commits to flush.
func (p *Points) flushLocalCommits(ctx context.Context, stream, point string) (alone bool) {
	p.flushAutoCommits(ctx, func(m *membership) bool {
		match := m.stream == stream && m.point == point
		alone = alone || match && !m.inGroup
		return match
	})
	return alone
}

// flushAutoCommits stores the automatic commits of some members, including those that have just left.
func (p *Points) flushAutoCommits(ctx context.Context, match func(*membership) bool) {
	var (
		members []*membership
		owners  = map[*offsetCommit]*membership{}
	)
	p.mu.Lock()
	for m := range p.members {
		if match(m) && m.autoCommit.Load() {
			members = append(members, m)
		}
	}
	for m, last := range p.leaving {
		if match(m) && m.autoCommit.Load() {
			for _, one := range last {
				owners[one] = m
			}
		}
	}
	p.mu.Unlock()
	for _, m := range members {
		for _, one := range m.dueCommits(true) {
			if one.lastOffset >= 0 {
				owners[one] = m
			}
		}
	}
	if len(owners) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, maintenanceTimeout)
	defer cancel()
	stored, err := p.committer.storeWithRetry(ctx, slices.Collect(maps.Keys(owners)))
	if err != nil {
		p.logger.Debug("store automatic commits early", "error", err)
	}
	for _, one := range stored {
		owners[one].applyCommit(one)
	}
}

// storeWithRetry writes commits for which no caller waits, and returns the accepted ones. Flush and Run often contend for the
// same cursor row, so it briefly retries commits that find it locked. Otherwise their messages would be redelivered to
// the next reader.
func (c *committer) storeWithRetry(ctx context.Context, batch []*offsetCommit) (stored []*offsetCommit, err error) {
	for pause := minBusyBackoff; ; pause *= 2 {
		verdicts, err := c.execBatch(ctx, batch)
		var busy []*offsetCommit
		for _, v := range verdicts {
			if one := batch[v.Item-1]; v.Code == "" {
				stored = append(stored, one)
			} else if v.Code == domain.Busy && one.lastOffset != renewOnlyOffset {
				busy = append(busy, one)
			}
		}
		if batch = busy; len(batch) == 0 || pause > minPollInterval || !supervise.Sleep(ctx, pause) {
			return stored, err
		}
	}
}

// applyCommit applies a commit to the member's state ahead of the next poll, so that it is not repeated.
func (m *membership) applyCommit(c *offsetCommit) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if l, ok := m.leases[c.partition]; ok && l.id == c.leaseID {
		l.nextOffset = max(l.nextOffset, c.lastOffset+1)
		m.leases[c.partition] = l
	}
}

const pointWaitCountSQL = `-- replication.pointWaitCount
select case when w.is_called then w.last_value else 0 end from leat.point_waits w`

// flushForWaitersLoop flushes all auto-commits whenever a client of another broker, or a SQL caller, waits for a replication
// point to advance. It polls for such waiters, because a SQL caller's NOTIFY would not arrive until its transaction
// ends. Polling stops once Run's periodic flush has stored all progress.
func (p *Points) flushForWaitersLoop(ctx context.Context) {
	var seen int64
	for {
		select {
		case <-ctx.Done():
			return
		case <-p.autoCommitPending:
		}
		for until := time.Now().Add(maintenanceInterval); time.Now().Before(until); {
			asking, cancel := context.WithTimeout(ctx, maintenanceTimeout)
			waits, err := queryOne[int64](asking, p.pool, pointWaitCountSQL)
			cancel()
			if err == nil && waits != seen { // errors are ignored here, because Run reports database outages
				seen = waits
				p.flushAutoCommits(ctx, func(*membership) bool { return true })
			}
			if !supervise.Sleep(ctx, waiterPollInterval) {
				return
			}
		}
	}
}
