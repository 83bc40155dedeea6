package eventstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/domain"
)

// retentionLockWait is how long retention waits for readers of the log.
const retentionLockWait = 2 * time.Second

// maxCompactionBytes limits the size of the newly expired partitions per transaction, and thus the extra disk space
// needed.
const maxCompactionBytes = 1 << 30

// maxCompactionPartitions limits the partitions per transaction, because replacing one takes dozens of locks.
const maxCompactionPartitions = 16

// Retention drops partitions whose events are all older than Age, oldest first. It keeps the events
// of messages that are still needed. Many Retentions may run on one database.
type Retention struct {
	Store *Store
	// Age is the time for which events are kept at least. 0 keeps them for ever.
	Age time.Duration
	// Sealed keeps partitions until the hash chain covers all their events. It is implied once the log has a log.sealed
	// event.
	Sealed bool
	// SealsExpired seals the log if an expired partition waits for that. Without it, a log that nothing seals periodically
	// would be kept for ever after a single seal, such as that of an export.
	SealsExpired bool
	// Archived keeps partitions until they are in some archive. It is implied while brokers archive continuously. Then only
	// their archive counts, and they must also have verified a partition's files. Retention waits for each NightlyArchive
	// in any case.
	Archived bool
	// StatsAge is the time for which the hourly statistics of dropped events are kept at least. 0 keeps them for ever.
	StatsAge time.Duration
}

// logState extends LogState with the details that retention needs to drop partitions.
type logState struct {
	domain.LogState
	pins                []domain.LogPin
	settledBeforePins   domain.Position
	now                 time.Time
	hasHashChain        bool
	archivedTo          *domain.Position // progress of continuous archiving; nil if it is off
	archiveCheckedTo    domain.Position  // the archiver has just found its files intact up to here
	keptEventsUnchecked bool             // the archiver has yet to check the files of events that compaction has kept
}

const logBeginSQL = `-- eventstore.logBegin
select coalesce((select b.first_position from leat.log_begin b), 1),
       clock_timestamp(),
       leat_core.settled_position(),
       (select least(a.archived_to, a.held_at) from leat.archiver a),
       coalesce((select a.checked_to from leat.archiver a where clock_timestamp() between a.checked_at and a.checked_at + interval '5 minutes'), 0),
       exists (select from leat.archiver a where a.wanted_kept <> '{}')`

// logPartitionsSQL lists the log's partitions up to its readable end, $1. To keep a retention step cheap, it looks for
// archives only after position $2, and for the hash chain digests of only $3 partitions after that.
const logPartitionsSQL = `-- eventstore.logPartitions
with sealed as materialized (
    select (l.data ->> 'to')::bigint as to_position
    from (` + newestSealSQL + `) l
), archived as materialized (
    select range_agg(int8range((e.data ->> 'from')::bigint, (e.data ->> 'to')::bigint, '[]')) as ranges
    from leat_core.log_notes('log.archived', $2) e
    where $4
), listed as materialized (
    select p.*, p as part, count(*) filter (where p.high > $2 + 1) over (order by p.low) as n from leat.partitions p where p.low <= $1 + 1::bigint
)
select p.name,
       p.low,
       p.high,
       coalesce((select k.bytes from leat.closed_partitions k where k.high = p.high and k.partition::oid = p.oid), pg_total_relation_size(p.oid), 0),
       (select c.reltuples::bigint from pg_catalog.pg_class c where c.oid = p.oid),
       t.began,
       t.ended,
       r.last <= $1,
       s.to_position is not null,
       coalesce(r.last <= s.to_position, false),
       case when r.last <= s.to_position and p.n between 1 and $3 then leat_core.digest_at(r.last) end,
       coalesce(a.ranges @> int8range(p.low, p.high), false)
from listed p
cross join lateral leat_core.partition_times(p.part) t
cross join lateral (select p.high - 1 as last) r
cross join archived a
left join sealed s on true
order by p.low`

// A nightly archive that ends before the log begins cannot be continued, so keeping events would not help it.
const logPinsSQL = `-- eventstore.logPins
select p.what,
       coalesce(p.channel, ''),
       p.pin
from leat_core.log_pins($1) p
union all
select 'archive', a.location, least(a.archived_to, 9223372036854775806) + 1
from leat.nightly_archives a
where not exists (select from leat.log_begin b where b.first_position - 1 > a.archived_to)
order by pin`

// State returns the log's partitions, and what keeps this Retention from dropping each of them.
func (r *Retention) State(ctx context.Context) (domain.LogState, error) {
	return r.Store.LogState(ctx, r)
}

// LogState returns the partitions of the log, and what keeps each of them under the
// settings of a retention.
func (s *Store) LogState(ctx context.Context, r *Retention) (domain.LogState, error) {
	state, err := s.logState(ctx, r, nil, true)
	return state.LogState, err
}

// BriefLogState is like LogState, but does not report the partitions that messages and dedup IDs still need, because
// the cost of finding them grows with the backlog.
func (s *Store) BriefLogState(ctx context.Context, r *Retention) (domain.LogState, error) {
	state, err := s.logState(ctx, r, nil, false)
	return state.LogState, err
}

// logStateOptions holds options that make Store.logState load only what the next compaction needs.
type logStateOptions struct {
	oldestPinned     bool // a message still needs the oldest partition, so it cannot be dropped
	maxDigestLookups int  // number of partitions whose chain digest is looked up
}

func (s *Store) logState(ctx context.Context, r *Retention, next *logStateOptions, messages bool) (state logState, err error) {
	err = pgx.BeginFunc(ctx, s.pool, func(tx pgx.Tx) error {
		if err := tx.QueryRow(ctx, logBeginSQL).Scan(&state.Begin, &state.now, &state.settledBeforePins, &state.archivedTo, &state.archiveCheckedTo, &state.keptEventsUnchecked); err != nil {
			return err
		}
		rows, err := tx.Query(ctx, logPinsSQL, messages) // find the events still needed; read settledBeforePins first, so later copies can be rechecked
		if err != nil {
			return err
		}
		if state.pins, err = pgx.CollectRows(rows, pgx.RowToStructByPos[domain.LogPin]); err != nil {
			return err
		}
		if _, err := tx.Exec(ctx, forceIndexScansSQL); err != nil {
			return err
		}
		args := []any{state.settledBeforePins, 0, math.MaxInt32, true}
		if next != nil {
			args = []any{state.settledBeforePins, state.Begin - 1, next.maxDigestLookups, r.Archived}
		}
		if rows, err = tx.Query(ctx, logPartitionsSQL, args...); err != nil {
			return err
		}
		state.Partitions, err = pgx.CollectRows(rows, func(row pgx.CollectableRow) (p domain.LogPartition, err error) {
			err = row.Scan(&p.Name, &p.Low, &p.High, &p.Bytes, &p.Events, &p.FirstAt, &p.LastAt, &p.Settled, &state.hasHashChain, &p.Sealed, &p.Digest, &p.Archived)
			return p, err
		})
		return err
	})
	if err != nil {
		return state, fmt.Errorf("look at the partitions of the log: %w", FromPg(err))
	}
	if next != nil && next.oldestPinned {
		state.pins = append(state.pins, domain.LogPin{What: "messages"})
	}
	for i := range state.Partitions {
		r.recordPinReasons(&state, &state.Partitions[i])
	}
	return state, nil
}

// recordPinReasons records the reasons why a partition cannot be dropped.
func (r *Retention) recordPinReasons(state *logState, p *domain.LogPartition) {
	add := func(pinned bool, what string) {
		if pinned {
			p.Pins = append(p.Pins, domain.LogPin{What: what, Position: p.Low})
		}
	}
	if state.archivedTo != nil {
		p.Archived = p.High-1 <= *state.archivedTo
	}
	if p.High > state.Begin {
		add(!p.Settled, "open")
		add(r.Age <= 0 || (p.LastAt != nil && state.ageOf(p) < r.Age), "young")
		add((r.Sealed || state.hasHashChain) && !p.Sealed, "unsealed")
		add((r.Archived || state.archivedTo != nil) && !p.Archived, "unarchived")
	}
	for _, pin := range state.pins {
		if pin.Position < p.High {
			p.Pins = append(p.Pins, pin)
		}
	}
}

// ageOf returns the age of a partition's last event. If that is dated in the future, by a clock that was ahead, the event is
// at least as old as a later one with a plausible date.
func (s *logState) ageOf(p *domain.LogPartition) time.Duration {
	if !p.LastAt.After(s.now) {
		return s.now.Sub(*p.LastAt)
	}
	for _, later := range s.Partitions {
		for _, at := range []*time.Time{later.FirstAt, later.LastAt} {
			if later.Low >= p.High && at != nil && !at.After(s.now) {
				return s.now.Sub(*at)
			}
		}
	}
	return 0
}

const renewViewCheckpointSQL = `-- eventstore.renewCheckpoint
select leat_core.checkpoint(0)`

// Drop drops the expired events that nothing needs, and returns the position up to which it did so,
// or 0 if it dropped nothing. It rolls the statistics of these events up into hours. Call it every minute.
func (r *Retention) Drop(ctx context.Context) (dropped domain.Position, err error) {
	for r.Age > 0 {
		to, err := r.checkArchiveAndCompact(ctx)
		if err != nil || to == 0 {
			return dropped, cmp.Or(err, r.Store.pruneHistory(ctx, r.StatsAge))
		}
		dropped = to
	}
	return 0, nil
}

const firstPositionSQL = `-- eventstore.firstPosition
select coalesce((select b.first_position from leat.log_begin b), 0)`

const pruneHistorySQL = `-- eventstore.pruneHistory
select leat_core.prune_history(50000, nullif($1::interval, '0'))`

const pruneCausesSQL = `-- eventstore.pruneCauses
select leat_core.prune_causes($1, 50000)`

const pruneLastingIDsSQL = `-- eventstore.pruneLastingIDs
select leat_core.prune_lasting($1, 50000)`

// pruneHistory deletes or rolls up the data derived from dropped events. It runs once each time that the log's beginning moves,
// even if another process dropped the events.
func (s *Store) pruneHistory(ctx context.Context, statsAge time.Duration) error {
	var begin int64
	err := s.pool.QueryRow(ctx, firstPositionSQL).Scan(&begin)
	due := begin != s.prunedTo.Load()
	for more := due; more && err == nil; {
		err = s.pool.QueryRow(ctx, pruneHistorySQL, statsAge).Scan(&more)
	}
	for _, prune := range []string{pruneCausesSQL, pruneLastingIDsSQL} {
		for after := new(int64); due && after != nil && err == nil; {
			err = s.pool.QueryRow(ctx, prune, *after).Scan(&after)
		}
	}
	if err != nil {
		return fmt.Errorf("remove the statistics of dropped events: %w", FromPg(err))
	}
	s.prunedTo.Store(begin)
	return nil
}

// retentionDueSQL checks whether retention has work to do. Only two partitions matter: the oldest complete one, which expires
// next, and the oldest compacted one (reduced to the events still needed), which is freed next.
const retentionDueSQL = `-- eventstore.retentionDue
with firsts as materialized (
    select distinct on (2) p as part, p.high <= coalesce((select b.first_position from leat.log_begin b), 1) as compacted
    from leat.partitions p
    order by 2, p.low
)
select exists (
           select from firsts f, leat_core.partition_times(f.part) t, leat.position_seq s
           where not f.compacted and (f.part).high <= s.last_value + 1
             and (t.ended between clock_timestamp() - $1::interval and clock_timestamp()) is not true),
       coalesce((select leat_core.log_is_held((f.part).high) from firsts f where f.compacted), true)`

// compactOnce runs one compaction, which removes unneeded events from expired partitions. If check is set and only
// unverified archive files prevent that, it has them verified first.
func (r *Retention) compactOnce(ctx context.Context, check bool) (domain.Position, error) {
	var expired bool
	next := &logStateOptions{maxDigestLookups: 2 * maxCompactionPartitions}
	if err := r.Store.pool.QueryRow(ctx, retentionDueSQL, r.Age).Scan(&expired, &next.oldestPinned); err != nil || (!expired && next.oldestPinned) {
		return 0, FromPg(err)
	}
	state, err := r.Store.logState(ctx, r, next, false)
	if p := state.oldestComplete(); err == nil && r.SealsExpired && expired && p != nil && p.Settled && pinnedBy(p, "unsealed") {
		if err = r.Store.SealAll(ctx, 0); err == nil {
			state, err = r.Store.logState(ctx, r, next, false)
		}
	}
	if err == nil {
		err = r.noteHoldingArchives(ctx, &state)
	}
	if err == nil && state.hasHashChain && !slices.ContainsFunc(state.Partitions, func(p domain.LogPartition) bool { return p.Digest != nil }) {
		next.maxDigestLookups = math.MaxInt32 // search all partitions: after a restore, hash chain seals may not align with them
		state, err = r.Store.logState(ctx, r, next, false)
	}
	if err != nil || state.archivedTo != nil && *state.archivedTo < state.Begin-1 { // drop nothing while a new archive is still copying old events that retention kept
		return 0, err
	}
	if state.keptEventsUnchecked {
		return 0, errArchiveUnchecked
	}
	if n := r.countDroppable(&state, "checkpoint"); n > 0 && pinnedBy(&state.Partitions[n-1], "checkpoint") {
		if _, err := r.Store.pool.Exec(ctx, renewViewCheckpointSQL); err != nil {
			return 0, fmt.Errorf("renew the checkpoint of the queue views: %w", FromPg(err))
		}
		if state, err = r.Store.logState(ctx, r, next, false); err != nil {
			return 0, err
		}
	}
	n := r.countDroppable(&state)
	if state.archivedTo != nil {
		all := n
		if check { // a fresh archive check is about to run, so ignore the earlier one
			state.archiveCheckedTo = 0
		}
		if n, err = r.countArchiveChecked(ctx, &state, n); check && err == nil && n < all && !state.advancesLogBegin(n) {
			if _, err := r.Store.ArchiveChecker.Check(ctx); err != nil {
				return 0, err
			}
			return r.compactOnce(ctx, false)
		}
	}
	if n == 0 || err != nil {
		return 0, err
	}
	return r.compactThrough(ctx, &state, &state.Partitions[n-1])
}

// oldestComplete returns the first partition that is not compacted, or nil.
func (s *logState) oldestComplete() *domain.LogPartition {
	if i := slices.IndexFunc(s.Partitions, func(p domain.LogPartition) bool { return p.High > s.Begin }); i >= 0 {
		return &s.Partitions[i]
	}
	return nil
}

// advancesLogBegin reports whether compacting the first n partitions advances the beginning of the log.
func (s *logState) advancesLogBegin(n int) bool { return n > 0 && s.Partitions[n-1].High > s.Begin }

const requestArchiveCheckSQL = `-- eventstore.requestArchiveCheck
update leat.archiver set wanted_to = $1 where wanted_to is distinct from $1`

// countArchiveChecked returns how many of the n otherwise droppable partitions have freshly verified archive files. If
// dropping those would not advance the start of the log, it requests verification of the next files.
func (r *Retention) countArchiveChecked(ctx context.Context, state *logState, n int) (int, error) {
	checked := *state
	if i := slices.IndexFunc(state.Partitions, func(p domain.LogPartition) bool { return p.High > max(state.Begin, state.archiveCheckedTo+1) }); i >= 0 {
		checked.Partitions = state.Partitions[:i]
	}
	ready := r.countDroppable(&checked)
	if !state.advancesLogBegin(n) {
		n = r.countDroppable(state, "unarchived", "checkpoint") // include unarchived partitions, because the archiver verifies them as it archives them
	}
	if state.advancesLogBegin(ready) || !state.advancesLogBegin(n) {
		return ready, nil
	}
	if _, err := r.Store.pool.Exec(ctx, requestArchiveCheckSQL, state.Partitions[n-1].High-1); err != nil {
		return 0, fmt.Errorf("ask for a check of the archive: %w", FromPg(err))
	}
	return ready, nil
}

func pinnedBy(p *domain.LogPartition, what string) bool {
	return slices.ContainsFunc(p.Pins, func(pin domain.LogPin) bool { return pin.What == what })
}

// countDroppable returns how many partitions the next compaction covers, ignoring the pins (reasons to keep a partition)
// named in the last argument. The last partition must end at a seal, so that the hash chain can continue. Recompacting
// only compacted partitions is worthwhile only if the first can be dropped.
func (r *Retention) countDroppable(state *logState, but ...string) (n int) {
	var size, count int64
	for i, p := range state.Partitions {
		if slices.ContainsFunc(p.Pins, func(pin domain.LogPin) bool { return pin.Blocks() && !slices.Contains(but, pin.What) }) {
			break
		}
		if p.High <= state.Begin {
			if len(state.Partitions[0].Pins) == 0 {
				n = i + 1
			}
			continue
		}
		size += p.Bytes
		count++
		if p.Digest != nil || (!r.Sealed && !state.hasHashChain) {
			n = i + 1
			if size >= maxCompactionBytes || count >= maxCompactionPartitions {
				break
			}
		}
	}
	if slices.ContainsFunc(state.pins, func(pin domain.LogPin) bool {
		return pin.Blocks() && pin.Position < state.Begin && !slices.Contains(but, pin.What)
	}) {
		return 0 // something still needs the already compacted events, which blocks all compaction
	}
	return n
}

const takeSnapshotSQL = `-- eventstore.takeSnapshot
select leat_core.take_snapshot($1) is not null`

// snapshotQueues saves the contents of the queues as of a position, before retention drops the events needed to
// reconstruct them.
func (r *Retention) snapshotQueues(ctx context.Context, to domain.Position) error {
	for more := true; more; {
		if err := r.Store.pool.QueryRow(ctx, takeSnapshotSQL, to).Scan(&more); err != nil {
			return fmt.Errorf("take a view snapshot: %w", FromPg(err))
		}
	}
	return nil
}

// noteStatisticsStartSQL records where the statistics begin, before the first drop that they outlast. They lack what earlier
// releases have dropped, and what precedes a restored archive. They also lack the events of a gap, which the database forgets
// when a drop up to position $1 passes it.
const noteStatisticsStartSQL = `-- eventstore.noteStatisticsStart
with gaps as (
    select max(e.at) as ended from leat.log_gaps g, leat_core.next_event(g.high + 1) e where g.low <= $1
)
insert into leat.statistics_bounds as s (complete_from)
select greatest(g.ended, (select date_trunc('minute', e.at) from leat.log_begin b, leat_core.next_event(b.first_position) e))
from gaps g
on conflict (singleton) do update set complete_from = greatest(s.complete_from, (select g.ended from gaps g))`

const snapshotCatalogSQL = `-- eventstore.snapshotCatalog
select leat_core.snapshot_catalog($1)`

const logBaseSQL = `-- eventstore.logBase
select leat_core.log_base($1)`

const scanLockClassSQL = `-- eventstore.scanLockClass
select leat_core.lock_class('drop')`

// awaitLongReaders waits for the readers and vacuums that would block the partition swap, and so waste the compaction. Seals
// and verifications do not count, because the swap pauses them.
func (r *Retention) awaitLongReaders(ctx context.Context, tables []string) error {
	var scans int32
	if err := r.Store.pool.QueryRow(ctx, scanLockClassSQL).Scan(&scans); err != nil {
		return err
	}
	return awaitLockHolders(ctx, r.Store.pool, time.Now().Add(retentionLockWait), tables, &scans)
}

func (r *Retention) compactThrough(ctx context.Context, state *logState, last *domain.LogPartition) (domain.Position, error) {
	c := compaction{state: state, nextDrop: logDroppedData{From: state.Partitions[0].Low, To: max(last.High, state.Begin) - 1}}
	c.nextDrop.Retention = r.Age.String()
	c.nextDrop.Archived = r.Archived || state.archivedTo != nil || slices.ContainsFunc(state.pins, func(pin domain.LogPin) bool { return pin.What == "archive" })
	if last.High > state.Begin && last.Digest != nil {
		digest, err := domain.ParseDigest(*last.Digest)
		if err != nil {
			return 0, err
		}
		c.nextDrop.Digest = &digest
	}
	tables := []string{"leat.events"}
	for _, p := range state.Partitions {
		if p.High > state.Begin && p.High <= last.High {
			tables = append(tables, "leat."+p.Name)
			if p.FirstAt != nil && p.LastAt != nil {
				c.nextDrop.FirstAt = cmp.Or(c.nextDrop.FirstAt, p.FirstAt.UTC())
				c.nextDrop.LastAt = p.LastAt.UTC()
			}
		}
	}
	if err := r.snapshotQueues(ctx, c.nextDrop.To); err != nil {
		return 0, err
	}
	err := r.awaitLongReaders(ctx, tables)
	if err == nil {
		_, err = r.Store.pool.Exec(ctx, noteStatisticsStartSQL, c.nextDrop.To)
	}
	if err == nil {
		_, err = r.Store.pool.Exec(ctx, snapshotCatalogSQL, c.nextDrop.To)
	}
	if err == nil {
		err = r.Store.withIndexScans(ctx, func(tx pgx.Tx) error { return c.run(ctx, tx) })
	}
	switch {
	case errors.Is(err, errArchiveUnchecked):
		return 0, r.requestArchiveChecks(ctx, &c)
	case errors.Is(err, errNoCompaction):
		return 0, nil
	case err != nil:
		return 0, fmt.Errorf("drop partitions of the log: %w", FromPg(err))
	}
	r.Store.logger().Info("old partitions have left the log", "before", c.nextDrop.To+1)
	return c.nextDrop.To, nil
}
