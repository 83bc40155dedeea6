package filter

import (
	"crypto/sha256"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/eventstore/archive/internal/storage"
	"leat/eventstore/domain"
)

// counted is a store that counts its ranged reads.
type counted struct {
	storage.Store
	reads *atomic.Int64
}

func (m counted) ReadRange(name string, offset, size int64) ([]byte, error) {
	m.reads.Add(1)
	return m.Store.ReadRange(name, offset, size)
}

// shelf is an archive that has only filters.
type shelf struct {
	*testing.T
	dir   counted
	files []File
	keys  [][]string
}

func newShelf(t *testing.T, sizes ...int) *shelf {
	t.Helper()
	dir, err := storage.At(t.Context(), t.TempDir())
	require.NoError(t, err)
	s := &shelf{T: t, dir: counted{dir, new(atomic.Int64)}, files: make([]File, len(sizes)), keys: make([][]string, len(sizes))}
	for i, size := range sizes {
		s.write(i, size)
	}
	return s
}

func listOf(files []File) Files { return Files{len(files), func(i int) File { return files[i] }} }

// write gives a file new content.
func (s *shelf) write(i, size int) {
	f := File{Name: fmt.Sprint("events-", i, "-", rand.Uint64())}
	f.SHA256 = sha256.Sum256([]byte(f.Name))
	s.keys[i] = []string{"everywhere"}
	for n := range size {
		s.keys[i] = append(s.keys[i], fmt.Sprint(f.Name, "/", n))
	}
	var err error
	f.Filter, err = New(Keys(s.keys[i]...)[0].Terms).Save(s.dir, f)
	require.NoError(s, err)
	s.files[i] = f
}

func (s *shelf) merge() {
	for plan := Plan(listOf(s.files)); len(plan) > 0; plan = Plan(listOf(s.files)) {
		merged, err := plan[0].Write(s.Context(), s.dir)
		require.NoError(s, err)
		for _, move := range merged.Moves {
			s.files[move.File].Filter = move.New
		}
	}
}

func (s *shelf) indexes() []string {
	names := map[string]bool{}
	for _, f := range s.files {
		names[f.IndexName()] = true
	}
	return slices.Sorted(maps.Keys(names))
}

// find returns the numbers of the files that may match, and the number of requests.
func (s *shelf) find(p *Probe) (found []int, reads int) {
	before := s.dir.reads.Load()
	may, err := p.Files(s.dir, len(s.files), listOf(s.files).At)
	require.NoError(s, err)
	for i := range may {
		if may[i] {
			found = append(found, i)
		}
	}
	return found, int(s.dir.reads.Load() - before)
}

func (s *shelf) requireIntact() {
	digests, err := Digests(s.Context(), s.dir, listOf(s.files))
	require.NoError(s, err)
	for i, keys := range s.keys {
		require.Equal(s, DigestOf(s.files[i], Keys(keys...)[0].Terms), digests[i])
		found, _ := s.find(NewProbe(Keys(keys[len(keys)-1])))
		require.Contains(s, found, i)
	}
}

func TestOneRequestTestsManyFiles(t *testing.T) {
	t.Parallel()
	s := newShelf(t, slices.Concat(slices.Repeat([]int{1, 40}, 6), slices.Repeat([]int{400, 1000}, 10))...)
	s.requireIntact()
	s.merge()
	s.requireIntact()
	require.Len(t, s.indexes(), 3+2)

	probe := NewProbe(slices.Concat(Keys(s.keys[20][7]), Keys("everywhere")))
	found, reads := s.find(probe)
	require.Contains(t, found, 20)
	require.Less(t, len(found), 3)
	require.Equal(t, 5+len(found), reads, "the second clause is read only where the first has a hit")
	again, reads := s.find(probe)
	require.Equal(t, found, again)
	require.Zero(t, reads)

	found, reads = s.find(NewProbe(Keys(slices.Concat(s.keys[13][1:200], s.keys[30][1:200])...)))
	require.Subset(t, found, []int{13, 30})
	require.Less(t, len(found), 8)
	require.Equal(t, 5, reads, "small indexes are read at once")
}

func TestFalsePositivesAreRare(t *testing.T) {
	t.Parallel()
	const keys, tries = 19_000, 500_000 // that many give the narrowest cells, which are the worst
	terms := make([]Term, keys)
	for i := range terms {
		terms[i] = TextTerm(fmt.Sprint("customer-", i))
	}
	f := New(terms)
	stream := f.keystream()
	has := func(t Term) bool { return f.mayHave(t, f.cells[t.row(f.rows)*f.width:], stream) }
	for _, term := range terms {
		require.True(t, has(term))
	}
	wrong := 0
	for i := range tries {
		if has(CauseTerm(domain.MessageID(i))) {
			wrong++
		}
	}
	require.Less(t, wrong, tries/10_000)

	f.key[0], f.key[8] = ^f.key[0], ^f.key[8] // even with the right seed, another key reads noise
	stream = f.keystream()
	require.Less(t, len(slices.DeleteFunc(terms, func(t Term) bool { return !has(t) })), 10)
}

func TestDamageHidesNoFile(t *testing.T) {
	t.Parallel()
	for name, damage := range map[string]func(path string, data []byte) error{
		"missing": func(path string, _ []byte) error { return os.Remove(path) },
		"empty":   func(path string, _ []byte) error { return os.Truncate(path, 0) },
		"zeroed":  func(path string, data []byte) error { return os.WriteFile(path, make([]byte, len(data)), 0o600) },
		"rows swapped": func(path string, data []byte) error {
			return os.WriteFile(path, slices.Concat(data[len(data)/4:], data[:len(data)/4]), 0o600)
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newShelf(t, slices.Repeat([]int{200}, 11)...)
			path := s.dir.Path(s.files[3].IndexName())
			data, err := os.ReadFile(path)
			require.NoError(t, err)
			require.NoError(t, damage(path, data))
			found, _ := s.find(NewProbe(Keys("nowhere")))
			require.Contains(t, found, 3)
			digests, err := Digests(t.Context(), s.dir, listOf(s.files))
			require.NoError(t, err)
			require.Equal(t, 3, slices.Index(digests, domain.Digest{}))

			s.merge()
			require.Empty(t, s.files[3].Filter, "a merge gives damage no new checksum")
			require.Len(t, s.indexes(), 2, "and goes on with the others")
		})
	}
}

func TestEntryFitsOnlyItsFile(t *testing.T) {
	t.Parallel()
	s := newShelf(t, 5)
	good := s.files[0]
	wrong := []File{{good.Name, domain.Digest{1}, good.Filter}, {good.Name, good.SHA256, good.Filter[1:]}}
	for i := range good.Filter {
		text := []byte(good.Filter)
		text[i] ^= 1
		wrong = append(wrong, File{good.Name, good.SHA256, string(text)})
	}
	for _, f := range wrong {
		s.files[0] = f
		found, reads := s.find(NewProbe(Keys("nowhere")))
		require.Equal(t, []int{0}, found)
		require.Zero(t, reads)
	}
}

func TestOutageIsNoDamage(t *testing.T) {
	t.Parallel()
	s := newShelf(t, slices.Repeat([]int{1}, 10)...)
	path := s.dir.Path(s.files[3].IndexName())
	require.NoError(t, os.Remove(path))
	require.NoError(t, os.Mkdir(path, 0o700))
	_, err := NewProbe(Keys("nowhere")).Files(s.dir, len(s.files), listOf(s.files).At)
	require.ErrorContains(t, err, path)
	_, err = Plan(listOf(s.files))[0].Write(t.Context(), s.dir)
	require.ErrorContains(t, err, path)
}

func TestHalfDeadIndexIsBuiltAgain(t *testing.T) {
	t.Parallel()
	s := newShelf(t, slices.Repeat([]int{200}, 10)...)
	s.merge()
	first := s.files[9].IndexName()
	for i := range 5 {
		require.Equal(t, first, s.files[9].IndexName())
		s.write(i, 200)
		s.merge()
	}
	sizes, err := storage.List(s.dir)
	require.NoError(t, err)
	require.InDelta(t, sizes[first]/2, sizes[s.files[9].IndexName()], 20)
	s.requireIntact()
}

func TestAbandonedIndexes(t *testing.T) {
	t.Parallel()
	young, old := (&index{id: newID(), shared: true}).name(File{}), (&index{shared: true}).name(File{})
	for name, want := range map[string]bool{young: false, young + ".1.tmp": false, old: true, old + ".1.tmp": true, old + ".bak": false, "filters-mine.bin": false} {
		require.Equal(t, want, IsAbandoned(name), name)
	}
}
