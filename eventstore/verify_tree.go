package eventstore

import (
	"context"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/internal/tree"
)

// checkSegments compares the stored hashes of the tree with the events that were just digested.
func (p *chainCheck) checkSegments(all tree.Segments) {
	for _, s := range all {
		if err := s.Check(); err != nil {
			p.fault(ChainFault{Kind: FaultSeal, From: s.From, To: s.To, Detail: err.Error()})
		}
	}
}

// The segments of a range, after the one before them.
const rootsSQL = `-- eventstore.roots
select s.first_position, s.last_position, s.first_leaf, s.size, s.root, case when s.last_position >= $1 then s.hashes end
from leat.tree_segments s
where s.last_position >= coalesce((select max(b.last_position) from leat.tree_segments b where b.last_position < $1), 0)
  and s.last_position <= $2
order by s.last_position`

// verifyRoots checks that each of some consecutive seals has its segment, and that the segment
// continues the tree. So the root of the last seal covers all earlier ones.
func (p *chainCheck) verifyRoots(ctx context.Context, tx pgx.Tx, seals []Seal) error {
	rows, err := tx.Query(ctx, rootsSQL, seals[0].From, seals[len(seals)-1].To)
	if err != nil {
		return err
	}
	var (
		linked       = map[Position]tree.Stored{}
		before, this tree.Stored
		root         []byte
	)
	_, err = pgx.ForEachRow(rows, []any{&this.From, &this.To, &this.First, &this.Size, &root, &this.Hashes}, func() error {
		copy(this.Root[:], root)
		if s, err := tree.Open(this); err == nil && s.Continues(before.Size, before.Root) {
			linked[this.To] = this
		}
		before = this
		return nil
	})
	for _, seal := range seals {
		s, found := linked[seal.To]
		if found != (seal.Algorithm == sealAlgorithm) || found && (s.From != seal.From || s.Size != seal.Size || s.Root != seal.Root) {
			p.fault(ChainFault{
				Kind: FaultSeal, From: seal.From, To: seal.To, Seal: seal.Position,
				Detail: "the seal's part of the Merkle tree is missing, or does not continue the tree",
			})
		}
	}
	return err
}
