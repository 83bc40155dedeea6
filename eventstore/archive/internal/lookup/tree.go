package lookup

import (
	"maps"
	"slices"

	"leat/eventstore"
	"leat/eventstore/archive/internal/eventdata"
	"leat/eventstore/archive/internal/index"
	"leat/eventstore/archive/internal/layout"
	"leat/eventstore/domain"
	"leat/eventstore/internal/tree"
	"leat/eventstore/wire"
)

// archivedLogAdapter adapts a Snapshot to eventstore.ArchivedLog.
type archivedLogAdapter struct{ *Snapshot }

// ArchivedLog returns a snapshot in the form that proofs read.
func ArchivedLog(s *Snapshot) eventstore.ArchivedLog { return archivedLogAdapter{s} }

func (s archivedLogAdapter) End() domain.Position { return s.Last }

// segments returns the Merkle tree segments of the nth file. A file of an earlier release has none.
func (s archivedLogAdapter) segments(n int) (tree.Segments, error) {
	if open, found := s.trees[n]; found {
		return open, nil
	}
	stored, found := s.reader.trees.get(Fragment{file: s.files[n]})
	if !found {
		f := *s.files[n].File
		listed := f.Tree
		f.Tree = true // look for a .tree file anyway, because older releases drop this flag from the manifest
		t, _, err := f.OpenTree(s.dir)
		if !listed {
			err = layout.UnlessMissing(err)
		}
		if err != nil {
			return nil, s.skipDamagedFile(s.files[n], err)
		}
		size := 0
		for i := range t.Segments {
			segment := &t.Segments[i]
			size += 512 + len(segment.Members) + len(segment.Hashes) + len(segment.Salts) + 128*len(segment.Rewrites)
		}
		stored = t.Segments
		s.reader.trees.put(Fragment{file: s.files[n]}, stored, size, maxCachedTreeBytes)
	}
	for i := range stored { // open the Merkle segments anew for each call: they are not safe for concurrent use
		open, err := tree.Open(stored[i])
		if err != nil {
			return nil, s.recordFailure(err)
		}
		s.trees[n] = append(s.trees[n], open)
	}
	return s.trees[n], nil
}

func (s archivedLogAdapter) SegmentAt(p domain.Position) (*tree.Segment, error) {
	n := s.fileIndexAt(p)
	if n == len(s.files) {
		return nil, nil
	}
	open, err := s.segments(n)
	if found := open.At(p); found != nil || err != nil || n == 0 || !s.files[n].Kept() {
		return found, err
	}
	open, err = s.segments(n - 1) // after compaction, a Merkle segment of the previous file may extend into this one
	return open.At(p), err
}

func (s archivedLogAdapter) LastSigned() (*tree.Segment, error) {
	for n := range slices.Backward(s.files) {
		open, err := s.segments(n)
		if err != nil || len(open) == 0 {
			return nil, err
		}
		for _, segment := range slices.Backward(open) {
			if segment.Checkpoint != "" {
				return segment, nil
			}
		}
	}
	return nil, nil
}

// SegmentOfLeaf finds the segment of a Merkle leaf by counting events back from the last file, since each event is one
// leaf. That finds the right file at once, except among the files of events that retention kept.
func (s archivedLogAdapter) SegmentOfLeaf(index int64) (*tree.Segment, error) {
	for n := len(s.files) - 1; n >= 0; {
		open, err := s.segments(n)
		if err != nil {
			return nil, err
		}
		if len(open) == 0 {
			n--
			continue
		}
		if i := slices.IndexFunc(open, func(s *tree.Segment) bool { return s.First <= index && index < s.Size }); i >= 0 {
			return open[i], nil
		}
		first := open[0].First
		if index >= first {
			break
		}
		for n--; n > 0 && !s.files[n].Kept() && first-s.files[n].Events > index; n-- {
			first -= s.files[n].Events
		}
	}
	return nil, nil
}

func (s archivedLogAdapter) Declaration(channel string, at domain.Position) (domain.Position, error) {
	c, err := s.Channel(channel, at)
	if err != nil || c.Deleted > 0 && c.Deleted < at {
		return 0, err
	}
	return c.Declared, nil
}

func (s archivedLogAdapter) Record(r *tree.Rewrite) (record domain.Position, err error) {
	err = Each(s.Snapshot, Search{Low: r.Position, High: s.Last, May: func(k *index.Keys) bool { return index.HasAny(k.Named, r.Position) }}, func(e *wire.Event) (bool, error) {
		if slices.ContainsFunc(eventdata.RecordedRewrites(e), func(x tree.Rewrite) bool { return x.Position == r.Position && x.Field == r.Field && x.Now == r.Now }) {
			record = e.Position
		}
		return record == 0, nil
	})
	return record, err
}

// SegmentsAt returns the Merkle tree segments of the file that has a position. An erasure goes through any number of files
// in order, so the snapshot forgets the trees of all others.
func SegmentsAt(s *Snapshot, p domain.Position) (tree.Segments, error) {
	n := s.fileIndexAt(p)
	maps.DeleteFunc(s.trees, func(file int, _ tree.Segments) bool { return file != n })
	return archivedLogAdapter{s}.segments(n)
}
