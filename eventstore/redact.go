package eventstore

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/domain"
	"leat/eventstore/internal/tree"
)

// Redaction keeps seals and proofs valid while an erasure rewrites the payloads, headers, routing
// keys, content types and data of events. It destroys the salts of the old values, so that no digest
// can confirm a guess of them.
type Redaction struct {
	tx                pgx.Tx
	segments          tree.Segments
	added             map[domain.Position]bool
	sealedCommitments map[domain.Position]tree.Commitments // salted hashes of the events' fields before the erasure
	immutableDigests  map[domain.Position]domain.Digest    // for events sealed by earlier releases: a digest of the fields that must not change
}

const unsaltedPositionsSQL = `-- eventstore.unsaltedPositions
select p from unnest($1::bigint[]) p where leat_core.has_unsalted_digest(p)`

// BeginRedaction must be called before an erasure updates the events at these positions, and Finish afterwards. The
// transaction must hold the advisory lock "erase" exclusively.
func BeginRedaction(ctx context.Context, tx pgx.Tx, positions []domain.Position) (r *Redaction, err error) {
	r = &Redaction{tx: tx, added: map[domain.Position]bool{}, sealedCommitments: map[domain.Position]tree.Commitments{}, immutableDigests: map[domain.Position]domain.Digest{}}
	return r, r.Add(ctx, positions)
}

// Add extends the Redaction to further events. Like BeginRedaction, it is slow, because it loads all changes that
// earlier erasures made in the events' Merkle tree segments.
func (r *Redaction) Add(ctx context.Context, positions []domain.Position) error {
	positions = slices.DeleteFunc(slices.Clone(positions), func(p domain.Position) bool { return r.added[p] })
	if len(positions) == 0 {
		return nil
	}
	var outside []domain.Position
	for _, position := range positions {
		r.added[position] = true
		if r.segments.At(position) == nil {
			outside = append(outside, position)
		}
	}
	more, err := querySegments(ctx, r.tx, segmentsAtPositionsSQL, int64sOf(outside))
	if err != nil {
		return err
	}
	r.segments = append(r.segments, more...)
	slices.SortStableFunc(r.segments, func(a, b *tree.Segment) int { return cmp.Compare(a.To, b.To) })
	r.segments = slices.CompactFunc(r.segments, func(a, b *tree.Segment) bool { return a.To == b.To })
	var sealed, others []domain.Position
	for _, position := range positions {
		if r.segments.At(position) != nil {
			sealed = append(sealed, position)
		} else {
			others = append(others, position)
		}
	}
	rows, err := r.tx.Query(ctx, unsaltedPositionsSQL, int64sOf(others))
	if err != nil {
		return err
	}
	if sealed, err = pgx.AppendRows(sealed, rows, pgx.RowTo[domain.Position]); err != nil {
		return err
	}
	var event rowEvent
	return readEvents(ctx, r.tx, sealed, func(position domain.Position, row [][]byte) error {
		if s := r.segments.At(position); s == nil {
			r.immutableDigests[position] = immutableFieldsDigest(row)
		} else if c, member := s.Current(event.decode(row, nil)); member {
			r.sealedCommitments[position] = c
		}
		return nil
	})
}

func immutableFieldsDigest(row [][]byte) domain.Digest {
	return sha256.Sum256(fmt.Appendf(nil, "%q%q%q", row[routingKeyColumn], row[contentTypeColumn], row[dataColumn]))
}

// Limited reports whether an earlier release has sealed an event. Then only its payload and headers
// can be erased, and the message.erased event must have their digests.
func (r *Redaction) Limited(position domain.Position) bool {
	_, limited := r.immutableDigests[position]
	return limited
}

// Finish records the changes in log.resealed events. A payload may only have been removed.
func (r *Redaction) Finish(ctx context.Context, actor string) error {
	positions := make([]domain.Position, 0, len(r.sealedCommitments)+len(r.immutableDigests))
	for position := range r.sealedCommitments {
		positions = append(positions, position)
	}
	for position := range r.immutableDigests {
		positions = append(positions, position)
	}
	earlier := make([]int, len(r.segments))
	for i, s := range r.segments {
		earlier[i] = len(s.Rewrites)
	}
	var event rowEvent
	err := readEvents(ctx, r.tx, positions, func(position domain.Position, row [][]byte) error {
		if !r.Limited(position) {
			return r.segments.At(position).Redact(r.sealedCommitments[position], event.decode(row, nil))
		}
		if immutableFieldsDigest(row) != r.immutableDigests[position] {
			return fmt.Errorf("an earlier release has sealed event %d, so only its payload and headers can be erased", position)
		}
		return nil
	})
	for i, s := range r.segments {
		if added := s.Rewrites[earlier[i]:]; err == nil && len(added) > 0 {
			s.SaveSalts()
			err = recordRewrites(ctx, r.tx, &s.Stored, added, actor)
		}
	}
	return err
}

// rewritesPerEvent limits the size of a log.resealed event, because proofs include it in full.
const rewritesPerEvent = 128

const recordRewritesSQL = `-- eventstore.recordRewrites
update leat.tree_segments s
set salts = $2,
    resealed = s.resealed || array(select leat_core.append('log.resealed', null, $3, '{}', d::jsonb) from unnest($4::text[]) d)
where s.last_position = $1`

// recordRewrites appends log.resealed events, and stores the salts of the segment.
func recordRewrites(ctx context.Context, tx pgx.Tx, s *tree.Stored, rewrites []tree.Rewrite, actor string) error {
	if len(rewrites) == 0 {
		return nil
	}
	events, err := encodeResealedEvents(rewrites)
	if err == nil {
		_, err = tx.Exec(ctx, recordRewritesSQL, s.To, s.Salts, actor, events)
	}
	return err
}

// encodeResealedEvents returns the data of the log.resealed events that record some rewrites.
func encodeResealedEvents(rewrites []tree.Rewrite) (events []string, err error) {
	for chunk := range slices.Chunk(rewrites, rewritesPerEvent) {
		data, err := json.Marshal(tree.Resealed{Rewrites: chunk})
		if err != nil {
			return nil, err
		}
		events = append(events, string(data))
	}
	return events, nil
}

// NoteRewrites appends log.resealed events for the fields that an erasure has rewritten in archived events that
// retention has already dropped from the log. rewrites comes from package archive.
func (s *Store) NoteRewrites(ctx context.Context, rewrites json.RawMessage) error {
	var list []tree.Rewrite
	if err := json.Unmarshal(rewrites, &list); err != nil {
		return err
	}
	events, err := encodeResealedEvents(list)
	if err != nil {
		return err
	}
	return FromPg(s.withIndexScans(ctx, func(tx pgx.Tx) error {
		for _, data := range events {
			if _, err := tx.Exec(ctx, appendResealedSQL, data); err != nil {
				return err
			}
		}
		return nil
	}))
}
