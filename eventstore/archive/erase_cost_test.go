package archive_test

import (
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"iter"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/eventstore/archive"
	"leat/eventstore/archive/archivetest"
	"leat/eventstore/domain"
	"leat/eventstore/erasure"
	"leat/eventstore/wire"
	"leat/queries"
)

// lateLog is an archive.ErasingSource that has dropped all of its files but the last ones. Each file has orders of random customers,
// who have about three each, and as many invoices for random earlier orders.
type lateLog struct {
	log
	files, orders int // number of dropped files, and number of orders in each file
	erasures      []wire.Event
}

func (l *lateLog) perFile() domain.Position { return domain.Position(3 * l.orders) }
func (l *lateLog) dropped() domain.Position { return domain.Position(l.files) * l.perFile() }

// order returns the id of the nth order of a file. Its invoice and an ack of both follow it.
func (l *lateLog) order(file, n int) domain.MessageID {
	return domain.MessageID(3*(file*l.orders+n) + 1)
}

// flow returns a chain of 20 messages in 5 files, each of which is the only message caused by the one before.
func (l *lateLog) flow() (ids []domain.MessageID) {
	for i := range 20 {
		ids = append(ids, l.order(1+i/4*(l.files/5), 1+i%4)+1)
	}
	return ids
}

func (l *lateLog) event(p domain.Position) wire.Event {
	if p > l.dropped() {
		return l.erasures[p-l.dropped()-1]
	}
	id, random := domain.MessageID(p), rand.New(rand.NewPCG(uint64(p), 0))
	e := wire.Event{Position: p, At: time.UnixMicro(1_700_000_000_000_000 + 97*int64(p)).UTC(), Kind: "message.published", Channel: "q"}
	switch e.Messages = []domain.MessageID{id}; {
	case p <= 3:
		e.Kind, e.Messages, e.Data = "channel.declared", nil, []byte(`{"kind": "queue"}`)
		return e
	case p%3 == 0:
		e.Kind, e.Messages = "message.acked", []domain.MessageID{id - 2, id - 1}
		return e
	case p%3 == 1:
		e.RoutingKey = new(fmt.Sprint("customer-", random.IntN(l.files*l.orders/3)))
	default:
		cause, flow := domain.MessageID(4+3*random.Int64N(int64(p)/3)), l.flow()
		if i := slices.Index(flow, id); i > 0 {
			cause = flow[i-1]
		}
		if id != flow[0] {
			e.Data = fmt.Appendf(nil, `{"causedBy": [%d]}`, cause)
		}
	}
	payload := []byte(`"`)
	for range 32 {
		payload = fmt.Appendf(payload, "%016x", random.Uint64())
	}
	e.Content = wire.NewContent(append(payload, '"'), wire.ContentJSON, fmt.Appendf(nil, `{"n": %d}`, p))
	return e
}

func (l *lateLog) Seal(context.Context) (domain.Position, error) {
	return l.dropped() + domain.Position(len(l.erasures)), nil
}

func (l *lateLog) Verify(ctx context.Context, after domain.ChainPoint) (domain.ChainPage, error) {
	end, err := l.Seal(ctx)
	to := min(after.To+l.perFile(), end)
	return domain.ChainPage{
		Begin: after, End: domain.ChainPoint{To: to, Digest: sha256.Sum256([]byte(to.String()))},
		Seals: min(1, int(to-after.To)), Events: int64(to - after.To), More: to < end,
	}, err
}

func (l *lateLog) Copy(_ context.Context, w io.Writer, from, to domain.Position, _ bool) error {
	var lines []byte
	for p := from; p <= to; p++ {
		lines = l.event(p).AppendLine(lines)
	}
	_, err := w.Write(lines)
	return err
}

func (l *lateLog) Events(_ context.Context, kind domain.Kind, from domain.Position) iter.Seq2[wire.Event, error] {
	return func(yield func(wire.Event, error) bool) {
		for _, e := range append([]wire.Event{{Kind: "log.dropped", Data: fmt.Appendf(nil, `{"to": %d}`, l.dropped())}}, l.erasures...) {
			if e.Kind == string(kind) && e.Position >= from && !yield(e, nil) {
				return
			}
		}
	}
}

func (l *lateLog) Erase(ctx context.Context, _, _ string, ids []domain.MessageID) error {
	end, err := l.Seal(ctx)
	l.erasures = append(l.erasures, wire.Event{Position: end + 1, At: time.UnixMicro(1_800_000_000_000_000).UTC(), Kind: "message.erased", Messages: ids})
	return err
}

func (*lateLog) EraseResidues(context.Context, string, string, []erasure.Residue) error { return nil }

// lateArchive creates a lateLog and archives it. It returns the log, the archive's directory and the archive's size in
// bytes.
func lateArchive(t testing.TB, files, orders int) (l *lateLog, dir string, size int64) {
	t.Helper()
	l, dir = &lateLog{files: files, orders: orders}, t.TempDir()
	_, err := archive.Downloads{}.Follow(t.Context(), l, dir)
	require.NoError(t, err)
	return l, dir, sizeOf(t, dir, "*")
}

func sizeOf(t testing.TB, dir, pattern string) (size int64) {
	t.Helper()
	names, err := filepath.Glob(filepath.Join(dir, pattern))
	require.NoError(t, err)
	for _, name := range names {
		info, err := os.Stat(name)
		require.NoError(t, err)
		size += info.Size()
	}
	return size
}

// keyOf returns a Selection for the routing key of the nth order in a file, and the IDs of all orders with that key.
func (l *lateLog) keyOf(file, n int) (s archive.Selection, ids []domain.MessageID) {
	s.RoutingKey = l.event(domain.Position(l.order(file, n))).RoutingKey
	for p := domain.Position(4); p < l.dropped(); p += 3 {
		if *l.event(p).RoutingKey == *s.RoutingKey {
			ids = append(ids, domain.MessageID(p))
		}
	}
	return s, ids
}

func readFlow(t testing.TB, r *archive.Reader, l *lateLog) {
	t.Helper()
	flow, err := queries.OfArchive(r).Flow(t.Context(), l.flow()[7], queries.FlowFilter{})
	require.NoError(t, err)
	require.Len(t, flow.Messages, 20)
}

func TestFiltersSpareFiles(t *testing.T) {
	t.Parallel()
	l, dir, size := lateArchive(t, 40, 6)
	ctx := t.Context()
	newReader := func() *archive.Reader {
		r, err := archive.NewReader(ctx, dir)
		require.NoError(t, err)
		return r
	}
	// erase runs the erasures, asserts that no event file is downloaded twice, and returns the number of files
	// downloaded.
	erase := func(want []domain.MessageID, selections ...archive.Selection) (files int) {
		t.Helper()
		read, before := archive.Downloads{}, len(l.erasures)
		done, err := read.Follow(ctx, l, dir, selections...)
		require.NoError(t, err)
		require.Len(t, done, len(selections))
		for name, sizes := range read {
			if strings.HasSuffix(name, ".zst") {
				require.Len(t, sizes, 1, name)
				files++
			}
		}
		var erased []domain.MessageID
		for _, e := range l.erasures[before:] {
			erased = append(erased, e.Messages...)
		}
		require.ElementsMatch(t, want, erased)
		left, err := archive.Find(t.Context(), dir, archive.Selection{MessageIDs: want})
		require.NoError(t, err)
		require.Empty(t, left)
		return files
	}
	find := func(s archive.Selection, want []domain.MessageID) int64 {
		t.Helper()
		r := newReader()
		found, err := queries.OfArchive(r).Find(ctx, queries.FindFilter{RoutingKey: s.RoutingKey}, nil)
		require.NoError(t, err)
		require.Len(t, found.Messages, len(want))
		return r.BytesRead()
	}

	r := newReader()
	readFlow(t, r, l)
	require.Less(t, r.BytesRead(), size/4)
	require.Less(t, find(l.keyOf(3, 2)), size/4)
	one, ids := l.keyOf(3, 2)
	other, more := l.keyOf(3, 3)
	require.LessOrEqual(t, erase(append(ids, more...), one, other), len(ids)+len(more)+1, "and the file that ends the archive")
	header := l.order(20, 2) + 1
	erase([]domain.MessageID{header}, archive.Selection{Headers: fmt.Appendf(nil, `{"n": %d}`, header)})

	erased, err := archive.ReadErased(dir)
	require.NoError(t, err)
	require.ElementsMatch(t, slices.Concat(ids, more, []domain.MessageID{header}), slices.Collect(maps.Keys(erased.Messages)))

	// Indexes in the format of release 1.3.0 let lookups skip less data, but give the same results.
	require.NoError(t, archive.RewriteIndexes(ctx, dir, false))
	require.NoError(t, archive.VerifyIndexes(ctx, dir))
	readFlow(t, newReader(), l)
	one, ids = l.keyOf(30, 4)
	require.Greater(t, find(one, ids), size/2)
	erase(ids, one)
	m, added, err := archive.AddIndexes(ctx, dir, func(_, _ domain.Position) {})
	require.NoError(t, err)
	require.Greater(t, added, len(m.Files)/2)
	require.Less(t, find(l.keyOf(31, 4)), size/4)
	require.NoError(t, archive.VerifyIndexes(ctx, dir))
	erase(l.flow()[3:], archive.Selection{MessageIDs: l.flow()[3:4], WithEffects: true})

	require.NoError(t, archive.RewriteIndexes(ctx, dir, true))
	require.ErrorContains(t, archive.VerifyIndexes(ctx, dir), "was changed")
}

// Repeated lookups must be served from the cache, because proving a flow takes one lookup
// per message.
func TestReaderReadsNoBlockTwice(t *testing.T) {
	t.Parallel()
	l, dir, _ := lateArchive(t, 3, 6)
	r, err := archive.NewReader(t.Context(), dir)
	require.NoError(t, err)
	require.NoError(t, r.Pin(t.Context()))
	var read [2]int64
	for i := range read {
		_, err := queries.OfArchive(r).Lineage(t.Context(), l.order(1, 1), queries.LineageFilter{})
		require.NoError(t, err)
		read[i] = r.BytesRead()
		require.NoError(t, os.RemoveAll(filepath.Join(dir, "manifest.json")))
	}
	require.Equal(t, read[0], read[1])
}

// BenchmarkThousandFiles reports what percentage of an archive is downloaded to erase one routing key, and to trace a
// chain of 20 messages. A CLI command also has to download the manifest, which a broker keeps in memory.
func BenchmarkThousandFiles(b *testing.B) {
	archive.UseRealSizes(b)
	l, dir, size := lateArchive(b, 1000, 300)
	share := func(bytes int64) float64 { return 100 * float64(bytes) / float64(size) }
	var erased, flowed int64
	for n := 0; b.Loop(); n++ {
		r, err := archive.NewReader(b.Context(), dir)
		require.NoError(b, err)
		readFlow(b, r, l)
		flowed += r.BytesRead()
		key, _ := l.keyOf(500+n%500, 7+n/500)
		read := archive.Downloads{}
		_, err = read.Follow(b.Context(), l, dir, key)
		require.NoError(b, err)
		for _, bytes := range slices.Concat(slices.Collect(maps.Values(read))...) {
			erased += bytes
		}
	}
	b.ReportMetric(share(erased)/float64(b.N), "%erasure")
	b.ReportMetric(share(flowed)/float64(b.N), "%flow")
	b.ReportMetric(share(sizeOf(b, dir, "manifest*")), "%manifest")
	b.ReportMetric(share(sizeOf(b, dir, "*.index")), "%index")
	b.ReportMetric(float64(size)/1e6, "MB")
}

// A damaged file stops the erasures that may need it, and no other.
func TestErasureBesideADamagedFile(t *testing.T) {
	t.Parallel()
	l, dir, _ := lateArchive(t, 40, 6)
	m, err := archivetest.Manifest(dir)
	require.NoError(t, err)
	path := filepath.Join(dir, m.Files[12].Name)
	whole, err := os.ReadFile(path)
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(path, make([]byte, len(whole)), 0o600))

	blocked, ids := l.keyOf(12, 2)
	scan := archive.Selection{Headers: fmt.Appendf(nil, `{"n": %d}`, l.order(12, 3)+1)}
	free := func(file int) archive.Selection {
		return archive.Selection{MessageIDs: []domain.MessageID{l.order(file, 2) + 1}}
	}
	requireLeft := func(s archive.Selection, n int) {
		t.Helper()
		left, err := archive.Find(t.Context(), dir, s)
		require.NoError(t, err)
		require.Len(t, left, n)
	}
	done, err := archive.Downloads{}.Follow(t.Context(), l, dir, blocked, free(20), scan)
	require.ErrorContains(t, err, m.Files[12].Name)
	require.Equal(t, []int64{1}, done)
	requireLeft(free(20), 0)

	// The log has recorded an erasure that cannot be applied, so the manifest must keep marking it as unapplied.
	require.NoError(t, l.Erase(t.Context(), "", "", ids))
	done, err = archive.Downloads{}.Follow(t.Context(), l, dir, blocked, free(21))
	require.ErrorContains(t, err, m.Files[12].Name)
	require.Equal(t, []int64{1}, done)
	requireLeft(free(21), 0)
	m, err = archivetest.Manifest(dir)
	require.NoError(t, err)
	require.Less(t, m.Erased, l.erasures[1].Position)

	require.NoError(t, os.WriteFile(path, whole, 0o600))
	requireLeft(blocked, 1) // the intact files have lost their messages
	done, err = archive.Downloads{}.Follow(t.Context(), l, dir, blocked, scan)
	require.NoError(t, err)
	require.Len(t, done, 2)
	requireLeft(blocked, 0)
}
