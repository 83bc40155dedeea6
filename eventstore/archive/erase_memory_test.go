package archive_test

import (
	"context"
	"fmt"
	"io"
	"runtime"
	"runtime/metrics"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/eventstore/archive"
	"leat/eventstore/domain"
	"leat/eventstore/wire"
)

// producedLog is a lateLog with one stream, each of whose appends records its producer. The producer ann has made
// the append in the middle.
type producedLog struct {
	lateLog
	others string // the producer of all other appends
}

func (l *producedLog) annsMessage() domain.Position {
	return domain.Position(l.files/2) * l.perFile()
}

func (l *producedLog) Copy(_ context.Context, w io.Writer, from, to domain.Position, _ bool) error {
	var lines []byte
	for p := from; p <= to; p++ {
		if p > l.dropped() {
			lines = l.event(p).AppendLine(lines)
			continue
		}
		e := wire.Event{Position: p, At: time.UnixMicro(1_700_000_000_000_000 + 97*int64(p)).UTC(), Kind: "producer.advanced", Channel: "s"}
		switch {
		case p == 1:
			e.Kind = "channel.declared"
			e.Data = []byte(`{"kind": "stream"}`)
		case p%2 == 0:
			e.Kind = "message.published"
			e.Messages = []domain.MessageID{domain.MessageID(p)}
			e.Offset = new(domain.Offset(p/2 - 1))
			e.Content = wire.NewContent([]byte(`1`), wire.ContentJSON, []byte(`{}`))
		case p == l.annsMessage()+1:
			e.Data = []byte(`{"seq": "0", "producer": "ann"}`)
		default:
			e.Data = fmt.Appendf(nil, `{"seq": "0", "producer": %q}`, l.others)
		}
		lines = e.AppendLine(lines)
	}
	_, err := w.Write(lines)
	return err
}

// producedArchive archives a producedLog. appends is per file, and a multiple of 3.
func producedArchive(t testing.TB, files, appends int, others string) (l *producedLog, dir string) {
	t.Helper()
	l = &producedLog{lateLog{files: files, orders: 2 * appends / 3}, others}
	dir = t.TempDir()
	_, err := archive.Downloads{}.Follow(t.Context(), l, dir)
	require.NoError(t, err)
	return l, dir
}

func (l *producedLog) eraseAnnsMessage(t testing.TB, dir string) {
	t.Helper()
	_, err := archive.Downloads{}.Follow(t.Context(), l, dir, archive.Selection{MessageIDs: []domain.MessageID{domain.MessageID(l.annsMessage())}})
	require.NoError(t, err)
}

// BenchmarkErasureMemory reports the highest live heap while one message is erased from archives of different sizes. Its producer
// has made either no other append, or all of them.
func BenchmarkErasureMemory(b *testing.B) {
	archive.UseRealSizes(b)
	for _, others := range []string{"other", "ann"} {
		for _, files := range []int{10, 100} {
			b.Run(fmt.Sprint(files*12_000, " events by ", others), func(b *testing.B) {
				var peak uint64
				for b.Loop() {
					l, dir := producedArchive(b, files, 6000, others)
					peak = max(peak, peakLiveHeap(func() { l.eraseAnnsMessage(b, dir) }))
				}
				b.ReportMetric(float64(peak)/1e6, "MB")
			})
		}
	}
}

func peakLiveHeap(work func()) uint64 {
	runtime.GC()
	done := make(chan struct{})
	result := make(chan uint64)
	go func() {
		var peak uint64
		sample := []metrics.Sample{{Name: "/gc/heap/live:bytes"}}
		for {
			select {
			case <-done:
				result <- peak
				return
			case <-time.After(5 * time.Millisecond):
				metrics.Read(sample)
				peak = max(peak, sample[0].Value.Uint64())
			}
		}
	}()
	work()
	close(done)
	return <-result
}
