package archive

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"slices"

	"github.com/klauspost/compress/zstd"

	"leat/eventstore"
	"leat/eventstore/archive/internal/storage"
	"leat/eventstore/internal/tree"
)

// TreeSource is a Source whose log has a Merkle tree.
type TreeSource interface {
	// Segments returns the first page of Merkle tree segments for the positions in (after, to] (see
	// eventstore.Store.ExportSegments). A broker that is too old to export them returns none.
	Segments(ctx context.Context, after, to eventstore.Position) ([]json.RawMessage, error)
}

const treeExtension = ".tree"

// treeFile is what a file needs besides its events to be verified and restored. It is stored beside
// the file, as JSON compressed with zstd.
type treeFile struct {
	// The file's Merkle tree segments. The first file also has the hashes of the events that retention had dropped
	// before it.
	Segments []tree.Stored `json:"segments"`
	// The seals that cover this file but whose log.sealed events come after it, keyed by the position of that event.
	Seals map[eventstore.Position]eventstore.Seal `json:"seals,omitempty"`
}

// nonce returns a random value to embed in a file, so that the file's checksum cannot be used to guess erased content.
func nonce() string { return rand.Text() }

// readSegments asks the broker for the Merkle tree segments of a file. first is set for the archive's first file.
func readSegments(ctx context.Context, from Source, f *File, first bool) (all []tree.Stored, err error) {
	source, ok := from.(TreeSource)
	after := f.From - 1
	if first {
		after = 0
	}
	for ok && after < f.To {
		page, err := source.Segments(ctx, after, f.To)
		if err != nil || len(page) == 0 {
			return all, err
		}
		for _, text := range page {
			var s tree.Stored
			if err := json.Unmarshal(text, &s); err != nil {
				return nil, err
			}
			open, err := tree.Open(s)
			if err != nil {
				return nil, err
			}
			// Assign each Merkle segment to the file in which it starts, because a compacted one may extend into the
			// next file.
			if after = s.To; (first || open.Start() >= f.From) && open.Start() <= f.To {
				all = append(all, s)
			}
		}
	}
	return all, nil
}

// addTrees recreates the files that have no Merkle tree although the log has one. Older releases write such files.
func (m *Manifest) addTrees(ctx context.Context, from Source, dir storage.Store) error {
	if !slices.ContainsFunc(m.Files, func(f File) bool { return !f.Tree }) {
		return nil
	}
	dropped, err := lastDropped(ctx, from)
	if err != nil {
		return err
	}
	for i, f := range m.Files {
		if f.Tree || f.From <= dropped {
			continue
		}
		segments, err := readSegments(ctx, from, &f, false)
		if err != nil {
			return err
		} else if len(segments) == 0 {
			continue
		}
		if err := m.copyAgain(ctx, from, dir, i); err != nil {
			return err
		}
	}
	return nil
}

func sameSalts(a, b []tree.Stored) bool {
	return slices.EqualFunc(a, b, func(a, b tree.Stored) bool {
		return slices.Equal(a.Salts, b.Salts) && len(a.Rewrites) == len(b.Rewrites)
	})
}

func (f *File) treeName() string { return f.Name + treeExtension }

func (f *File) saveTree(dir storage.Store, t *treeFile) error {
	if f.Tree = len(t.Segments) > 0; !f.Tree {
		return nil
	}
	return dir.Write(f.treeName(), func(file *os.File) error {
		packed, err := zstd.NewWriter(file, zstd.WithEncoderConcurrency(1))
		if err != nil {
			return err
		}
		return errors.Join(json.NewEncoder(packed).Encode(t), packed.Close())
	})
}

// openTree reads the tree file, and opens its segments. A file of an earlier release has none.
func (f *File) openTree(dir storage.Store) (t treeFile, open tree.Segments, err error) {
	if !f.Tree {
		return t, nil, nil
	}
	defer func() {
		if err != nil {
			err = f.blame(fmt.Errorf("read %s: %w", dir.Path(f.treeName()), err))
		}
	}()
	file, err := dir.Open(f.treeName(), storage.UnknownSize)
	if err != nil {
		return t, nil, err
	}
	defer func() { err = errors.Join(err, file.Close()) }()
	packed, err := zstd.NewReader(file, zstd.WithDecoderConcurrency(1))
	if err != nil {
		return t, nil, err
	}
	defer packed.Close()
	if err := json.NewDecoder(packed).Decode(&t); err != nil {
		return t, nil, err
	}
	for i, stored := range t.Segments {
		s, err := tree.Open(stored)
		if err != nil || i > 0 && s.From <= open[i-1].To {
			return t, nil, tree.ErrDamaged
		}
		open = append(open, s)
	}
	return t, open, nil
}
