package eventstore

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"slices"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/domain"
)

// ImportedLog describes events that package archive has loaded into an empty log.
type ImportedLog struct {
	Begin, End domain.ChainPoint // the ends of the hash chain, from the archive's manifest
	Format1End domain.Position   // hash chain seals up to this position use the hashing of format 1; 0: none
	SealEnds   []domain.Position // end positions, if known, of seals before End whose log.sealed event was not archived
	Seals      []domain.Seal     // the hash chain seals for SealEnds and End, if the archive has them
	// Guessed lists the channels whose ids the archive does not state, by position.
	Guessed []GuessedChannel
	// Progress gets the position up to which the log is verified.
	Progress func(domain.Position)
}

const markFormat1SQL = `-- eventstore.markFormat1
insert into leat.format1_log (last_position) select $1::bigint where $1::bigint > 0`

// VerifyTx completes the hash chain of the imported events, verifies it and returns its faults. Old archives lack
// channel IDs, so the import guesses them. VerifyTx corrects those guesses where the sealed digests reveal the right
// IDs.
func (l *ImportedLog) VerifyTx(ctx context.Context, tx pgx.Tx) ([]domain.ChainFault, error) {
	if _, err := tx.Exec(ctx, forceIndexScansSQL); err != nil {
		return nil, err
	}
	if _, err := tx.Exec(ctx, markFormat1SQL, l.Format1End); err != nil {
		return nil, err
	}
	for _, seal := range l.Seals {
		if err := insertSeal(ctx, tx, seal); err != nil {
			return nil, err
		}
	}
	var last domain.Seal
	if err := tx.QueryRow(ctx, lastSealSQL).Scan(nil, nil, &last); err != nil && !errors.Is(err, pgx.ErrNoRows) {
		return nil, err
	}
	if last.To <= l.Begin.To {
		last.To = l.Begin.To
		last.Digest = l.Begin.Digest
	}
	tail := domain.Seal{From: last.To + 1, To: l.End.To, Previous: last.Digest, Digest: l.End.Digest, Position: l.End.Seal}
	if err := l.correctChannelIDs(ctx, tx, tail); err != nil {
		return nil, err
	}
	if err := l.sealTail(ctx, tx, tail); err != nil {
		return nil, err
	}
	page := domain.ChainPage{End: l.Begin, More: true}
	for page.More {
		page = domain.ChainPage{Begin: page.End, End: page.End, Faults: page.Faults}
		if err := (*chainCheck)(&page).verify(ctx, tx, nil); err != nil {
			return nil, err
		}
		page.More = page.More && page.End != page.Begin
		l.Progress(page.End.To)
	}
	if page.End != l.End {
		(*chainCheck)(&page).addFault(domain.ChainFault{Kind: domain.FaultChanged, From: tail.From, To: tail.To, Detail: "the events do not have the digest that the manifest states"})
	}
	slices.SortFunc(page.Faults, func(a, b domain.ChainFault) int { return cmp.Compare(a.From, b.From) })
	return page.Faults, nil
}

const insertSealSQL = `-- eventstore.insertSeal
insert into leat.events (position, kind, actor, message_ids, data) values ($1, 'log.sealed', 'leat', '{}', $2)`

// sealTail recomputes the last seals of the hash chain. An archive lacks them, because a log.sealed event comes after
// the events that it covers. The last seal gets its original position, so that the archive can be continued.
func (l *ImportedLog) sealTail(ctx context.Context, tx pgx.Tx, tail domain.Seal) error {
	erased, err := readErasures(ctx, tx, tail.From-1, tail.To)
	if err != nil {
		return err
	}
	format1 := tail.Position <= l.Format1End
	seals, err := resealRange(tail, l.SealEnds, logRows(ctx, tx), erased, format1)
	if err != nil {
		return err
	}
	if len(seals) == 1 && seals[0].Digest != tail.Digest {
		s := sealSearch{seal: tail, format1: format1, hashBytesLeft: maxSealSearchBytes}
		if err := s.load(ctx, tx); err != nil {
			return err
		}
		if s.trySplitPositions(1, tail.To) || s.trySplitPositions(2, tail.To) {
			if seals, err = resealRange(tail, s.splitPositions, s.eachRenumberedRow, erased, format1); err != nil {
				return err
			}
		}
	}
	for i, seal := range seals {
		seal.Position = tail.Position - domain.Position(len(seals)-1-i)
		if err := insertSeal(ctx, tx, seal); err != nil {
			return err
		}
	}
	return nil
}

func insertSeal(ctx context.Context, tx pgx.Tx, seal domain.Seal) error {
	data, err := json.Marshal(seal)
	if err == nil {
		_, err = tx.Exec(ctx, insertSealSQL, seal.Position, string(data))
	}
	return err
}

// resealRange recomputes the hash chain over the given seal's range, possibly as several seals. It ends a seal at each
// position in ends, and whenever one reaches the size limit.
func resealRange(whole domain.Seal, ends []domain.Position, rows rowSource, erased erasedMessages, format1 bool) (seals []domain.Seal, err error) {
	last := domain.Seal{To: whole.From - 1, Digest: whole.Previous}
	for _, end := range append(slices.Clip(ends), whole.To) {
		for last.To < min(end, whole.To) {
			last = domain.Seal{From: last.To + 1, Previous: last.Digest, Algorithm: unsaltedAlgorithm}
			if err := digestBlocks(&last, rows, unsaltedHasher(erased, format1), end); err != nil {
				return nil, err
			}
			seals = append(seals, last)
		}
	}
	return seals, nil
}
