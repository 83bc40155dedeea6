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
	origin, named := "", map[eventstore.ChannelID]bool{}
	for i := range r.readable {
		t, _, err := r.readable[i].openTree(r.dir)
		if err != nil {
			return err
		}
		r.seals = r.seals[:0]
		for position, seal := range t.Seals {
			seal.Position = position
			r.seals = append(r.seals, seal)
		}
		for _, s := range t.Segments {
			for id, name := range s.Channels {
				if len(r.gaps) > 0 && !named[id] {
					named[id], r.sealed = true, append(r.sealed, &channel{name: name, id: id, first: s.To})
				}
			}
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
func (s *survey) identifyAll(dir storage.Store, files []File) error {
	for i := range files {
		_, open, err := files[i].openTree(dir)
		if err != nil {
			return err
		}
		for _, c := range s.channels {
			if c.id == 0 {
				c.id = channelID(open.At(c.first), c.name)
			}
		}
	}
	return nil
}

// channelID returns the ID that a Merkle tree segment has for a channel name, or 0 if it has none or several.
func channelID(segment *tree.Segment, name string) (found eventstore.ChannelID) {
	if segment == nil {
		return 0
	}
	for id, other := range segment.Channels {
		if other == name && found != 0 {
			return 0
		} else if other == name {
			found = id
		}
	}
	return found
}
