package archive_test

import (
	"context"
	"errors"
	"io"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/eventstore/archive"
	"leat/eventstore/domain"
	"leat/eventstore/wire"
)

// busyLog is a fake broker with a page for each event. It copies its second event only after the third.
type busyLog struct {
	log
	sealed      domain.Position
	thirdCopied chan struct{}
	secondErr   error
}

func newBusyLog(sealed domain.Position, secondErr error) busyLog {
	return busyLog{logOf(make([]wire.Event, 9)...), sealed, make(chan struct{}), secondErr}
}

func (busyLog) Concurrency() int { return 3 }

func (l busyLog) Seal(context.Context) (domain.Position, error) { return l.sealed, nil }

func (l busyLog) Verify(_ context.Context, after domain.ChainPoint) (domain.ChainPage, error) {
	end := domain.ChainPoint{To: after.To + 1, Seal: after.To + 100, Digest: domain.Digest{byte(after.To + 1)}}
	return domain.ChainPage{Seals: 1, Events: 1, Begin: after, End: end, More: int(end.To) < len(l.log)}, nil
}

func (l busyLog) Copy(ctx context.Context, w io.Writer, from, to domain.Position, kept bool) (err error) {
	switch from {
	case 2:
		select {
		case <-l.thirdCopied:
			err = l.secondErr
		case <-time.After(time.Minute):
			err = errors.New("the files are written one at a time")
		}
	case 3:
		defer close(l.thirdCopied)
	}
	return errors.Join(err, l.log[from-1:to].Copy(ctx, w, from, to, kept))
}

func TestFilesAreWrittenAtOnceAndRecordedInOrder(t *testing.T) {
	t.Parallel()
	l, dir, recorded := newBusyLog(5, nil), t.TempDir(), []domain.Position{}
	_, added, err := archive.Write(t.Context(), l, dir, archive.NDJSON, func(done, _ domain.Position) {
		lines, err := read(t, dir)
		require.NoError(t, err)
		equalLogs(t, l.log[:done], lines)
		recorded = append(recorded, done)
	})
	require.NoError(t, err)
	require.Equal(t, []domain.Position{1, 2, 3, 4, 5}, recorded, "the run ends at its seal, although the log goes on")
	require.Equal(t, 5, added)
}

func TestAFailedFileLeavesNoLaterOnes(t *testing.T) {
	t.Parallel()
	l, dir := newBusyLog(9, io.ErrUnexpectedEOF), t.TempDir()
	m, _, err := archive.Write(t.Context(), l, dir, archive.NDJSON, func(_, _ domain.Position) {})
	require.ErrorIs(t, err, io.ErrUnexpectedEOF)
	require.Len(t, m.Files, 1)
	names, err := filepath.Glob(filepath.Join(dir, "*events-*"))
	require.NoError(t, err)
	first := filepath.Join(dir, m.Files[0].Name)
	require.Equal(t, []string{first, first + ".filter", first + ".index"}, names)
}
