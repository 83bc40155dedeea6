package archive_test

import (
	"bufio"
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"iter"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/eventstore"
	"leat/eventstore/archive"
	"leat/eventstore/domain"
	"leat/eventstore/wire"
	"leat/queries"
)

// The number of events per file of a shopLog, about as many as a broker writes, and the number of log positions per
// order.
const (
	shopFile  = 500_000
	shopOrder = 6
)

// shopLog is an archive.Source of orders, which an exchange copies to a queue. Each is delivered and acked 10,000 orders later.
type shopLog struct{ end domain.Position }

func (shopLog) event(p domain.Position) *wire.Event {
	const lag = 10_000 * shopOrder
	e := &wire.Event{Position: p, At: time.UnixMicro(1_700_000_000_000_000 + 97*int64(p)).UTC(), Channel: "billing", Actor: "shop@web-1"}
	order := p - p%shopOrder
	origin, late := []domain.MessageID{domain.MessageID(order)}, []domain.MessageID{domain.MessageID(order - lag + 1)}
	switch step := p % shopOrder; {
	case p == 1:
		e.Kind, e.Channel, e.Data = "channel.declared", "orders", []byte(`{"kind": "exchange"}`)
	case p == 2:
		e.Kind, e.Data = "channel.declared", []byte(`{"kind": "queue", "paused": ""}`)
	case order == 0, step == 1, step > 3 && order <= lag: // these positions have no event; step 1's position serves as the copy's message ID
		return nil
	case step == 0:
		random := rand.NewPCG(uint64(p), 0)
		payload := fmt.Appendf(nil, `{"order":%d,"customer":"%016x","amount":%d}`, p, random.Uint64(), random.Uint64()%100_000)
		e.Kind, e.Channel, e.Messages, e.Priority = "message.published", "orders", origin, new(0)
		e.Content = wire.NewContent(payload, wire.ContentJSON, []byte("{}"))
	case step == 2:
		e.Kind, e.Channel, e.Messages, e.Data = "message.routed", "orders", origin, fmt.Appendf(nil, `{"to": [%d], "cause": "link"}`, p+1)
	case step == 3:
		e.Kind, e.Messages, e.Origins, e.Data = "message.copied", []domain.MessageID{origin[0] + 1}, origin, fmt.Appendf(nil, `{"from": %d}`, p-1)
	case step == 4:
		e.Kind, e.Messages, e.Delivery, e.DueAt = "message.delivered", late, p, new(e.At.Add(time.Minute))
	default:
		e.Kind, e.Messages, e.Delivery = "message.acked", late, p-1
	}
	return e
}

func (l shopLog) Verify(_ context.Context, after domain.ChainPoint) (domain.ChainPage, error) {
	to := min(after.To+shopFile*shopOrder/(shopOrder-1), l.end)
	page := domain.ChainPage{Begin: after, End: domain.ChainPoint{To: to, Digest: sha256.Sum256([]byte(to.String()))}, Seals: 1, More: to < l.end}
	for p := after.To + 1; p <= to; p++ {
		if l.event(p) != nil {
			page.Events++
		}
	}
	return page, nil
}

func (l shopLog) Copy(_ context.Context, w io.Writer, from, to domain.Position, _ bool) (err error) {
	var lines []byte
	for p := from; p <= to && err == nil; p++ {
		if e := l.event(p); e != nil {
			lines = e.AppendLine(lines)
		}
		if len(lines) > bufio.MaxScanTokenSize || p == to {
			_, err = w.Write(lines)
			lines = lines[:0]
		}
	}
	return err
}

func (l shopLog) Seal(context.Context) (domain.Position, error)      { return l.end, nil }
func (shopLog) Note(context.Context, eventstore.ArchivedRange) error { return nil }

func (shopLog) Transactions(context.Context, domain.Position, domain.Position) ([][2]domain.Position, error) {
	return nil, nil
}

func (shopLog) Segments(_ context.Context, _, _ domain.Position) ([]json.RawMessage, error) {
	return nil, nil
}

func (shopLog) Events(context.Context, domain.Kind, domain.Position) iter.Seq2[wire.Event, error] {
	return func(func(wire.Event, error) bool) {}
}

// BenchmarkTraceInAnArchive traces random orders, each with a new reader as leat trace --archive has. It reports the share of the
// archive's bytes that a trace reads, with the manifest. BENCH_EVENTS sets the size; the default is a million.
func BenchmarkTraceInAnArchive(b *testing.B) {
	wanted, err := strconv.Atoi(os.Getenv("BENCH_EVENTS"))
	if err != nil {
		wanted = 1_000_000
	}
	archive.UseRealSizes(b)
	for _, format := range []archive.Format{archive.NDJSON, archive.Parquet} {
		b.Run(string(format), func(b *testing.B) {
			dir, log := b.TempDir(), shopLog{domain.Position(wanted/(shopOrder-1)+10_000) * shopOrder}
			m, _, err := archive.Write(b.Context(), log, dir, format, func(_, _ domain.Position) {})
			require.NoError(b, err)
			manifest, err := os.Stat(filepath.Join(dir, "manifest.json"))
			require.NoError(b, err)
			var size, indexes, events, read int64
			for _, f := range m.Files {
				index, err := os.Stat(filepath.Join(dir, f.Name+".index"))
				require.NoError(b, err)
				size, indexes, events = size+f.Size, indexes+index.Size(), events+f.Events
			}
			for b.Loop() {
				reader, err := archive.NewReader(b.Context(), dir)
				require.NoError(b, err)
				id := domain.MessageID(1+rand.Int64N(int64(log.end)/shopOrder-10_001)) * shopOrder
				family, err := queries.OfArchive(reader).Lineage(b.Context(), id, queries.LineageFilter{})
				require.NoError(b, err)
				require.Len(b, family.Members, 2)
				require.EqualValues(b, "acked", family.Members[1].State)
				read += reader.BytesRead() + manifest.Size()
			}
			b.ReportMetric(100*float64(read)/float64(b.N)/float64(size), "%read")
			b.ReportMetric(100*float64(indexes)/float64(size), "%index")
			b.ReportMetric(float64(size)/1e6, "MB")
			b.ReportMetric(float64(events), "events")
		})
	}
}
