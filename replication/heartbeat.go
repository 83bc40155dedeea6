package replication

import (
	"context"
	"time"

	"leat/eventstore"
	"leat/eventstore/domain"
)

const heartbeatSQL = `-- replication.heartbeat
with idle as materialized (
    select c.channel_id, c.name, c.partition
    from unnest($4::integer[], $5::text[], $6::smallint[], $7::bigint[]) l (channel, point, partition, lease)
    join leat.point_cursors c on (c.channel_id, c.name, c.partition, c.lease) = (l.channel, l.point, l.partition, l.lease)
    for no key update of c skip locked
), attached as (
    update leat.point_cursors c set leased_until = 'infinity'
    from idle i
    where (c.channel_id, c.name, c.partition) = (i.channel_id, i.name, i.partition)
), gone as (
    delete from leat.lease_heartbeats h
    where h.broker in (
        select d.broker from leat.lease_heartbeats d where d.broker <> $1 and d.until < now() - interval '1 minute' for update skip locked)
)
insert into leat.lease_heartbeats (broker, since, until)
values ($1, $2, clock_timestamp() + $3::interval)
on conflict (broker) do update set since = excluded.since, until = excluded.until`

// heartbeat writes this broker's heartbeat if any partition lease needs renewing. One heartbeat extends all leases that are
// marked as idle, so beat first marks those that no recent commit has renewed.
//
// It skips a lease with less than leaseSafetyMargin left: another member may be taking it, which only a renewal that locks
// the cursor can detect.
func (p *Points) heartbeat(ctx context.Context, members []*membership) error {
	var (
		due        bool
		since      domain.Position
		channels   []int32
		points     []string
		partitions []int16
		leases     []int64
	)
	for _, m := range members {
		if since == 0 || m.memberNumber < since {
			since = m.memberNumber
		}
		m.mu.Lock()
		for partition, l := range m.leases {
			if left := time.Until(l.expiresAt); left < leaseSafetyMargin || left >= renewThreshold {
				continue
			}
			due = true
			if !l.renewedByHeartbeat {
				channels = append(channels, int32(m.channel))
				points = append(points, m.point)
				partitions = append(partitions, int16(partition))
				leases = append(leases, int64(l.id))
			}
		}
		m.mu.Unlock()
	}
	if !due {
		return nil
	}
	_, err := p.pool.Exec(ctx, heartbeatSQL, p.brokerID, int64(since), leaseDuration, channels, points, partitions, leases)
	return eventstore.FromPg(err)
}
