package replication

import (
	"context"
	"time"

	"leat/eventstore/domain"
)

// idleLeaseTimeLeftSQL returns the time left on this broker's heartbeat, provided that its partition leases are all still idle
// and no other member has requested one. It must check the cursors for that, because partition requests and lease
// renewals do not advance the log position.
const idleLeaseTimeLeftSQL = `-- replication.idleLeaseTimeLeft
select h.until - clock_timestamp()
from leat.lease_heartbeats h
where h.broker = $1 and h.since <= $2 and $5 = (
    select count(*)
    from unnest($3::integer[], $4::text[]) a (channel, point)
    join leat.point_cursors c on c.channel_id = a.channel and c.name = a.point
    where (c.owner).broker = $1 and c.leased_until = 'infinity' and c.successor is null)`

// idlePoints are points whose partition leases are all kept alive by this broker's heartbeat.
type idlePoints struct {
	channels       []int32
	names          []string
	partitionCount int
	oldestMember   domain.Position // member number of the oldest member
}

// idlePointsOf returns the points of the members, if all of them are idle.
func idlePointsOf(members []*membership) (idle idlePoints, all bool) {
	type point struct {
		channel domain.ChannelID
		name    string
	}
	known := make(map[point]bool, len(members))
	leases := 0
	all = true
	for _, m := range members {
		if at := (point{m.channel, m.point}); !known[at] {
			known[at] = true
			idle.channels = append(idle.channels, int32(m.channel))
			idle.names = append(idle.names, m.point)
			idle.partitionCount += m.partitionCount
		}
		if idle.oldestMember == 0 || m.memberNumber < idle.oldestMember {
			idle.oldestMember = m.memberNumber
		}
		m.mu.Lock()
		all = all && !m.wantsMorePartitions
		for _, l := range m.leases {
			if l.renewedByHeartbeat && !l.handoverRequested && time.Until(l.expiresAt) >= leaseSafetyMargin {
				leases++
			}
		}
		m.mu.Unlock()
	}
	return idle, all && leases == idle.partitionCount
}

// extendLeasesIfIdle reports whether a full poll can be skipped because only the heartbeat has changed, and if so extends the
// leases to the heartbeat's expiry. Points with members on other brokers always need a full poll, because those members
// may have died.
func (p *Points) extendLeasesIfIdle(ctx context.Context, members []*membership) bool {
	idle, all := idlePointsOf(members)
	if !all {
		p.fullPollSchedule.Reset()
		return false
	}
	if p.fullPollSchedule.Due(ctx, p.pool, idle.partitionCount) {
		return false
	}
	var left time.Duration
	asked := time.Now()
	err := p.pool.QueryRow(ctx, idleLeaseTimeLeftSQL, p.brokerID, int64(idle.oldestMember), idle.channels, idle.names, idle.partitionCount).Scan(&left)
	if err != nil {
		return false // the leases changed or the query failed; the full poll handles both cases
	}
	for _, m := range members {
		m.mu.Lock()
		for partition, l := range m.leases {
			l.expiresAt = asked.Add(left)
			m.leases[partition] = l
		}
		m.mu.Unlock()
	}
	return true
}
