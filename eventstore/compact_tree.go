package eventstore

import (
	"context"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/domain"
	"leat/eventstore/internal/tree"
)

// expiredSegment is a Merkle tree segment that still has events before the new beginning of the log.
type expiredSegment struct {
	From, To domain.Position
	Resealed []domain.Position
}

const expiredSegmentsSQL = `-- eventstore.expiredSegments
select s.first_position, s.last_position, s.resealed
from leat.tree_segments s
where s.last_position <= $1 and s.members <> ''
order by s.last_position`

// planTree finds the Merkle tree segments that lose events or erasure records in this compaction.
func (c *compaction) planTree(ctx context.Context) error {
	rows, err := c.tx.Query(ctx, expiredSegmentsSQL, c.nextDrop.To)
	if err != nil {
		return err
	}
	all, err := pgx.CollectRows(rows, pgx.RowToStructByPos[expiredSegment])
	for _, s := range all {
		lost := slices.DeleteFunc(s.Resealed, func(p domain.Position) bool { return !c.replacesPartitionOf(p) })
		if !c.replacesPartitionOf(s.To) && len(lost) == 0 {
			continue
		}
		c.segments = append(c.segments, s)
		if !c.replacesPartitionOf(s.To) || c.keepsAnyInRange(s.From, s.To) {
			c.neededResealPositions = append(c.neededResealPositions, lost...)
		}
	}
	return err
}

const pruneSegmentSQL = `-- eventstore.pruneSegment
update leat.tree_segments s
set members = $2, hashes = $3, salts = $4, channels = case when $2 = ''::bytea then '{}' else s.channels end, resealed = '{}'
where s.last_position = $1`

// pruneSegments keeps the hashes that prove the remaining events, and destroys the salts of the others.
func (c *compaction) pruneSegments(ctx context.Context) error {
	for _, expired := range c.segments {
		list, err := querySegments(ctx, c.tx, segmentsAtPositionsSQL, []int64{int64(expired.To)})
		if err != nil {
			return err
		}
		for _, s := range list {
			if err := c.pruneSegment(ctx, s); err != nil {
				return err
			}
			if _, err := c.tx.Exec(ctx, pruneSegmentSQL, s.To, s.Members, s.Hashes, s.Salts); err != nil {
				return err
			}
			if len(s.Rewrites) > 0 {
				c.erasureRecords = append(c.erasureRecords, tree.Stored{To: s.To, Salts: s.Salts, Rewrites: s.Rewrites})
			}
		}
	}
	return nil
}

func (c *compaction) pruneSegment(ctx context.Context, s *tree.Segment) error {
	if !c.replacesPartitionOf(s.To) {
		return nil
	}
	var (
		kept   []domain.Position
		leaves []int64
	)
	for _, part := range c.replacements {
		i, _ := slices.BinarySearch(part.Positions, int64(s.From))
		for ; i < len(part.Positions) && part.Positions[i] <= int64(s.To); i++ {
			if index, member := s.Index(domain.Position(part.Positions[i])); member {
				kept = append(kept, domain.Position(part.Positions[i]))
				leaves = append(leaves, index)
			}
		}
	}
	if err := hashLeafGroups(ctx, c.tx, s, leaves); err != nil {
		return err
	}
	if err := s.Prune(kept); err != nil {
		return fmt.Errorf("positions %d to %d have needed events, but differ from their Merkle tree: %w", s.From, s.To, err)
	}
	return nil
}

// reappendErasures appends the records of erasures again, because their events may be among the dropped ones.
func (c *compaction) reappendErasures(ctx context.Context, tx pgx.Tx) error {
	for i := range c.erasureRecords {
		if err := recordRewrites(ctx, tx, &c.erasureRecords[i], c.erasureRecords[i].Rewrites, "leat"); err != nil {
			return err
		}
	}
	return nil
}

// addKeptToTree adds the newly kept events to the Merkle tree if the log has no hash chain, so that their digests are salted
// too.
func (c *compaction) addKeptToTree(ctx context.Context) error {
	for _, part := range c.replacements {
		if c.state.hasHashChain || part.High <= c.state.Begin || len(part.Positions) == 0 {
			continue
		}
		names, err := channelNames(ctx, c.tx, part.Low-1, part.High-1, nil)
		if err != nil {
			return err
		}
		for chunk := range slices.Chunk(part.Positions, tree.MaxLeaves) {
			positions := make([]domain.Position, len(chunk))
			for i, p := range chunk {
				positions[i] = domain.Position(p)
			}
			g := treeAppender{channelNames: names}
			unused := blockHasher{}
			err := g.begin(ctx, c.tx, positions[0])
			if err == nil {
				err = readEvents(ctx, c.tx, positions, func(_ domain.Position, row [][]byte) error { g.add(&unused, row); return nil })
			}
			if err == nil {
				err = g.closeSegment(ctx, c.tx, positions[len(positions)-1])
			}
			if err != nil {
				return err
			}
		}
	}
	return nil
}
