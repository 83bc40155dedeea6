package filter

import (
	"bufio"
	"cmp"
	"context"
	"os"
	"slices"

	"leat/eventstore/archive/internal/storage"
)

// Indexes are merged in tiers of 1, 10 and 100 files. So a filter is copied three times, and each size of filter has at most 27
// indexes that are not full.
const (
	mergeWidth    = 10
	fullIndex     = 1000    // files
	maxIndexBytes = 4 << 30 // a bucket takes that in one request, and a merge needs as much temporary space
)

// maxRoundBytes limits the merges of one plan, unless it has only one.
const maxRoundBytes = 256 << 20

// Merge makes one index of the filters that are still used in some others.
type Merge struct {
	inputs []*listedIndex
	files  map[int]File
}

// liveBytes returns the size of the filters that are still used.
func (x *listedIndex) liveBytes() (size int64) {
	for i := range x.members {
		size += int64(x.rows) * int64(x.members[i].width)
	}
	return size
}

func (m *Merge) bytes() (size int64) {
	for _, x := range m.inputs {
		size += x.liveBytes()
	}
	return size
}

// Plan returns the next merges, the smallest first. Once the manifest lists their results, further ones may be due.
func Plan(files Files) []Merge {
	merges := dueMerges(files)
	slices.SortStableFunc(merges, func(a, b Merge) int { return cmp.Compare(a.bytes(), b.bytes()) })
	var size int64
	for i := range merges {
		if size += merges[i].bytes(); i > 0 && size > maxRoundBytes {
			return slices.Clone(merges[:i])
		}
	}
	return merges
}

func dueMerges(files Files) (merges []Merge) {
	type tier struct{ rows, level int }
	waiting := map[tier][]*listedIndex{}
	for _, x := range indexesOf(files, nil) {
		live := x.liveBytes()
		if 2*live <= int64(x.rows)*int64(x.rowBytes) { // erasures have replaced half of its filters
			merges = append(merges, Merge{inputs: []*listedIndex{x}})
			continue
		} else if len(x.members) >= fullIndex || live > maxIndexBytes/2 {
			continue
		}
		t := tier{rows: x.rows}
		for n := len(x.members); n >= mergeWidth; n /= mergeWidth {
			t.level++
		}
		if waiting[t] = append(waiting[t], x); len(waiting[t]) == mergeWidth {
			m := Merge{inputs: waiting[t]}
			for m.bytes() > maxIndexBytes {
				m.inputs = m.inputs[:len(m.inputs)-1]
			}
			waiting[t] = slices.Clone(waiting[t][len(m.inputs):])
			merges = append(merges, m)
		}
	}
	for i := range merges {
		merges[i].files = map[int]File{}
		for _, x := range merges[i].inputs {
			for _, member := range x.members {
				merges[i].files[member.file] = files.At(member.file)
			}
		}
	}
	return merges
}

// Merged is the result of a merge.
type Merged struct {
	Name  string // of the new index; "" if an input was damaged, whose filters Moves then drops
	Moves []Move
}

// Move is a change to the manifest. It applies only if the file's entry is still the old one.
type Move struct {
	File int // the file's number in its list
	Old  File
	New  string // for File.Filter
}

// Write stores the new index. It only copies encrypted cells, and needs no lock.
func (m *Merge) Write(ctx context.Context, dir storage.Store) (Merged, error) {
	merged, moves := m.layOut()
	name := merged.name(File{})
	var damaged *listedIndex
	err := dir.Write(name, func(file *os.File) (err error) {
		damaged, err = m.copyRows(ctx, dir, &merged, bufio.NewWriterSize(file, 256<<10))
		return err
	})
	if damaged == nil {
		return Merged{name, moves}, err
	}
	moves = nil
	for _, member := range damaged.members {
		moves = append(moves, Move{File: member.file, Old: m.files[member.file]})
	}
	return Merged{Moves: moves}, nil
}

// layOut places the filters in a new index.
func (m *Merge) layOut() (merged index, moves []Move) {
	merged = index{id: newID(), shared: true, rows: m.inputs[0].rows}
	merged.rowBytes = int(m.bytes() / int64(merged.rows))
	offset := 0
	for _, x := range m.inputs {
		for _, member := range x.members {
			c := column{index: merged, key: member.key, offset: offset, width: member.width}
			old := m.files[member.file]
			moves = append(moves, Move{member.file, old, c.entry(old.SHA256)})
			offset += c.width
		}
	}
	return merged, moves
}

// copyRows writes the rows of the new index. If it fails because an input is missing or damaged, it returns that too.
func (m *Merge) copyRows(ctx context.Context, dir storage.Store, merged *index, to *bufio.Writer) (damaged *listedIndex, err error) {
	readers := make([]rowReader, len(m.inputs))
	for i, x := range m.inputs {
		readers[i] = rowReader{listedIndex: x, dir: dir}
		defer readers[i].close()
	}
	var data []byte
	for row := range merged.rows {
		data = data[:0]
		for i := range readers {
			cells, err := readers[i].next()
			if failure := outage(ctx, err); failure != nil {
				return nil, failure
			} else if err != nil {
				return m.inputs[i], err
			}
			for _, member := range m.inputs[i].members {
				data = append(data, cells[member.offset:][:member.width]...)
			}
		}
		data = merged.appendChecksum(data, row, data)
		if _, err := to.Write(data); err != nil {
			return nil, err
		}
	}
	return nil, to.Flush()
}
