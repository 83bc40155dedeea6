package archive_test

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"iter"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/eventstore"
	"leat/eventstore/archive"
	"leat/eventstore/domain"
	"leat/eventstore/wire"
	"leat/migrations/dbtest"
)

func TestMain(m *testing.M) { os.Exit(dbtest.Main(m)) }

// log is a fake broker whose events are lines with consecutive positions, all in one page of the hash chain.
type log [][]byte

func (l log) Seal(context.Context) (domain.Position, error) { return 0, nil }

func (l log) Verify(_ context.Context, after domain.ChainPoint) (domain.ChainPage, error) {
	if after.To > 0 {
		return domain.ChainPage{}, nil
	}
	end := domain.Position(len(l))
	return domain.ChainPage{
		Seals: 1, Events: int64(len(l)), Settled: end + 1,
		End: domain.ChainPoint{To: end, Seal: end + 1, Digest: sha256.Sum256([]byte("digest"))},
	}, nil
}

func (l log) Events(context.Context, domain.Kind, domain.Position) iter.Seq2[wire.Event, error] {
	return func(func(wire.Event, error) bool) {} // nothing was erased
}

func (l log) Transactions(_ context.Context, _, _ domain.Position) ([][2]domain.Position, error) {
	return nil, nil
}

func (l log) Segments(_ context.Context, _, _ domain.Position) ([]json.RawMessage, error) {
	return nil, nil
}

func (l log) Copy(_ context.Context, w io.Writer, _, _ domain.Position, _ bool) error {
	for len(l) > 0 {
		n := min(len(l), 7) // write several lines at once, as a broker does
		if _, err := w.Write(bytes.Join(l[:n], nil)); err != nil {
			return err
		}
		l = l[n:]
	}
	return nil
}

func (l log) Note(context.Context, eventstore.ArchivedRange) error { return nil }

// logOf builds a fake log from events, giving them consecutive positions and encoding each as an NDJSON line.
func logOf(events ...wire.Event) (l log) {
	for i, e := range events {
		e.Position = domain.Position(i + 1)
		if e.At.IsZero() {
			e.At = time.UnixMicro(1_700_000_000_000_000 + int64(i)).UTC()
		}
		l = append(l, e.AppendLine(nil))
	}
	return l
}

func write(t require.TestingT, l log, dir string, format archive.Format) (archive.Manifest, error) {
	if h, ok := t.(*testing.T); ok {
		h.Helper()
	}
	m, _, err := archive.Write(context.Background(), l, dir, format, func(_, _ domain.Position) {})
	return m, err
}

// read returns an archive's lines, and checks that each matches the event that comes with it.
func read(t require.TestingT, dir string) (lines log, err error) {
	if h, ok := t.(*testing.T); ok {
		h.Helper()
	}
	err = archive.Search(context.Background(), dir, archive.Filter{}, func(e *wire.Event, line []byte) (bool, error) {
		lines = append(lines, append(bytes.Clone(line), '\n'))
		if same := e.AppendLine(nil); !bytes.Equal(same, lines[len(lines)-1]) {
			return false, fmt.Errorf("%.1000q beside the line %.1000q", same, line)
		}
		return true, nil
	})
	return lines, err
}

// equalLogs compares two logs, without printing very long lines.
func equalLogs(t require.TestingT, want, got log) {
	if h, ok := t.(*testing.T); ok {
		h.Helper()
	}
	require.Len(t, got, len(want))
	for i := range want {
		if !bytes.Equal(want[i], got[i]) {
			require.Equal(t, string(want[i][:min(len(want[i]), 2000)]), string(got[i][:min(len(got[i]), 2000)]), "line %d", i)
			require.Len(t, got[i], len(want[i]), "line %d", i)
			require.Fail(t, "differs far behind", "line %d", i)
		}
	}
}

var formats = []archive.Format{archive.NDJSON, archive.Parquet}
