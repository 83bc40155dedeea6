package eventstore

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/domain"
)

// SealAll appends log.sealed events until the log is sealed as far as it reached when the call began. Each has a digest of
// the events since the previous seal. Events may stay unsealed until they are older than age, unless there are many of them.
// Several brokers may seal one log. With a KeyFile, each seal gets a signed checkpoint. An age of 0 means that everything must
// be sealed, so the call waits for any other session that is sealing.
func (s *Store) SealAll(ctx context.Context, age time.Duration) error {
	for goal := endOfLog; ; { // under load, there are new events after every seal
		seal, end, busy, err := s.trySeal(ctx, age)
		goal = min(goal, end)
		if busy && age == 0 {
			select {
			case <-time.After(sealRetryDelay):
				continue
			case <-ctx.Done():
				return ctx.Err()
			}
		}
		if err == nil {
			err = s.signCheckpoint(ctx)
		}
		if err != nil || seal == nil || seal.To >= goal {
			return err
		}
	}
}

const sealRetryDelay = 20 * time.Millisecond

const trySealLockSQL = `-- eventstore.trySealLock
select pg_catalog.pg_try_advisory_xact_lock(leat_core.lock_class('seal'), 1) and pg_catalog.pg_try_advisory_xact_lock_shared(leat_core.lock_class('drop'), 2),
       (select s.last_value from leat.position_seq s)
from pg_catalog.pg_advisory_xact_lock_shared(leat_core.lock_class('erase'), 1)`

const newestSealSQL = `
    select e.position, e.at, e.data from leat_core.last_seal() e`

// nextUnsealedRangeSQL returns the next range to add to the hash chain, and the age of its first event. The range starts after
// the last seal, or at the log's beginning, and ends at the log's readable end or a partition boundary. The age is null
// if there are only log.sealed and log.archived events, which need no seal of their own. A partition with other events
// is due as soon as it ends, because retention waits for its last seal.
const nextUnsealedRangeSQL = `-- eventstore.nextUnsealedRange
with sealed as materialized (
    select coalesce(max((l.data ->> 'to')::bigint), 0) as to_position, max(l.data ->> 'digest') as digest
    from (
        select coalesce(
            (select n.data from (` + newestSealSQL + `) n),
            (select d.data from leat.log_begin b, leat_core.event(b.event) d where d.data ? 'digest')) as data
        offset 0
    ) l
)
select s.to_position,
       s.digest,
       least($1, p.high - 1),
       clock_timestamp() - leat_core.first_to_seal(s.to_position + 1, $1),
       coalesce(p.high - 1 <= $1 and leat_core.first_to_seal(p.low, p.high - 1) is not null, false)
from sealed s
left join lateral (
    select p.low, p.high
    from (select c.low, c.high from leat.closed_partitions c union all select o.low, o.high from leat_core.open_partitions() o) p
    where p.high > s.to_position + 1
    order by p.high
    limit 1
) p on true`

const appendSealSQL = `-- eventstore.appendSeal
select set_config('synchronous_commit', replace(current_setting('synchronous_commit'), 'off', 'on'), true),
       leat_core.append('log.sealed', null, 'leat', '{}', $1)`

// Seal appends one seal if there are many new events, or if one of them is older than age. Otherwise, or if another
// session is sealing or dropping partitions, it returns nil. Once a seal has committed, it and all events that it covers are
// durable.
func (s *Store) Seal(ctx context.Context, age time.Duration) (seal *domain.Seal, err error) {
	seal, _, _, err = s.trySeal(ctx, age)
	return seal, err
}

// trySeal also returns the end of the log before the seal.
func (s *Store) trySeal(ctx context.Context, age time.Duration) (seal *domain.Seal, end domain.Position, busy bool, err error) {
	var ours bool
	err = s.withIndexScans(ctx, func(tx pgx.Tx) error {
		if err := tx.QueryRow(ctx, trySealLockSQL).Scan(&ours, &end); err != nil || !ours {
			return err
		}
		seal, err = sealTx(ctx, tx, age)
		return err
	})
	if err != nil {
		return nil, 0, false, fmt.Errorf("seal the log: %w", FromPg(err))
	}
	return seal, end, !ours, nil
}

func sealTx(ctx context.Context, tx pgx.Tx, age time.Duration) (*domain.Seal, error) {
	var (
		ended    bool
		to, high domain.Position
		previous *string
		oldest   *time.Duration
	)
	settled, err := settledPosition(ctx, tx)
	if err != nil {
		return nil, err
	}
	if err := tx.QueryRow(ctx, nextUnsealedRangeSQL, settled).Scan(&to, &previous, &high, &oldest, &ended); err != nil {
		return nil, err
	}
	// An event from the future was dated by a clock that was ahead, and may have any age.
	if !ended && (oldest == nil || (*oldest >= 0 && *oldest < age && high-to < maxEventsPerSeal)) {
		return nil, nil
	}
	seal := &domain.Seal{From: to + 1, Algorithm: sealAlgorithm}
	if previous != nil {
		if seal.Previous, err = domain.ParseDigest(*previous); err != nil {
			return nil, err
		}
	}
	if err := hashEventsIntoSeal(ctx, tx, seal, high); err != nil {
		return nil, err
	}
	data, err := json.Marshal(seal)
	if err != nil {
		return nil, err
	}
	var level string
	return seal, tx.QueryRow(ctx, appendSealSQL, string(data)).Scan(&level, &seal.Position)
}

// hashEventsIntoSeal hashes events into the seal's block digests and Merkle tree segment. It reads from the seal's start up to
// high, or until the seal is full.
func hashEventsIntoSeal(ctx context.Context, tx pgx.Tx, s *domain.Seal, high domain.Position) error {
	names, err := channelNames(ctx, tx, s.From-1, high, new(maxEventsPerSeal))
	if err != nil {
		return err
	}
	g := treeAppender{channelNames: names}
	if err := g.begin(ctx, tx, s.From); err != nil {
		return err
	}
	r := sealReader{tx: tx, appender: &g}
	if err := digestBlocks(s, r.rows(ctx), r.add, high); err != nil {
		return err
	}
	err = g.closeSegment(ctx, tx, s.To)
	s.Size = g.segment.Size
	s.Root = g.segment.Root
	s.Digest = sealDigest(s)
	return err
}

// rowSource calls visit with the raw columns of up to limit events in (after, to], in order.
type rowSource func(after, to domain.Position, limit int, visit func(row [][]byte) error) error

func logRows(ctx context.Context, tx pgx.Tx) rowSource {
	return func(after, to domain.Position, limit int, visit func([][]byte) error) error {
		return readRange(ctx, tx, after, to, limit, visit)
	}
}

// errSealFull is how a rowSource ends a seal in the middle of a block.
var errSealFull = errors.New("the seal is full")

// unsaltedHasher returns a function that hashes an event into a block as earlier releases did, without salts.
func unsaltedHasher(erased erasedMessages, format1 bool) func(*blockHasher, [][]byte) {
	if format1 {
		return (*blockHasher).addFormat1
	}
	return func(b *blockHasher, row [][]byte) {
		c, _ := erased.contentDigestsOf(domain.Position(decodeInteger(row[positionColumn])), row) // any fault is left for verification to report
		b.add(row, c)
	}
}

// digestBlocks computes a seal's block digests, reading events from rows and hashing each with add.
func digestBlocks(s *domain.Seal, rows rowSource, add func(*blockHasher, [][]byte), high domain.Position) error {
	var b blockHasher
	for to := s.From - 1; to < high; {
		last := to
		err := rows(to, high, maxEventsPerBlock, func(row [][]byte) (err error) {
			last, err = positionOf(row)
			add(&b, row)
			return err
		})
		full := errors.Is(err, errSealFull)
		if err != nil && !full {
			return err
		}
		if full && b.blockEvents == 0 {
			break
		}
		s.Events += b.blockEvents
		to = last
		if !full && b.blockEvents < maxEventsPerBlock {
			to = high
		}
		s.Blocks = append(s.Blocks, b.finishBlock(to))
		s.To = to
		if full || s.Events >= maxEventsPerSeal || b.totalBytes >= maxBytesPerSeal {
			break
		}
	}
	s.Bytes = b.totalBytes
	s.Digest = sealDigest(s)
	return nil
}

const lastSealSQL = "-- eventstore.lastSeal" + newestSealSQL

// LastSeal returns the last seal of the chain and its time, or nil if the log has no seal.
func (s *Store) LastSeal(ctx context.Context) (*domain.Seal, time.Time, error) {
	var (
		event domain.Position
		at    time.Time
		data  []byte
	)
	err := s.withIndexScans(ctx, func(tx pgx.Tx) error { return tx.QueryRow(ctx, lastSealSQL).Scan(&event, &at, &data) })
	if errors.Is(err, pgx.ErrNoRows) {
		return nil, time.Time{}, nil
	}
	if err != nil {
		return nil, time.Time{}, fmt.Errorf("read the last seal: %w", FromPg(err))
	}
	seal, err := parseSeal(data)
	if err != nil {
		return nil, time.Time{}, fmt.Errorf("read the last seal: %w", err)
	}
	seal.Position = event
	return &seal, at, nil
}
