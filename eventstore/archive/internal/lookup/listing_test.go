package lookup

import (
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"math/rand/v2"
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/eventstore/archive/internal/index"
	"leat/eventstore/archive/internal/layout"
	"leat/eventstore/archive/internal/storage"
	"leat/eventstore/archive/internal/synthetic"
	"leat/eventstore/domain"
	"leat/migrations/dbtest"
)

// syntheticEntry returns the entry of the nth file. There is no such file.
func syntheticEntry(n, transactions int, random *rand.Rand) layout.File {
	f := synthetic.Entry(domain.Position(n)*synthetic.Positions, sha256.Sum256(fmt.Append(nil, n)), transactions, random)
	f.Filter = strings.Repeat("A", 59) // as long as a real one
	return f
}

// syntheticArchive returns an archive that has only a manifest.
func syntheticArchive(t testing.TB, entries, transactions int) storage.Store {
	t.Helper()
	dir, err := storage.At(t.Context(), t.TempDir())
	require.NoError(t, err)
	random := rand.New(rand.NewPCG(1, 2))
	m := &synthetic.Manifest{Dir: dir}
	for n := range entries {
		require.NoError(t, m.Add(syntheticEntry(n, transactions, random)))
	}
	require.NoError(t, m.Save(map[string]any{}))
	require.NoError(t, os.Chtimes(dir.Path(layout.ManifestName), time.Time{}, time.Now().Add(-time.Hour))) // as between two runs
	return dir
}

func TestAnUnchangedManifestIsNotReadAgain(t *testing.T) {
	t.Parallel()
	dir := syntheticArchive(t, 1, 0)
	r := NewReader(dir, false)
	seen := func(erased int, modified time.Time) domain.Position {
		t.Helper()
		path := dir.Path(layout.ManifestName)
		require.NoError(t, os.WriteFile(path, fmt.Appendf(nil, `{"erased": %d}`, erased), 0o600))
		require.NoError(t, os.Chtimes(path, modified, modified))
		l, err := r.Listing(t.Context())
		require.NoError(t, err)
		applied, _ := l.Erasures()
		return applied
	}
	old, recent := time.Now().Add(-time.Hour), time.Now().Add(time.Hour)
	require.EqualValues(t, 1, seen(1, old))
	require.EqualValues(t, 1, seen(2, old), "the same time and size")
	require.EqualValues(t, 30, seen(30, old), "another size")
	require.EqualValues(t, 40, seen(40, old.Add(-time.Minute)), "a backup was put back")
	require.EqualValues(t, 50, seen(50, recent))
	require.EqualValues(t, 60, seen(60, recent), "two saves within one tick of the clock")
}

// The list that a Reader keeps up to date, and its groups, yield what a look at every entry does.
func TestFilesForASearch(t *testing.T) {
	t.Parallel()
	random := dbtest.Random(t)
	dir := syntheticArchive(t, 2*groupFiles-3, 0)
	r := NewReader(dir, false)
	m, err := layout.ReadManifest(dir)
	require.NoError(t, err)
	m.Folds = true
	for round := range 8 {
		require.NoError(t, r.Read(t.Context(), func(s *Snapshot) error {
			for range 20 {
				requireFilesFor(t, s, &m, random)
			}
			return nil
		}))
		m.Files = append(m.Files, syntheticEntry(len(m.Files), 1000, random))
		f := &m.Files[random.IntN(len(m.Files))]
		f.SHA256[0]++
		f.Missing = [][2]domain.Position{{f.From, f.From + 1}}
		f.Index = base64.StdEncoding.EncodeToString(f.Bind(&index.Keys{Named: index.Spans{{7, 7}}, Earliest: 3, Latest: 3}))
		if round == 6 {
			f.Index = "damaged"
		}
		require.NoError(t, m.Save(dir))
	}
}

func TestAReplacedPartDoesNotStayInMemory(t *testing.T) {
	t.Parallel()
	dir := syntheticArchive(t, 20, 1000)
	r := NewReader(dir, false)
	before, err := r.snapshot(t.Context(), false)
	require.NoError(t, err)
	m, err := layout.ReadManifest(dir)
	require.NoError(t, err)
	require.Len(t, m.Parts, 1)
	m.Files[0].Receipt = "changed"
	require.NoError(t, m.Save(dir))
	after, err := r.snapshot(t.Context(), false)
	require.NoError(t, err)
	for _, entries := range after.listing.Parts() {
		for i := range entries {
			require.Same(t, &entries[i], after.files[i].File)
		}
	}
	require.Same(t, before.files[19], after.files[19], "the caches still know the other files")
}

func requireFilesFor(t *testing.T, s *Snapshot, m *layout.Manifest, random *rand.Rand) {
	t.Helper()
	position := func() domain.Position { return domain.Position(random.Int64N(int64(s.Last) * 11 / 10)) }
	id := []domain.Position{7, position()}[random.IntN(2)]
	tests := []func(*index.Keys) bool{
		func(k *index.Keys) bool { return index.HasAny(k.Named, id) },
		index.MayMatch(time.Time{}, time.UnixMicro(int64(id)), nil),
		index.MayMatch(time.Time{}, time.Time{}, []domain.Kind{"message.altered"}),
		(*index.Keys).MayErase,
	}
	q := Search{Low: position() / 3, High: position(), backwards: random.IntN(2) == 0, May: tests[random.IntN(len(tests))]}
	q.High = max(q.Low, q.High)
	var (
		want, got []domain.Digest
		gaps      [][2]domain.Position
	)
	for _, f := range m.Files {
		if k := f.Summary(); f.To >= q.Low && f.From <= q.High && (k == nil || q.May(k)) {
			want = append(want, f.SHA256)
		}
		gaps = append(gaps, f.Missing...)
	}
	if q.backwards {
		slices.Reverse(want)
	}
	for f := range s.filesFor(q) {
		got = append(got, f.SHA256)
	}
	require.Equal(t, want, got)
	require.Equal(t, gaps, s.Missing(1, s.Last))
}

// BenchmarkManifest compares an archive of ten years with a young one. A lookup goes through the summaries as a trace does, and a
// run does to the manifest what the archiver does for one file. Neither reads events, which would cost the same in both.
//
//	go test ./eventstore/archive/internal/lookup -run '^$' -bench Manifest -benchtime 50x
func BenchmarkManifest(b *testing.B) {
	for _, entries := range []int{100, 120_000} {
		b.Run(strconv.Itoa(entries), func(b *testing.B) {
			dir := syntheticArchive(b, entries, 1000)
			before := liveHeap()
			r := NewReader(dir, false)
			r.KeepSpare()
			began := time.Now()
			l, err := r.Listing(b.Context())
			require.NoError(b, err)
			m := l.Manifest()
			lookUp(b, r)
			loaded, heap := time.Since(began), liveHeap()-before
			b.Run("lookup", func(b *testing.B) {
				repeat(b, func() { lookUp(b, r) })
				b.ReportMetric(heap/1e6, "MB-heap")
				b.ReportMetric(loaded.Seconds(), "s-to-load")
			})
			b.Run("run", func(b *testing.B) {
				random := rand.New(rand.NewPCG(3, 4))
				repeat(b, func() {
					for range 2 {
						m, err = m.Refresh(dir)
						require.NoError(b, err)
					}
					m.Folds = true
					m.Files = append(m.Files, syntheticEntry(len(m.Files), 1000, random))
					require.NoError(b, m.SaveEnd(dir))
					m.Erased = m.Last()
					require.NoError(b, m.SaveEnd(dir))
					lookUp(b, r)
				})
				var stats runtime.MemStats
				runtime.ReadMemStats(&stats)
				b.ReportMetric(float64(stats.Sys)/1e6, "MB-peak")
			})
		})
	}
}

// repeat also reports the fastest round, which other work on the machine affects least.
func repeat(b *testing.B, round func()) {
	b.Helper()
	b.ReportAllocs()
	fastest := time.Hour
	for b.Loop() {
		began := time.Now()
		round()
		fastest = min(fastest, time.Since(began))
	}
	b.ReportMetric(fastest.Seconds()*1000, "ms-fastest")
}

func lookUp(b *testing.B, r *Reader) {
	b.Helper()
	require.NoError(b, r.Read(b.Context(), func(s *Snapshot) error {
		const id domain.MessageID = 5000
		found := 0
		for _, may := range []func(*index.Keys) bool{
			func(k *index.Keys) bool { return index.HasAny(k.Named, id) },
			func(k *index.Keys) bool { return index.HasAny(k.Causes, id) },
			func(k *index.Keys) bool { return index.HasAny(k.Settings, index.ChannelKey("queue-1")) },
		} {
			for range s.filesFor(Search{High: s.Last, May: may}) {
				found++
			}
		}
		require.Equal(b, 2, found)
		require.Empty(b, s.Missing(1, s.Last))
		return nil
	}))
}

func liveHeap() float64 {
	var stats runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&stats)
	return float64(stats.HeapAlloc)
}
