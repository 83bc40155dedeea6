package reconcile

import (
	"context"
	"slices"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/queries/internal/history"
	"leat/queries/internal/record"
	"leat/queries/internal/stmt"
)

// These statements find the events of many messages at once, and read each event only once. They use the same two
// indexes as the history query for a single message.

// stateChangeColumns is the select list for events that change message states, in the order that eachChange scans. The last
// column is a placeholder, in which nearbyStateChangesSQL returns the positions of acks that it has merged into one row.
const stateChangeColumns = `
select e.position,
       e.kind::text,
       e.message_ids,
       case when e.message_ranges is not null then array(select unnest(array[lower(r), upper(r) - 1]) from unnest(e.message_ranges) r) end,
       case when e.kind <> 'message.dead_lettered' then e.data end,
       null::bigint[]`

// isStateChangeSQL selects a channel's events whose kinds are listed in stateByEventKind and, if $4 is true, its deliveries.
// kinds: leaves + message.dead_lettered + message.recovered + message.routed + message.delivered
const isStateChangeSQL = `
      and (e.position between $1 and $2 or e.position < 0)
      and e.channel_id = $3
      and e.message_ids is not null
      and ($4 and e.kind = 'message.delivered' or e.kind in ('message.acked', 'message.discarded', 'message.purged', 'message.expired', 'message.dead_lettered',
          'message.recovered', 'message.redriven', 'message.routed'))`

// nearbyStateChangesSQL reads the events that change message states within the given position ranges, using the index
// events_batches. Single-message acks are common, and sending a row costs more than finding it, so they are combined
// into one result row whose last column lists their positions.
const nearbyStateChangesSQL = `-- queries.nearbyStateChanges
with changes as materialized (
    select e.*, e.kind = 'message.acked' and cardinality(e.message_ids) = 1 as lone
    from unnest($5::bigint[], $6::bigint[]) r (low, high)
    cross join lateral (
        select e.position, e.kind, e.message_ids, e.message_ranges, e.data
        from leat.events e
        where e.position between r.low and r.high` + isStateChangeSQL + `
        offset 0
    ) e
)` + stateChangeColumns + `
from changes e
where not e.lone
union all
select 0, 'message.acked', array_agg(e.message_ids[1]), null, null, array_agg(e.position)
from changes e
where e.lone`

// lateStateChangesSQL uses the index events_late to find events of the messages with IDs $5 to $6 that occurred long after
// their publish. If all those messages are finished ($7 is false), only a republish can still affect them, so the
// search is skipped unless the channel has one.
const lateStateChangesSQL = `-- queries.lateChanges` + stateChangeColumns + `
from (
    select e.*
    from (values (0), (4096), (1048576)) w (spread)
    cross join lateral (
        select e.position, e.kind, e.message_ids, e.message_ranges, e.data
        from leat.events e
        where leat_core.spread(e.position, e.message_ids, e.message_ranges) = w.spread
          and e.message_ids[1] between $5::bigint - w.spread and $6::bigint + w.spread` + isStateChangeSQL + `
        offset 0
    ) e
    union all
    select e.position, e.kind, e.message_ids, e.message_ranges, e.data
    from leat.events e
    where leat_core.spread(e.position, e.message_ids, e.message_ranges) = -1` + isStateChangeSQL + `
) e
where (e.message_ranges && int8range($5, $6, '[]') or $5 <= any (e.message_ids) and $6 >= any (e.message_ids))
  and ($7 or exists (
      select from leat.events r
      where (r.position between $1 and $2 or r.position < 0) and r.kind = 'message.routed' and r.channel_id = $3 and leat_core.is_rare(r.kind, r.data)))`

// maxLateLookupGap is the ID distance above which two messages get separate lookups in the index events_late.
const maxLateLookupGap = 1 << 20

func (l *liveEffectLog) eachStateChange(ctx context.Context, c *channelIncarnation, nodes []*effectNode, deliveries bool, visit func(*record.Event)) error {
	if c.id == 0 {
		return nil
	}
	// First read the events that closely follow the messages in the log. Most messages reach their final state there,
	// and so need no lookup in the index events_late.
	near := splitAtGaps(nodes, lateEventDistance)
	for _, p := range l.partitionRanges {
		var lows, highs []int64
		for _, group := range near {
			first, last := domain.Position(group[0].id), domain.Position(group[len(group)-1].id)
			if r := (history.Range{Low: max(first, p.Low), High: min(last+lateEventDistance, p.High)}); !r.Empty() {
				lows = append(lows, int64(r.Low))
				highs = append(highs, int64(r.High))
			}
		}
		if len(lows) > 0 {
			if err := l.eachChange(ctx, visit, nearbyStateChangesSQL, lows[0], highs[len(highs)-1], c.id, deliveries, lows, highs); err != nil {
				return err
			}
		}
	}
	for _, group := range splitAtGaps(nodes, maxLateLookupGap) {
		if err := l.eachLateStateChange(ctx, c, group, deliveries, visit); err != nil {
			return err
		}
	}
	return nil
}

func (l *liveEffectLog) eachLateStateChange(ctx context.Context, c *channelIncarnation, nodes []*effectNode, deliveries bool, visit func(*record.Event)) error {
	first, last := nodes[0].id, nodes[len(nodes)-1].id
	for _, p := range l.partitionRanges {
		if p.High <= domain.Position(first)+lateEventDistance || p.channelsWithLateEvents != nil && !slices.Contains(p.channelsWithLateEvents, c.id) {
			continue
		}
		open := slices.ContainsFunc(nodes, func(n *effectNode) bool {
			return n.historyEnd >= p.Low && n.historyEnd > domain.Position(n.id)+lateEventDistance
		})
		if open || p.mayHaveRepublishes {
			if err := l.eachChange(ctx, visit, lateStateChangesSQL, p.Low, p.High, c.id, deliveries, first, last, open); err != nil {
				return err
			}
		}
	}
	return nil
}

// splitAtGaps splits messages, which are in order, wherever two are more than gap apart.
func splitAtGaps(nodes []*effectNode, gap domain.MessageID) (groups [][]*effectNode) {
	first := 0
	for i := range nodes {
		if i+1 == len(nodes) || nodes[i+1].id-nodes[i].id > gap {
			groups = append(groups, nodes[first:i+1])
			first = i + 1
		}
	}
	return groups
}

func (l *liveEffectLog) eachChange(ctx context.Context, visit func(*record.Event), sql string, args ...any) error {
	var (
		e                 record.Event
		kind, data        stmt.BorrowedBytes
		ids, ranges, lone stmt.ReusableIDArray
	)
	return l.forEachRow(ctx, []any{(*int64)(&e.Position), &kind, &ids, &ranges, &data, &lone}, func() {
		e.Kind = domain.Kind(stmt.ReuseString(string(e.Kind), kind))
		e.MessageIDs = ids
		e.MessageRanges = e.MessageRanges[:0]
		e.Data = []byte(data)
		for i := 0; i+1 < len(ranges); i += 2 {
			e.MessageRanges = append(e.MessageRanges, eventstore.MessageRange{First: ranges[i], Last: ranges[i+1]})
		}
		if e.Position != 0 {
			visit(&e)
		}
		for i, position := range lone {
			e.Position = domain.Position(position)
			e.MessageIDs = ids[i : i+1]
			visit(&e)
		}
	}, sql, args...)
}
