package replication

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"leat/eventstore/domain"
	"leat/eventstore/supervise"
)

const (
	maintenanceInterval = time.Second           // polling interval for changes made by other brokers
	minPollInterval     = 20 * time.Millisecond // minimum interval between polls
	leaseDuration       = 10 * time.Second      // how long a member keeps a partition after it has renewed its lease
	renewThreshold      = 7 * time.Second       // a lease is renewed when less than this remains
	leaseSafetyMargin   = 4 * time.Second       // a member stops reading this long before the end of its lease
	maintenanceTimeout  = 5 * time.Second       // timeout of one iteration of Run's maintenance loop
	leaveTimeout        = 2 * time.Second       // timeout for releasing partitions at shutdown
	fnvOffset           = 14695981039346656037  // FNV-1a, 64 bits
	fnvPrime            = 1099511628211         //
)

// partitionOf returns the partition of a routing key in a group: the 64-bit FNV-1a hash of
// the key, modulo the number of partitions.
func partitionOf(key string, partitions int) int {
	if partitions < 2 {
		return 0
	}
	hash := uint64(fnvOffset)
	for i := range len(key) {
		hash = (hash ^ uint64(key[i])) * fnvPrime
	}
	return int(hash % uint64(partitions))
}

// Run renews leases, stores automatic commits and distributes partitions until ctx ends. It does so once a second and
// after each change, with one or two statements for all members of this broker.
func (p *Points) Run(ctx context.Context) error {
	task := supervise.Task{Name: "point leases", Logger: p.logger}
	var waiters sync.WaitGroup
	defer waiters.Wait()
	waiters.Go(func() { p.flushForWaitersLoop(ctx) })
	ticker := time.NewTicker(maintenanceInterval)
	defer ticker.Stop()
	for {
		move := false
		select {
		case <-ctx.Done():
			return p.releaseLeavingMembers(ctx)
		case <-ticker.C:
			move = true
		case <-p.wake:
		}
		if err := p.maintainLeases(ctx, move); ctx.Err() == nil {
			task.Report(err)
		}
		supervise.Sleep(ctx, minPollInterval)
	}
}

// releaseLeavingMembers gives up the partitions of members that have left.
func (p *Points) releaseLeavingMembers(ctx context.Context) error {
	leaving, cancel := context.WithTimeout(context.WithoutCancel(ctx), leaveTimeout)
	defer cancel()
	for _, gone := p.activeAndLeavingMembers(); len(gone) > 0; _, gone = p.activeAndLeavingMembers() {
		if err := p.maintainLeases(leaving, false); err != nil {
			p.logger.Warn("release replication points at the end: other brokers get them in a few seconds", "error", err)
			return nil
		}
		select {
		case <-leaving.Done():
		case <-time.After(minPollInterval):
		}
	}
	return nil
}

// wakeUp wakes Run.
func (p *Points) wakeUp() {
	select {
	case p.wake <- struct{}{}:
	default:
	}
}

// activeAndLeavingMembers returns the members that have not ended, and the members that have left but still
// have partitions.
func (p *Points) activeAndLeavingMembers() (members, leaving []*membership) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for m := range p.members {
		if !m.hasEnded() {
			members = append(members, m)
		}
	}
	for m := range p.leaving {
		leaving = append(leaving, m)
	}
	return members, leaving
}

// maintainLeases renews leases, releases the partitions that other members wait for, and reloads the partition assignment. With
// move, it also advances the cursors of partitions without messages.
func (p *Points) maintainLeases(ctx context.Context, move bool) error {
	tending, cancel := context.WithTimeout(ctx, maintenanceTimeout)
	defer cancel()
	members, leaving := p.activeAndLeavingMembers()
	beaten := p.heartbeat(tending, members)
	renewed := p.renewLeases(tending, members, leaving, move)
	released := leaving
	if renewed != nil {
		released = nil // departed members keep their leases until their final commits are stored
	}
	err := errors.Join(beaten, renewed, p.releasePartitions(tending, members, released))
	if err != nil || !move || len(leaving) > 0 {
		p.fullPollSchedule.Reset()
	} else if p.extendLeasesIfIdle(tending, members) {
		return nil
	}
	return errors.Join(err, p.refreshMembers(tending, members, leaving))
}

// renewLeases renews the leases that are too close to expiry for the shared heartbeat, and advances cursors.
func (p *Points) renewLeases(ctx context.Context, members, leaving []*membership, move bool) error {
	var due []*offsetCommit
	for _, m := range members {
		due = append(due, m.dueCommits(move)...)
	}
	p.mu.Lock()
	for _, m := range leaving {
		due = append(due, p.leaving[m]...) // final commits stay in p.leaving, because this attempt may fail
	}
	p.mu.Unlock()
	if len(due) == 0 {
		return nil
	}
	p.fullPollSchedule.Reset()
	_, err := p.committer.storeWithRetry(ctx, due) // the next poll picks up the result
	if err == nil || isTemporary(err) {
		return err
	}
	for _, one := range due { // one invalid renewal must not cost the other members their leases
		_, err := p.committer.execBatch(ctx, []*offsetCommit{one})
		if err != nil {
			p.logger.Warn("renew the lease of a partition", "point", one.point, "partition", one.partition, "error", err)
		}
	}
	return nil
}

const readCursorsSQL = `-- replication.readCursors
select a.n::integer,
       c.id is null,
       coalesce(p.generation, 0),
       coalesce(p.paused, ''),
       coalesce(p.key_pattern, ''),
       coalesce(o.partition, 0),
       coalesce(o.next_offset, 0),
       coalesce(o.lease, 0),
       case when o.lease is null then '0' else (select e.until from leat_core.lease_end(o.owner, o.leased_until) e) - clock_timestamp() end,
       coalesce(o.leased_until = 'infinity', false),
       coalesce((o.owner).joined, 0),
       coalesce((o.owner).member, ''),
       coalesce((o.successor).joined, 0)
from unnest($1::integer[], $2::text[]) with ordinality a (channel, point, n)
left join leat.channels c on c.id = a.channel and c.deleted_at is null
left join leat.points p on p.channel_id = c.id and p.name = a.point
left join leat.point_cursors o on o.channel_id = p.channel_id and o.name = p.name
order by a.n, o.partition`

// cursorState is a partition as it is in the database.
type cursorState struct {
	Item       int             // index of the requested point
	Gone       bool            // the stream was deleted
	Generation domain.Position // the point's generation; 0 if the point does not exist
	Paused     string          // why the point is paused
	Pattern    string          // the key pattern of its readers
	Partition  int
	Next       domain.Offset
	Lease      domain.Position
	Left       time.Duration   // remaining time of the lease
	Idle       bool            // the broker's heartbeat keeps the lease alive
	Owner      domain.Position // the owner's member number; 0 without an owner
	Member     string          // the name of the owner
	Successor  domain.Position // the number of the member that waits for the partition
}

// refreshMembers updates the members with the state of their points in the database.
func (p *Points) refreshMembers(ctx context.Context, members, leaving []*membership) error {
	readers := slices.Concat(members, leaving)
	if len(readers) == 0 {
		return nil
	}
	type point struct {
		channel domain.ChannelID
		name    string
	}
	items := map[point]int{}
	var channels []int32
	var points []string
	for _, m := range readers {
		at := point{m.channel, m.point}
		if items[at] == 0 {
			channels = append(channels, int32(m.channel))
			points = append(points, m.point)
			items[at] = len(points)
		}
	}
	asked := time.Now()
	rows, err := queryStructs[cursorState](ctx, p.pool, readCursorsSQL, channels, points)
	if err != nil {
		for _, m := range members {
			m.suspendLeases()
		}
		return err
	}
	cursors := make([][]cursorState, len(points)+1)
	for _, row := range rows {
		cursors[row.Item] = append(cursors[row.Item], row)
	}
	for _, m := range leaving {
		p.removeIfReleased(m, cursors[items[point{m.channel, m.point}]])
	}
	for _, m := range members {
		if wanted := m.applyCursors(asked, cursors[items[point{m.channel, m.point}]]); len(wanted) > 0 {
			err = errors.Join(err, p.acquirePartitions(ctx, m, wanted))
		} else if m.hasEnded() {
			m.leave() // otherwise the broker's heartbeat would keep the ended member's leases alive
		}
	}
	return err
}

// removeIfReleased removes a member that has left and has no partitions any more.
func (p *Points) removeIfReleased(m *membership, cursors []cursorState) {
	for _, c := range cursors {
		if c.Owner == m.memberNumber || c.Successor == m.memberNumber {
			return
		}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.leaving, m)
}
