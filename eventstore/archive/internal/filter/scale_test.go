package filter

import (
	"crypto/rand"
	"encoding/binary"
	"fmt"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/eventstore/archive/internal/storage"
)

// synthetic is an archive whose indexes are made up when they are read. Their cells are random, so they have about as many
// false positives as real ones.
type synthetic struct {
	storage.Store
	files        []File
	indexes      map[string]index
	noise        []byte
	reads, bytes atomic.Int64
}

func (s *synthetic) ReadRange(name string, offset, size int64) ([]byte, error) {
	s.reads.Add(1)
	s.bytes.Add(size)
	x := s.indexes[name]
	cells := s.noise[:x.rowBytes:x.rowBytes]
	return x.appendChecksum(cells, int(offset/x.stride()), cells), nil
}

// tenYears returns about 120,000 files with filters from 160 bytes to 10 MB, after the real merges. Each of the nine sizes has
// the most indexes that it can have, because its number of files ends in 999.
func tenYears() *synthetic {
	const sizes, filesOfEach = 9, 13_999
	s := &synthetic{indexes: map[string]index{}, noise: make([]byte, maxRowBytes)}
	rand.Read(s.noise)
	for n := range sizes * filesOfEach {
		c := column{id: newID(), rows: 1 << (n % sizes * 2), width: 65 + n*37%192}
		c.rowBytes = c.width
		rand.Read(c.key[:])
		f := File{Name: fmt.Sprint("events-", n)}
		binary.BigEndian.PutUint64(f.SHA256[:], uint64(n))
		f.Filter = c.entry(f.SHA256)
		s.files = append(s.files, f)
	}
	for due := dueMerges(listOf(s.files)); len(due) > 0; due = dueMerges(listOf(s.files)) {
		for i := range due {
			_, moves := due[i].layOut()
			for _, move := range moves {
				s.files[move.File].Filter = move.New
			}
		}
	}
	for _, x := range indexesOf(listOf(s.files), nil) {
		s.indexes[x.name] = x.index
	}
	return s
}

func (s *synthetic) candidates(tb testing.TB, q Query) (n int) {
	tb.Helper()
	may, err := NewProbe(q).Files(s, len(s.files), listOf(s.files).At)
	require.NoError(tb, err)
	for i := range may {
		if may[i] {
			n++
		}
	}
	return n
}

func TestTenYearsOfFilters_Long(t *testing.T) {
	t.Parallel()
	s := tenYears()
	candidates := s.candidates(t, DedupID("typo"))
	t.Log(len(s.files), "files:", s.reads.Load(), "requests,", s.bytes.Load(), "bytes,", candidates, "false positives")
	require.Less(t, candidates, 20)
	require.LessOrEqual(t, int(s.reads.Load())+candidates, 500)
	for _, x := range s.indexes {
		require.LessOrEqual(t, x.size(), int64(5<<30), "the most that a bucket takes in one request")
	}
}

// Run it with -cpu 1, so that its time is CPU time.
func BenchmarkTenYearsOfFilters(b *testing.B) {
	s := tenYears()
	for n := 0; b.Loop(); n++ {
		s.candidates(b, DedupID(fmt.Sprint("typo-", n)))
	}
	b.ReportMetric(float64(s.reads.Load())/float64(b.N), "requests/op")
	b.ReportMetric(float64(s.bytes.Load())/float64(b.N)/1e6, "MB/op")
}

// BenchmarkMerge merges the filters of ten files with 260,000 orders each.
func BenchmarkMerge(b *testing.B) {
	dir, err := storage.At(b.Context(), b.TempDir())
	require.NoError(b, err)
	terms := make([]Term, 4*260_000)
	for i := range terms {
		terms[i] = Term(mix(uint64(i)))
	}
	files := make([]File, mergeWidth)
	for i := range files {
		files[i].Name = fmt.Sprint("events-", i)
		files[i].Filter, err = New(terms).Save(dir, files[i])
		require.NoError(b, err)
	}
	merge := Plan(listOf(files))[0]
	b.SetBytes(merge.bytes())
	for b.Loop() {
		merged, err := merge.Write(b.Context(), dir)
		require.NoError(b, err)
		require.NoError(b, dir.Remove(merged.Name))
	}
}
