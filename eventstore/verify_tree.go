package eventstore

import (
	"context"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/domain"
	"leat/eventstore/internal/tree"
)

// checkSegments compares the Merkle tree with the events of a range that were just hashed. Anyone who alters events can
// recompute their block digests, so only this check ties them to a signed checkpoint.
func (p *chainCheck) checkSegments(ctx context.Context, tx pgx.Tx, d *blockDigester, after, to domain.Position) error {
	if d.uncoveredPosition > 0 {
		p.addFault(domain.ChainFault{Kind: domain.FaultAdded, From: d.uncoveredPosition, To: d.uncoveredPosition, Found: 1, Detail: "the event is not in the Merkle tree"})
	}
	var claims []tree.Claim
	for _, s := range d.segments {
		// Skip a Merkle segment with no events in this block of the hash chain. After retention, a segment's range may
		// overlap neighbouring blocks that hold none of its events.
		if (s.Start() <= after || s.Start() > to) && !s.Begun() {
			continue
		}
		some, err := s.Verify()
		claims = append(claims, some...)
		if err != nil {
			p.addFault(domain.ChainFault{Kind: domain.FaultSeal, From: s.From, To: s.To, Detail: err.Error()})
		}
	}
	return p.checkRewriteClaims(ctx, tx, claims)
}

// segmentRootsSQL returns the Merkle segments of a range, and the segment that precedes them.
const segmentRootsSQL = `-- eventstore.roots
select s.first_position, s.last_position, s.first_leaf, s.size, s.root, case when s.last_position >= $1 then s.hashes end
from leat.tree_segments s
where s.last_position >= coalesce((select max(b.last_position) from leat.tree_segments b where b.last_position < $1), 0)
  and s.last_position <= $2
order by s.last_position`

// eachSegmentRoot visits the segments that end in a range, and says of each whether it continues the tree.
func eachSegmentRoot(ctx context.Context, tx pgx.Tx, from, to domain.Position, visit func(s *tree.Stored, linked bool)) error {
	var (
		before, this tree.Stored
		root         []byte
	)
	rows, _ := tx.Query(ctx, segmentRootsSQL, from, to)
	_, err := pgx.ForEachRow(rows, []any{&this.From, &this.To, &this.First, &this.Size, &root, &this.Hashes}, func() error {
		copy(this.Root[:], root)
		if this.To >= from {
			s, err := tree.Open(this)
			visit(&this, err == nil && s.Follows(&before))
		}
		before = this
		return nil
	})
	return err
}

const brokenTreeReason = "this part of the Merkle tree is missing, or does not continue the tree"

// verifyRoots checks that consecutive hash chain seals match the Merkle tree segments for their ranges, and that each
// segment extends the tree before it. This ensures that the last seal's root covers all earlier ones.
func (p *chainCheck) verifyRoots(ctx context.Context, tx pgx.Tx, seals []domain.Seal) error {
	waiting := map[domain.Position]*domain.Seal{}
	for i := range seals {
		if seals[i].Algorithm == sealAlgorithm {
			waiting[seals[i].To] = &seals[i]
		}
	}
	err := eachSegmentRoot(ctx, tx, seals[0].From, seals[len(seals)-1].To, func(s *tree.Stored, linked bool) {
		switch seal := waiting[s.To]; {
		case seal == nil:
			p.addFault(domain.ChainFault{Kind: domain.FaultSeal, From: s.From, To: s.To, Detail: "this part of the Merkle tree has no seal"})
		case linked && s.From == seal.From && s.Size == seal.Size && s.Root == seal.Root && s.Size-s.First == seal.Events:
			delete(waiting, s.To)
		}
	})
	for _, seal := range seals {
		if waiting[seal.To] != nil {
			p.addFault(domain.ChainFault{Kind: domain.FaultSeal, From: seal.From, To: seal.To, Seal: seal.Position, Detail: brokenTreeReason})
		}
	}
	return err
}

// verifyKeptBlock verifies old events that retention has kept. Their log.sealed events were dropped, but their Merkle
// tree segments must still lead to the root in the next seal.
func (p *chainCheck) verifyKeptBlock(ctx context.Context, tx pgx.Tx, block sealedBlock) error {
	if _, err := p.verifyBlocks(ctx, tx, []sealedBlock{block}); err != nil {
		return err
	}
	return eachSegmentRoot(ctx, tx, block.from, block.To, func(s *tree.Stored, linked bool) {
		if !linked {
			p.addFault(domain.ChainFault{Kind: domain.FaultSeal, From: s.From, To: s.To, Seal: block.sealPosition, Detail: brokenTreeReason})
		}
	})
}

const sealOfSQL = `-- eventstore.sealOf
select s.data, s.position
from leat_core.walk($q$
    select e.data, e.position from leat.events e
    where e.channel_id is null and e.message_ids is not null and e.position >= $1 and e.position < $2
      and e.kind = 'log.sealed' and (e.data ->> 'to')::bigint >= $3
    order by e.channel_id, e.position
    limit 1
$q$, leat_core.parts($1, null, '{log.sealed}'), $1::bigint, 1) s (data jsonb, position bigint)`

// sealOf returns the seal that covers a position. Its Position is 0 if there is none.
func sealOf(ctx context.Context, tx pgx.Tx, position domain.Position) (seal domain.Seal, err error) {
	rows, _ := tx.Query(ctx, sealOfSQL, position)
	_, err = pgx.ForEachRow(rows, []any{&seal, &seal.Position}, func() error { return nil })
	return seal, err
}
