package replication

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"leat/eventstore"
	"leat/eventstore/domain"
)

// partitionReserveTime is how long a free partition is reserved for members that have few partitions.
const partitionReserveTime = 2 * maintenanceInterval

// partitionsToTake returns the partitions that a group member should take, or request from their owners, to balance the group.
// Members claim partitions for themselves, because any other member may be dead. The newest lease of the most loaded
// members moves first, so that a member that stood in for a slow one keeps its original partitions.
func partitionsToTake(member domain.Position, cursors []cursorState) (wanted []cursorState) {
	cursors = slices.Clone(cursors)
	held := map[domain.Position]int{member: 0}
	for i, c := range cursors {
		if c.Left < 0 && c.Owner != member {
			cursors[i].Owner = 0
			cursors[i].Successor = 0
		}
		if reader := cursors[i].successorOrOwner(); reader != 0 {
			held[reader]++
		}
	}
	share := (len(cursors) + len(held) - 1) / len(held)
	if slices.Max(slices.Collect(maps.Values(held))) == 1 {
		share = 1 // leave free partitions for members that own none, and so are not visible here
	}
	for i, c := range cursors {
		if c.successorOrOwner() == 0 && (held[member] < share || c.Left < -partitionReserveTime) {
			held[member]++
			cursors[i].Successor = member
		}
		if c.Owner == 0 && cursors[i].Successor == member {
			wanted = append(wanted, c)
		}
	}
	for {
		from, most := -1, held[member]+1
		for i, c := range cursors {
			if n := held[c.successorOrOwner()]; n > most || n == most && from >= 0 && c.Lease > cursors[from].Lease {
				from, most = i, n
			}
		}
		if from < 0 {
			return wanted
		}
		wanted = append(wanted, cursors[from])
		held[cursors[from].successorOrOwner()]--
		held[member]++
		cursors[from].Successor = member
	}
}

// successorOrOwner returns the next reader of a partition, or 0 if it has none.
func (c cursorState) successorOrOwner() domain.Position { return cmp.Or(c.Successor, c.Owner) }

const acquirePartitionsSQL = `-- replication.acquirePartitions
with held as materialized (
    select c.partition, c.owner is null or c.owner = r.me or e.until < clock_timestamp() as free, r.me
    from leat.point_cursors c
    join unnest($3::smallint[], $4::bigint[]) w (partition, lease) on w.partition = c.partition and w.lease = c.lease
    cross join (select row($5, $6, $7)::leat.reader as me) r
    cross join lateral leat_core.lease_end(c.owner, c.leased_until) e
    where c.channel_id = $1 and c.name = $2
    order by c.partition
    for no key update of c skip locked
)
update leat.point_cursors c
set owner = case when h.free then h.me else c.owner end,
    client = case when h.free then $9 else c.client end,
    client_joined = case when h.free then $7 else c.client_joined end,
    successor = case when not h.free then h.me end,
    first_lease = case when not h.free then c.first_lease end,
    lease = case when h.free then nextval('leat.position_seq') else c.lease end,
    leased_until = case when h.free then clock_timestamp() + $8::interval else c.leased_until end
from held h
where c.channel_id = $1 and c.name = $2 and c.partition = h.partition`

// acquirePartitions gives a member the wanted partitions that are free. For the others it becomes the successor, and takes them once
// their owners have stopped reading. A partition that has changed since the last poll is left alone.
func (p *Points) acquirePartitions(ctx context.Context, m *membership, wanted []cursorState) error {
	partitions := make([]int16, len(wanted))
	leases := make([]int64, len(wanted))
	for i, c := range wanted {
		partitions[i] = int16(c.Partition)
		leases[i] = int64(c.Lease)
	}
	tag, err := p.pool.Exec(ctx, acquirePartitionsSQL, m.channel, m.point, partitions, leases, m.memberName, p.brokerID, m.memberNumber, leaseDuration, m.actor)
	if tag.RowsAffected() > 0 {
		p.wakeUp() // the next poll picks up the result
	}
	return eventstore.FromPg(err)
}

const releasePartitionsSQL = `-- replication.releasePartitions
with held as materialized (
    select c.channel_id, c.name, c.partition, r.joined
    from unnest($1::integer[], $2::text[], $3::bigint[], $4::smallint[]) r (channel, point, joined, partition)
    join leat.point_cursors c on c.channel_id = r.channel and c.name = r.point and c.partition = coalesce(r.partition, c.partition)
    where r.joined in ((c.owner).joined, (c.successor).joined)
    order by c.channel_id, c.name, c.partition
    for no key update of c skip locked
)
update leat.point_cursors c
set owner = case when (c.owner).joined <> h.joined then c.owner end,
    successor = case when (c.successor).joined <> h.joined then c.successor end,
    last_member = coalesce((c.owner).member, c.last_member),
    first_lease = case when (c.owner).joined = h.joined then coalesce(c.first_lease, c.lease) else c.first_lease end,
    lease = case when (c.owner).joined <> h.joined then c.lease else nextval('leat.position_seq') end,
    leased_until = case
        when (c.owner).joined <> h.joined then c.leased_until
        when (c.successor).joined <> h.joined then clock_timestamp() + $5::interval
        else clock_timestamp()
    end
from held h
where c.channel_id = h.channel_id and c.name = h.name and c.partition = h.partition`

// releasePartitions gives up the partitions that this broker's members no longer read. Each stays reserved briefly for the member
// that requested it. Cursors locked by another transaction are left for the next call. If the requesting member leaves,
// the owner keeps its lease, because it has yet to commit.
func (p *Points) releasePartitions(ctx context.Context, members, leaving []*membership) error {
	var (
		channels   []int32
		points     []string
		joins      []int64
		partitions []*int16 // a nil entry means all partitions
	)
	add := func(m *membership, partition *int16) {
		channels = append(channels, int32(m.channel))
		points = append(points, m.point)
		joins = append(joins, int64(m.memberNumber))
		partitions = append(partitions, partition)
	}
	for _, m := range members {
		for _, partition := range m.releasablePartitions() {
			add(m, new(int16(partition)))
		}
	}
	for _, m := range leaving {
		add(m, nil)
	}
	if len(channels) == 0 {
		return nil
	}
	_, err := p.pool.Exec(ctx, releasePartitionsSQL, channels, points, joins, partitions, partitionReserveTime)
	return eventstore.FromPg(err)
}

// unackedOffsets holds the offsets that were delivered and not acknowledged, in the order of their
// delivery, as ranges.
type unackedOffsets struct {
	runs  []offsetRun
	count int
	sizes []offsetSize // of each message, if the window has a limit in bytes
	bytes int          // sum of sizes
}

type offsetRun struct{ first, last domain.Offset }

type offsetSize struct {
	offset domain.Offset
	bytes  int
}

// addSize counts the bytes of a delivered message.
func (b *unackedOffsets) addSize(offset domain.Offset, bytes int) {
	b.sizes = append(b.sizes, offsetSize{offset, bytes})
	b.bytes += bytes
}

// add adds a delivered message.
func (b *unackedOffsets) add(offset domain.Offset) {
	b.count++
	if n := len(b.runs); n > 0 && b.runs[n-1].last == offset-1 {
		b.runs[n-1].last = offset
		return
	}
	b.runs = append(b.runs, offsetRun{offset, offset})
}

// ack removes all offsets up to and including offset. It reports whether there were any.
func (b *unackedOffsets) ack(offset domain.Offset) bool {
	for len(b.sizes) > 0 && b.sizes[0].offset <= offset {
		b.bytes -= b.sizes[0].bytes
		b.sizes = b.sizes[1:]
	}
	before := b.count
	done := 0
	for ; done < len(b.runs) && b.runs[done].last <= offset; done++ {
		b.count -= int(b.runs[done].last - b.runs[done].first + 1)
	}
	b.runs = b.runs[done:]
	if len(b.runs) == 0 {
		// Release the memory after a burst.
		b.runs = nil
		b.sizes = nil
	} else if r := &b.runs[0]; r.first <= offset {
		b.count -= int(offset - r.first + 1)
		r.first = offset + 1
	}
	return b.count < before
}
