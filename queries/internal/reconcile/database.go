package reconcile

import (
	"context"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/queries/internal/history"
	"leat/queries/internal/record"
	"leat/queries/internal/stmt"
)

// partitionRange is a position range within one closed (no longer written) log partition, or within the active ones. A query
// planned for that range opens no other partitions.
type partitionRange struct {
	history.Range
	channelsWithLateEvents []domain.ChannelID // the channels that have entries in events_late; nil: any
	mayHaveRepublishes     bool               // this range of the log may contain republish events
}

const partitionRangesSQL = `-- queries.partitionRanges
select lower(p.range), upper(p.range) - 1, c.late, coalesce('message.routed' = any (c.rare), true)
from unnest(leat_core.parts($1::bigint - 1, $2)) p (range)
left join lateral (select * from leat.closed_partitions c where c.high = upper(p.range) and c.low <= lower(p.range) offset 0) c on true
order by 1`

func partitionRanges(ctx context.Context, db *history.Database, r history.Range) ([]partitionRange, error) {
	return stmt.Collect(ctx, db.Pool, func(row pgx.CollectableRow) (p partitionRange, err error) {
		err = row.Scan(&p.Low, &p.High, &p.channelsWithLateEvents, &p.mayHaveRepublishes)
		return p, err
	}, partitionRangesSQL, r.Low, r.High)
}

// liveEffectLog reads the events for a reconciliation from PostgreSQL. It implements effectLog.
type liveEffectLog struct {
	db     *history.Database
	bounds Bounds
	history.Range
	cutoff           domain.Position
	partitionRanges  []partitionRange
	causesGeneration int
	causesIndexedTo  domain.Position                         // log position up to which leat.message_causes is complete
	unindexedEffects map[domain.MessageID][]domain.MessageID // message ID to the messages it caused that are not yet in leat.message_causes
	channels         map[domain.ChannelID]*channelIncarnation
}

// newLiveEffectLog reads the events that the log has of a range, even if some are missing.
func newLiveEffectLog(ctx context.Context, db *history.Database, bounds Bounds, r history.Range, judged domain.Position) (l *liveEffectLog, err error) {
	l = &liveEffectLog{db: db, bounds: bounds, Range: r, cutoff: judged, channels: map[domain.ChannelID]*channelIncarnation{}}
	if l.partitionRanges, err = partitionRanges(ctx, db, r); err != nil {
		return nil, err
	}
	if err := db.Pool.QueryRow(ctx, history.CausesCheckpointSQL).Scan(&l.causesGeneration, &l.causesIndexedTo); err != nil {
		return nil, err
	}
	return l, l.readUnindexedEffects(ctx, history.Range{Low: max(l.causesIndexedTo+1, r.Low), High: r.High})
}

const unindexedCausesSQL = `-- queries.unindexedCauses
select e.position, leat_core.cause_ids(e.data -> 'causedBy')
from leat.events e
where e.position between $1 and $2 and e.kind = 'message.published' and e.data ? 'causedBy'`

func (l *liveEffectLog) readUnindexedEffects(ctx context.Context, r history.Range) error {
	// Fail rather than scan too many events that the "causes" projection has not indexed. On a replica, or after a
	// rebuild, it may lag further behind than when the first page was read.
	if end, err := endOfFirstNEvents(ctx, l.db, r, 2*l.bounds.UnindexedEvents); err != nil || end < r.High {
		if err == nil {
			err = causesIndexChangedError()
		}
		return err
	}
	l.unindexedEffects = map[domain.MessageID][]domain.MessageID{}
	var (
		effect int64
		causes stmt.ReusableIDArray
	)
	for _, p := range l.partitionRanges {
		if p.High < r.Low || r.Empty() {
			continue
		}
		err := l.forEachRow(ctx, []any{&effect, &causes}, func() {
			for _, id := range causes {
				l.unindexedEffects[id] = append(l.unindexedEffects[id], domain.MessageID(effect))
			}
		}, unindexedCausesSQL, max(p.Low, r.Low), p.High)
		if err != nil {
			return err
		}
	}
	return nil
}

func causesIndexChangedError() error {
	e := domain.NewError(domain.Busy, "The projection causes has been rebuilt, or is too far behind; try again soon.")
	e.RetryAfter = time.Second
	return e
}

func (l *liveEffectLog) checkUnchanged(ctx context.Context) error {
	var generation int
	if err := l.db.Pool.QueryRow(ctx, history.CausesCheckpointSQL).Scan(&generation, nil); err != nil {
		return err
	}
	if generation != l.causesGeneration && l.causesGeneration != 0 {
		return causesIndexChangedError()
	}
	return l.db.CheckRetained(ctx, l.Low)
}

// forEachRow runs a query, scans each row into targets, and calls visit after each. It forces a custom plan, so that
// PostgreSQL opens only the log partitions that the parameters select.
func (l *liveEffectLog) forEachRow(ctx context.Context, targets []any, visit func(), sql string, args ...any) error {
	_, err := stmt.WithCustomPlan(ctx, l.db.Pool, func(row pgx.CollectableRow) (none struct{}, err error) {
		if err = row.Scan(targets...); err == nil {
			visit()
		}
		return none, err
	}, sql, args...)
	return err
}

// arrivalColumns selects the columns of publish and copy events. It returns the data column only where needed, because
// converting it to text costs more than all other columns.
const arrivalColumns = `
select e.position,
       e.at,
       e.channel_id,
       e.stream_offset,
       e.message_ids,
       e.origin_ids,
       case when $4 then e.routing_key end,
       case when $4 then e.headers end,
       case when e.data ?| '{corrects,parents,recall,dedupId}' or $4 and e.origin_ids is not null then e.data end
from leat.events e`

const arrivalsSQL = `-- queries.arrivals` + arrivalColumns + `
where e.position between $1 and $2
  and e.channel_id + 0 = any ($3::integer[]) -- + 0 avoids the indexes on channel_id, none of which covers published messages
  and e.kind in ('message.published', 'message.copied')
order by e.position`

// arrivalsAtSQL reads publish and copy events at given positions. The subquery keeps the planner from estimating each
// position. The condition with "or" is for partition pruning, as in leat_core.is_active.
const arrivalsAtSQL = `-- queries.arrivalsAt` + arrivalColumns + `
where e.position = any ((select $3::bigint[])::bigint[])
  and (e.position between $1 and $2 or e.position < 0)
  and e.kind in ('message.published', 'message.copied')
order by e.position`

const nextEventPositionSQL = `-- queries.nextEvent
select coalesce((select e.position from leat_core.next_event($1::bigint) e), $2)`

func (l *liveEffectLog) arrivals(ctx context.Context, channels []string, r history.Range, content bool, visit func(*record.Event)) (domain.Position, error) {
	if r.High-r.Low >= reconcileWindowSize { // jump to the next event: starting a new log partition skips millions of positions
		if err := l.db.Pool.QueryRow(ctx, nextEventPositionSQL, r.Low, r.High).Scan(&r.Low); err != nil {
			return 0, err
		}
	}
	r.High = min(r.High, r.Low+reconcileWindowSize-1)
	if r.Empty() {
		return r.High, nil
	}
	var all []int32
	names := map[domain.ChannelID]string{}
	for _, name := range channels {
		ids, err := stmt.Collect(ctx, l.db.Pool, pgx.RowTo[int32], history.ChannelIDsSQL, name)
		if err != nil {
			return 0, err
		}
		for _, id := range ids {
			all = append(all, id)
			names[domain.ChannelID(id)] = name
		}
	}
	return r.High, l.eachArrival(ctx, func(e *record.Event) {
		e.Channel = names[e.ChannelID]
		visit(e)
	}, arrivalsSQL, r.Low, r.High, all, content)
}

func (l *liveEffectLog) arrivalsAt(ctx context.Context, positions []domain.Position, content bool, visit func(*record.Event)) (err error) {
	parts := l.partitionRanges
	if positions[0] < l.Low { // origins of copies may precede the range
		if parts, err = partitionRanges(ctx, l.db, history.Range{Low: positions[0], High: positions[len(positions)-1]}); err != nil {
			return err
		}
	}
	for _, p := range parts {
		first, _ := slices.BinarySearch(positions, p.Low)
		end, _ := slices.BinarySearch(positions, p.High+1)
		if first < end {
			err := l.eachArrival(ctx, visit, arrivalsAtSQL, positions[first], positions[end-1], stmt.Int64s(positions[first:end]), content)
			if err != nil {
				return err
			}
		}
	}
	return nil
}

func (l *liveEffectLog) eachArrival(ctx context.Context, visit func(*record.Event), sql string, args ...any) error {
	var (
		e                  record.Event
		at                 pgtype.Timestamptz
		offset             pgtype.Int8
		ids, origins       stmt.ReusableIDArray
		key, headers, data stmt.BorrowedBytes
	)
	targets := []any{(*int64)(&e.Position), &at, (*int32)(&e.ChannelID), &offset, &ids, &origins, &key, &headers, &data}
	return l.forEachRow(ctx, targets, func() {
		e.At = at.Time
		e.Kind = eventstore.MessagePublished
		e.MessageIDs = ids
		e.OriginIDs = origins
		e.Headers = []byte(headers)
		e.Data = []byte(data)
		e.Offset = nil
		e.RoutingKey = nil
		if offset.Valid {
			e.Offset = (*domain.Offset)(&offset.Int64)
		}
		if key != nil {
			e.RoutingKey = new(string(key))
		}
		if len(origins) > 0 {
			e.Kind = eventstore.MessageCopied
		}
		visit(&e)
	}, sql, args...)
}

const causalPairsSQL = `-- queries.causalPairs
select array_agg(m.cause), array_agg(m.effect)
from (
    select m.cause, m.effect
    from leat.message_causes m
    where m.generation = $1 and m.cause = any ($5::bigint[]) and m.effect + 0 between $2 and $3
    limit $4
) m`

const causalPairsInRangeSQL = `-- queries.causalPairsInRange
select array_agg(m.cause), array_agg(m.effect)
from (
    select m.cause, m.effect
    from leat.message_causes m
    where m.generation = $1 and m.cause between $5 and $6 and m.effect + 0 between $2 and $3
    order by m.cause
    limit $4
) m`

// lookupCostInEntries is the number of index entries whose scan costs as much as one index lookup.
const lookupCostInEntries = 8

// indexedCausalPairs finds the messages caused by the given ones in leat.message_causes, and returns them as cause-effect
// pairs. If the IDs are close together, it first tries a range scan, which beats individual lookups unless most rows in
// the range belong to other messages.
func (l *liveEffectLog) indexedCausalPairs(ctx context.Context, ids []domain.MessageID, limit int) (claims []causalPair, err error) {
	var causes, effects stmt.ReusableIDArray
	read := func(sql string, args ...any) error {
		_, err := stmt.WithGenericPlan(ctx, l.db.Pool, func(row pgx.CollectableRow) (none struct{}, err error) {
			return none, row.Scan(&causes, &effects)
		}, sql, append([]any{l.causesGeneration, l.Low, min(l.causesIndexedTo, l.High)}, args...)...)
		return err
	}
	first := ids[0]
	last := ids[len(ids)-1]
	most := min(lookupCostInEntries*len(ids), 2*l.bounds.WalkSize)
	dense := int(last-first) < 4*most
	if dense {
		err = read(causalPairsInRangeSQL, most, first, last)
	}
	if err == nil && (!dense || len(causes) == most) {
		err = read(causalPairsSQL, limit, stmt.Int64s(ids))
	}
	claims = make([]causalPair, 0, min(len(causes), limit))
	for i := 0; err == nil && i < len(causes) && len(claims) < limit; i++ {
		if _, wanted := slices.BinarySearch(ids, causes[i]); wanted {
			claims = append(claims, causalPair{causes[i], effects[i]})
		}
	}
	return claims, err
}

func (l *liveEffectLog) causalPairs(ctx context.Context, ids []domain.MessageID, limit int) ([]causalPair, error) {
	claims, err := l.indexedCausalPairs(ctx, ids, limit)
	for _, id := range ids {
		recent := l.unindexedEffects[id]
		for _, effect := range recent[:min(len(recent), limit-len(claims))] {
			claims = append(claims, causalPair{id, effect})
		}
	}
	return claims, err
}

// channelIncarnationSQL reads a channel's name and kind, and whether it was already deleted at position $2. It finds the
// channel.deleted event through the index events_rare.
const channelIncarnationSQL = `-- queries.channelIncarnation
select c.name,
       c.kind = 'exchange',
       case when c.deleted_at is null then false else not exists (select from leat_core.rare_log('{channel.deleted}', $2, null, array[c.id])) end
from leat.channels c
where c.id = $1`

func (l *liveEffectLog) channelOf(ctx context.Context, m *arrival) (*channelIncarnation, error) {
	c := l.channels[m.channelID]
	if c != nil {
		return c, nil
	}
	c = &channelIncarnation{id: m.channelID}
	l.channels[c.id] = c
	err := l.db.Pool.QueryRow(ctx, channelIncarnationSQL, c.id, l.cutoff).Scan(&c.name, &c.isExchange, &c.deleted)
	return c, err
}
