package eventstore

import (
	"context"
	"errors"
	"slices"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/domain"
	"leat/eventstore/evidence"
	"leat/eventstore/internal/tree"
	"leat/eventstore/wire"
)

// ArchivedLog is what a proof reads from an archive. Only package archive implements it. A result is zero if the archive
// lacks it.
type ArchivedLog interface {
	End() domain.Position
	Event(p domain.Position) (*wire.Event, error)
	SegmentAt(p domain.Position) (*tree.Segment, error)
	SegmentOfLeaf(index int64) (*tree.Segment, error)
	// LastSigned returns the last segment that has a checkpoint.
	LastSigned() (*tree.Segment, error)
	// Declaration returns the position of the channel.declared event of whichever channel had the given name at the
	// given position.
	Declaration(channel string, at domain.Position) (domain.Position, error)
	// Record returns the position of the log.resealed event that records an erasure's change to a field.
	Record(r *tree.Rewrite) (domain.Position, error)
}

// proveArchived makes a proof without a database.
func (s *Store) proveArchived(ctx context.Context, req *ProofRequest) (proof *evidence.Proof, err error) {
	err = s.Archive.ReadSealed(ctx, func(archived ArchivedLog) error {
		last, err := archived.LastSigned()
		if err != nil {
			return err
		}
		if last == nil {
			return notCheckpointedError(req.MessageID)
		}
		checkpoint := SignedCheckpoint{Text: last.Checkpoint, To: last.To}
		if checkpoint.parsed, err = evidence.ParseCheckpoint(last.Checkpoint); err != nil {
			return unprovableError(err)
		}
		proof, err = (&prover{ctx: ctx, archive: archived, archiveEnd: endOfLog}).prove(req, &checkpoint)
		return err
	})
	if _, uncovered := errors.AsType[notCheckpointedError](err); uncovered {
		return nil, domain.NewError(domain.NotFound, "No signed checkpoint of the archive covers this. Start the broker with --signing-key FILE, and archive again.")
	}
	return proof, err
}

// proveLive makes a proof for the last checkpoint of the log. If retention has dropped some of the events, they come from the archive.
func (s *Store) proveLive(ctx context.Context, req *ProofRequest) (proof *evidence.Proof, err error) {
	inLog := func(p *prover) error {
		return s.withRepeatableRead(ctx, func(tx pgx.Tx) error {
			checkpoint, err := lastCheckpoint(ctx, tx)
			p.tx = tx
			if err == nil {
				proof, err = p.prove(req, &checkpoint)
			}
			return err
		})
	}
	var border domain.Position
	if s.Archive != nil {
		if err := s.pool.QueryRow(ctx, firstPositionSQL).Scan(&border); err != nil {
			return nil, err
		}
	}
	if !slices.ContainsFunc(req.Events, func(p domain.Position) bool { return p < border }) {
		err = inLog(&prover{ctx: ctx})
		return proof, err
	}
	err = s.Archive.ReadSealed(ctx, func(archived ArchivedLog) error {
		if archived.End() < border-1 {
			return inLog(&prover{ctx: ctx})
		}
		return inLog(&prover{ctx: ctx, archive: archived, archiveEnd: border})
	})
	return proof, err
}

// eachEvent visits the events at the given positions in order, skipping those that no Merkle tree segment covers.
func (p *prover) eachEvent(positions []domain.Position, segmentAt func(domain.Position) *tree.Segment, visit func(*provableEvent)) error {
	var live []domain.Position
	for _, position := range positions {
		var e *wire.Event
		if position < p.archiveEnd {
			var err error
			if e, err = p.archive.Event(position); err != nil {
				return err
			}
		}
		if s := segmentAt(position); e != nil && s != nil {
			visit(&provableEvent{rowEvent: rowEvent{Event: *e}, segment: s, archived: true})
		} else if p.tx != nil {
			live = append(live, position)
		}
	}
	return readEvents(p.ctx, p.tx, live, func(position domain.Position, row [][]byte) error {
		if e := (&provableEvent{segment: segmentAt(position)}); e.segment != nil {
			own := copyOfRow(row)
			e.decode(own, e.segment.Channels)
			visit(e)
		}
		return nil
	})
}

// segmentsAt returns the Merkle tree segment that covers each position.
func (p *prover) segmentsAt(positions []domain.Position) (map[domain.Position]*tree.Segment, error) {
	found := map[domain.Position]*tree.Segment{}
	var live []domain.Position
	for _, position := range positions {
		if position < p.archiveEnd {
			s, err := p.archive.SegmentAt(position)
			if err != nil {
				return nil, err
			}
			if s != nil {
				found[position] = s
				if !slices.Contains(p.segments, s) {
					p.segments = append(p.segments, s)
				}
				continue
			}
		}
		live = append(live, position)
	}
	if p.tx == nil || len(live) == 0 {
		return found, nil
	}
	list, err := querySegments(p.ctx, p.tx, segmentsAtPositionsSQL, int64sOf(live))
	p.segments = append(p.segments, list...)
	for _, position := range live {
		found[position] = list.At(position)
	}
	return found, err
}

// findResealedEvents finds the log.resealed events for an archived event's rewritten fields. A proof has to withhold any field
// that the archive rewrote with a salt that the log does not record.
func (p *prover) findResealedEvents(e *provableEvent) error {
	recorded := true
	for i := range e.rewriteClaims {
		if c := &e.rewriteClaims[i]; c.Event == 0 {
			record, err := p.archive.Record(&c.Rewrite)
			if err != nil {
				return err
			}
			c.Event = record
			recorded = recorded && record > 0 && record <= p.treeEnd
		}
	}
	for _, c := range e.rewriteClaims {
		e.withheld[c.Index] = e.withheld[c.Index] || !recorded
	}
	return nil
}

// channelDeclarations returns the positions at which the channels of the proof's events were declared.
func (p *prover) channelDeclarations() (positions []domain.Position, err error) {
	for i := 0; p.archive != nil && i < len(p.events); i++ {
		if e := &p.events[i].Event; e.Channel != "" {
			position, err := p.archive.Declaration(e.Channel, e.Position)
			if err != nil {
				return nil, err
			}
			if position > 0 {
				positions = append(positions, position)
			}
		}
	}
	if p.tx == nil {
		return positions, nil
	}
	rows, _ := p.tx.Query(p.ctx, channelDeclarationsSQL, slices.Compact(slices.Sorted(slices.Values(p.channelIDs))))
	return pgx.AppendRows(positions, rows, pgx.RowTo[domain.Position])
}
