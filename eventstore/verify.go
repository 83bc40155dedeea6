package eventstore

import (
	"context"
	"fmt"
	"math"
	"slices"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/domain"
	"leat/eventstore/supervise"
)

// chainCheck is a ChainPage while it is being verified.
type chainCheck domain.ChainPage

// Limits on how much of the hash chain one call verifies (a page), which takes a few tenths of a second.
const (
	maxSealsPerPage  = 1000
	maxEventsPerPage = 1_000_000
	maxBytesPerPage  = 128 << 20
)

const sealsSQL = `-- eventstore.seals
select n.position, n.data from leat_core.log_notes('log.sealed', $1, $2) n`

// The lock keeps retention from dropping partitions while they are read.
const blockPartitionDropsSQL = `-- eventstore.blockPartitionDrops
lock table only leat.events in access share mode`

// withRepeatableRead runs the callback in a repeatable read transaction that forces index scans. All its statements share one
// snapshot, and so see the same erasures. It locks the log against retention before taking the snapshot.
func (s *Store) withRepeatableRead(ctx context.Context, do func(tx pgx.Tx) error) error {
	return pgx.BeginTxFunc(ctx, s.pool, pgx.TxOptions{IsoLevel: pgx.RepeatableRead}, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, blockPartitionDropsSQL); err != nil {
			return err
		}
		if _, err := tx.Exec(ctx, forceIndexScansSQL); err != nil {
			return err
		}
		return do(tx)
	})
}

const tryScanLockSQL = `-- eventstore.tryScanLock
select pg_catalog.pg_try_advisory_xact_lock_shared(leat_core.lock_class('drop'), 2)`

// withScanLock is withRepeatableRead for a transaction that may take seconds. It lets a waiting retention go first, and
// holds no lock on the log meanwhile.
func (s *Store) withScanLock(ctx context.Context, do func(tx pgx.Tx) error) error {
	for locked := false; ; {
		err := s.withRepeatableRead(ctx, func(tx pgx.Tx) error {
			if err := tx.QueryRow(ctx, tryScanLockSQL).Scan(&locked); err != nil || !locked {
				return err
			}
			return do(tx)
		})
		if err != nil || locked {
			return err
		} else if !supervise.Sleep(ctx, lockHolderPollInterval) {
			return ctx.Err()
		}
	}
}

// ChainStart returns where the chain begins: before the first event that is still in the log.
func (s *Store) ChainStart(ctx context.Context) (start domain.ChainPoint, err error) {
	dropped, err := readLogDroppedEvent(ctx, s.pool, nil)
	if err != nil {
		return start, fmt.Errorf("find the beginning of the chain: %w", FromPg(err))
	}
	start = dropped.chainStart()
	if len(dropped.Kept) > 0 {
		start.To = 0
		start.Seal = dropped.eventPosition
	}
	return start, nil
}

// VerifyChain verifies a page of the chain. Each seal must continue the seal before, and
// the events must be those that were sealed. The page begins after a place that the caller
// trusts: ChainStart, the End of the last page, or a place that was noted earlier. expect
// is a digest that the chain must have. nil means none. If retention has dropped events after
// that place, the error is EventsGone, and its field First says where the log now begins.
func (s *Store) VerifyChain(ctx context.Context, after domain.ChainPoint, expect *domain.Digest) (domain.ChainPage, error) {
	return s.checkPage(ctx, after, func(tx pgx.Tx, p *chainCheck) error {
		p.Met = expect != nil && after.Digest == *expect
		return p.verifyPage(ctx, tx, expect)
	})
}

// checkPage lets check fill in a page, and adds the log's settled position and gaps.
func (s *Store) checkPage(ctx context.Context, after domain.ChainPoint, check func(pgx.Tx, *chainCheck) error) (domain.ChainPage, error) {
	page := domain.ChainPage{Begin: after, End: after}
	err := s.withScanLock(ctx, func(tx pgx.Tx) (err error) {
		if page.Settled, err = settledPosition(ctx, tx); err != nil {
			return err
		}
		if err := check(tx, (*chainCheck)(&page)); err != nil || page.Seals == 0 {
			return err
		}
		return tx.QueryRow(ctx, gapsWithinSQL, page.Begin.To, page.End.To).Scan(&page.Missing)
	})
	if err != nil {
		return page, fmt.Errorf("verify the chain of the log: %w", FromPg(err))
	}
	return page, nil
}

const sealUnchangedSQL = `-- eventstore.sealUnchanged
select e.data ->> 'digest' = $2 and e.data ->> 'to' = $3::text
from leat_core.event($1) e
where e.kind = 'log.sealed'
union all
select true
from leat.log_begin b
where b.first_position > $1`

// checkStartingSeal checks that the hash chain seal from which verification resumes still exists unchanged, unless retention
// has dropped it.
func (p *chainCheck) checkStartingSeal(ctx context.Context, tx pgx.Tx) error {
	if p.Begin.Seal == 0 {
		return nil
	}
	rows, err := tx.Query(ctx, sealUnchangedSQL, p.Begin.Seal, p.Begin.Digest.String(), p.Begin.To.String())
	if err != nil {
		return err
	}
	same, err := pgx.CollectRows(rows, pgx.RowTo[bool])
	if err == nil && !slices.Contains(same, true) {
		p.addFault(domain.ChainFault{
			Kind: domain.FaultLink, From: p.Begin.To, To: p.Begin.To, Seal: p.Begin.Seal,
			Detail: "there is no such seal: the log has changed, or this is another log",
		})
	}
	return err
}

func (p *chainCheck) verify(ctx context.Context, tx pgx.Tx, expect *domain.Digest) error {
	return p.verifyUpTo(ctx, tx, expect, math.MaxInt64)
}

// verifyUpTo verifies one page of the hash chain, ignoring seals that begin after the given position.
func (p *chainCheck) verifyUpTo(ctx context.Context, tx pgx.Tx, expect *domain.Digest, last domain.Position) error {
	groups, err := p.planSeals(ctx, tx, last)
	if err != nil {
		return err
	}
	for _, seals := range groups {
		if _, err := p.verifyBlocks(ctx, tx, blocksOf(seals)); err != nil {
			return err
		}
		if err := p.verifyRoots(ctx, tx, seals); err != nil {
			return err
		}
		for i := range seals {
			p.Met = p.Met || (expect != nil && seals[i].Digest == *expect)
		}
	}
	return nil
}

// planSeals chooses the seals of the page, and sets its end. It returns them in groups whose events one statement reads.
func (p *chainCheck) planSeals(ctx context.Context, tx pgx.Tx, last domain.Position) (groups [][]domain.Seal, err error) {
	seals, err := p.readNextSeals(ctx, tx)
	if err != nil {
		return nil, err
	}
	seals = slices.DeleteFunc(seals, func(s domain.Seal) bool { return s.From > last })
	spans, err := readPartitionSpans(ctx, tx, p.Begin.To)
	if err != nil {
		return nil, err
	}
	rest := seals[:countFitting(seals, maxEventsPerPage, maxBytesPerPage)]
	p.More = p.More || len(rest) < len(seals)
	p.Seals += len(rest)
	for len(rest) > 0 {
		most := countFitting(rest, maxEventsPerSeal, maxBytesPerSeal)
		n := 1
		for n < most && rest[n].From == rest[n-1].To+1 && spans.indexOf(rest[n].To) == spans.indexOf(rest[0].To) {
			n++
		}
		groups = append(groups, rest[:n])
		p.End = chainPointOf(rest[n-1])
		rest = rest[n:]
	}
	return groups, nil
}

// countFitting returns how many of the first seals stay within both limits together. A seal cannot be divided, so the first
// one always counts.
func countFitting(seals []domain.Seal, events, bytes int64) int {
	for i := range seals {
		events -= seals[i].Events
		bytes -= seals[i].Bytes
		if events < 0 || bytes < 0 {
			return max(i, 1)
		}
	}
	return len(seals)
}

// readNextSeals reads the next batch of hash chain seals, and checks that each continues the previous one. An unreadable or
// inconsistent seal is recorded as a fault and omitted from the result.
func (p *chainCheck) readNextSeals(ctx context.Context, tx pgx.Tx) (seals []domain.Seal, err error) {
	rows, err := tx.Query(ctx, sealsSQL, p.Begin.Seal, maxSealsPerPage)
	if err != nil {
		return nil, err
	}
	var (
		event domain.Position
		data  []byte
		last  = p.End
		read  int
	)
	_, err = pgx.ForEachRow(rows, []any{&event, &data}, func() error {
		read++
		seal, bad := parseSeal(data)
		seal.Position = event
		if bad != nil {
			p.addFault(domain.ChainFault{Kind: domain.FaultSeal, From: event, To: event, Seal: event, Detail: "the seal cannot be read: " + bad.Error()})
		} else if p.checkContinues(&seal, last) {
			last = chainPointOf(seal)
			seals = append(seals, seal)
		}
		return nil
	})
	p.More = read == maxSealsPerPage
	return seals, err
}

// checkContinues checks that a seal continues the hash chain from the previous one, and reports whether it can be used to verify
// its events. It still can after a gap in the chain.
func (p *chainCheck) checkContinues(s *domain.Seal, last domain.ChainPoint) bool {
	fault := domain.ChainFault{Kind: domain.FaultSeal, From: s.From, To: s.To, Seal: s.Position}
	switch {
	case s.To <= p.Begin.To && p.Begin.Seal == 0:
		return false // the seal covers events that have left the log
	case s.From <= last.To:
		fault.Detail = fmt.Sprintf("a second seal of positions up to %d", min(last.To, s.To))
	case s.Algorithm != sealAlgorithm && s.Algorithm != unsaltedAlgorithm:
		fault.Detail = fmt.Sprintf("the algorithm %q is not known", s.Algorithm)
	case s.Position <= s.To || !isConsistentSeal(s):
		fault.Detail = "the blocks of the seal do not add up to its range and events"
	case sealDigest(s) != s.Digest:
		fault.Detail = "the seal's digest does not match its content"
	case s.From > last.To+1:
		p.addFault(domain.ChainFault{
			Kind: domain.FaultLink, From: last.To + 1, To: s.From - 1, Seal: s.Position,
			Detail: "the seal of these positions is missing",
		})
		return true
	case s.Previous != last.Digest:
		p.addFault(domain.ChainFault{
			Kind: domain.FaultLink, From: last.To, To: s.From, Seal: s.Position,
			Detail: fmt.Sprintf("the seal follows on %s, and not on %s", s.Previous, last.Digest),
		})
		return true
	default:
		return true
	}
	p.addFault(fault)
	return false
}

func chainPointOf(s domain.Seal) domain.ChainPoint {
	return domain.ChainPoint{To: s.To, Digest: s.Digest, Seal: s.Position}
}

// isConsistentSeal reports whether a seal's blocks are in order, and together match its position range and event count.
func isConsistentSeal(s *domain.Seal) bool {
	events := int64(0)
	to := s.From - 1
	for _, b := range s.Blocks {
		if b.Events < 0 || b.To < to {
			return false
		}
		events += b.Events
		to = b.To
	}
	return to == s.To && events == s.Events && s.To >= s.From
}

func (p *chainCheck) addFault(f domain.ChainFault) { p.Faults = append(p.Faults, f) }

// verifyBlocks rehashes the events of consecutive hash chain blocks, and compares the results with the sealed digests.
// It returns the recomputed blocks.
func (p *chainCheck) verifyBlocks(ctx context.Context, tx pgx.Tx, pending []sealedBlock) ([]domain.Block, error) {
	return p.verifyAndVisit(ctx, tx, pending, func([][]byte) error { return nil })
}

// verifyAndVisit is verifyBlocks, and also passes each row to use, before it is known to be intact.
func (p *chainCheck) verifyAndVisit(ctx context.Context, tx pgx.Tx, pending []sealedBlock, use func(row [][]byte) error) (found []domain.Block, err error) {
	var b blockHasher
	next := func() {
		found = append(found, b.finishBlock(pending[0].To))
		p.compareBlock(pending[0], found[len(found)-1])
		pending = pending[1:]
	}
	after, to := pending[0].from-1, pending[len(pending)-1].To
	faults := len(p.Faults)
	d, err := loadBlockDigester(ctx, tx, after, to)
	if err != nil {
		return nil, err
	}
	if err := markFormat1(ctx, tx, pending, d.erased); err != nil {
		return nil, err
	}
	visit := func(row [][]byte) error {
		position, err := positionOf(row)
		if err != nil {
			return err
		}
		for position > pending[0].To {
			next()
		}
		if pending[0].format1 {
			b.addFormat1(row)
		} else if fault := d.add(&b, position, row); fault != "" {
			p.addFault(domain.ChainFault{Kind: domain.FaultChanged, From: position, To: position, Seal: pending[0].sealPosition, Sealed: 1, Found: 1, Detail: fault})
		}
		p.Events++
		if domain.Kind(row[kindColumn]) == MessageErased {
			p.noteErasure(position)
		}
		return use(row)
	}
	if err := withScopedLocks(ctx, tx, func() error { return readRange(ctx, tx, after, to, 0, visit) }); err != nil {
		return nil, err
	}
	for len(pending) > 0 {
		next()
	}
	p.Bytes += b.totalBytes
	for _, gone := range d.erased {
		p.Erased++
		p.noteErasure(gone.erasedEventPosition)
	}
	if len(p.Faults) > faults { // skip the Merkle tree check: the block digests have located the change more precisely
		return found, nil
	}
	return found, p.checkSegments(ctx, tx, d, after, to)
}

// sealedBlock is a block of events as recorded in the hash chain, with its start position and the position of its seal.
type sealedBlock struct {
	domain.Block
	from         domain.Position
	sealPosition domain.Position
	format1      bool // the digest was computed with the legacy hashing of format 1
}

func blocksOf(seals []domain.Seal) (blocks []sealedBlock) {
	for _, seal := range seals {
		from := seal.From
		for _, block := range seal.Blocks {
			blocks = append(blocks, sealedBlock{Block: block, from: from, sealPosition: seal.Position})
			from = block.To + 1
		}
	}
	return blocks
}

// compareBlock compares a sealed block with a block of the events in the log.
func (p *chainCheck) compareBlock(sealed sealedBlock, found domain.Block) {
	if sealed.Block == found {
		return
	}
	f := domain.ChainFault{From: sealed.from, To: sealed.To, Seal: sealed.sealPosition, Sealed: sealed.Events, Found: found.Events}
	switch {
	case found.Events < sealed.Events:
		f.Kind = domain.FaultRemoved
		f.Detail = fmt.Sprintf("%d of %d events are gone", sealed.Events-found.Events, sealed.Events)
	case found.Events > sealed.Events:
		f.Kind = domain.FaultAdded
		f.Detail = fmt.Sprintf("there are %d events more than the %d that were sealed", found.Events-sealed.Events, sealed.Events)
	default:
		f.Kind = domain.FaultChanged
		f.Detail = "at least one event has changed"
	}
	p.addFault(f)
}

// Verification reads the whole log, but must not lock all of it at once. So it reads one span (a few partitions) at a
// time, and releases each span's locks before the next. walk.sql does the same for results that are small enough to
// materialize.

const endOfLog = domain.Position(math.MaxInt64)

// partitionSpans divides the log into ranges of a few partitions each, given by their last positions.
type partitionSpans []domain.Position

const partitionSpansSQL = `-- eventstore.partitionSpans
select upper(p.range) - 1 from unnest(leat_core.parts($1)) with ordinality p (range, n) where p.n % 8 = 0 order by 1`

func readPartitionSpans(ctx context.Context, tx pgx.Tx, after domain.Position) (partitionSpans, error) {
	rows, _ := tx.Query(ctx, partitionSpansSQL, after)
	return pgx.CollectRows(rows, pgx.RowTo[domain.Position])
}

// indexOf returns the index of the span that contains a position.
func (s partitionSpans) indexOf(p domain.Position) int {
	i, _ := slices.BinarySearch(s, p)
	return i
}

// withScopedLocks runs read, and then releases the locks that it has taken.
func withScopedLocks(ctx context.Context, tx pgx.Tx, read func() error) error {
	if _, err := tx.Exec(ctx, `savepoint span`); err != nil {
		return err
	}
	if err := read(); err != nil {
		return err
	}
	_, err := tx.Exec(ctx, `rollback to savepoint span; release savepoint span`)
	return err
}
