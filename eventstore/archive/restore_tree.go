package archive

import (
	"context"

	"github.com/jackc/pgx/v5"

	"leat/eventstore"
	"leat/eventstore/archive/internal/storage"
	"leat/eventstore/evidence"
	"leat/eventstore/internal/tree"
)

// originSQL stores the archived log's origin (its name in signed checkpoints). The next checkpoint gets a new origin,
// and refers to this one as its predecessor.
const originSQL = `-- archive.origin
insert into leat.log_origin (origin, restored) values ($1, -1)`

// loadTree stores the Merkle tree segments of all files. The seals (log digests) of this release cannot be verified
// without them.
func (r *Restore) loadTree(ctx context.Context, tx pgx.Tx) error {
	var origin string
	for i := range r.manifest.Files {
		t, _, err := r.manifest.Files[i].openTree(r.dir)
		if err != nil {
			return err
		}
		r.seals = r.seals[:0]
		for position, seal := range t.Seals {
			seal.Position = position
			r.seals = append(r.seals, seal)
		}
		for _, s := range t.Segments {
			if err := eventstore.ImportSegmentTx(ctx, tx, &s); err != nil {
				return err
			}
			if c, err := evidence.ParseCheckpoint(s.Checkpoint); err == nil {
				origin = c.Origin
			}
		}
	}
	if origin == "" {
		return nil
	}
	_, err := tx.Exec(ctx, originSQL, origin)
	return err
}

// dropSegmentsSQL deletes the Merkle tree segments of the sealed ranges that end at or after $1. It spares those before
// $2, which cover events preserved by retention and belong to no sealed range.
const dropSegmentsSQL = `-- archive.dropSegments
delete from leat.tree_segments s where s.last_position >= $1 and s.last_position >= $2`

// dropSegments removes the Merkle tree segments of the sealed ranges that end at or after a position.
func (r *Restore) dropSegments(ctx context.Context, tx pgx.Tx, from eventstore.Position) error {
	_, err := tx.Exec(ctx, dropSegmentsSQL, from, r.result.From)
	return err
}

// identifyAll assigns the channel IDs that are recorded only in the tree files.
func (s *survey) identifyAll(dir storage.Store, m *Manifest) error {
	for i := range m.Files {
		_, open, err := m.Files[i].openTree(dir)
		if err != nil {
			return err
		}
		s.identify(open)
	}
	return nil
}

func (s *survey) identify(open tree.Segments) {
	for _, c := range s.channels {
		segment := open.At(c.first)
		if c.id != 0 || segment == nil {
			continue
		}
		var ids []eventstore.ChannelID
		for id, name := range segment.Channels {
			if name == c.name {
				ids = append(ids, id)
			}
		}
		if len(ids) == 1 {
			c.id = ids[0]
		}
	}
}
