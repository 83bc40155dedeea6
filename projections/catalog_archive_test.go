package projections_test

import (
	"context"
	"encoding/json"
	"io"
	"iter"
	"slices"
	"strings"

	"github.com/stretchr/testify/require"

	httpapi "leat/api/http"
	"leat/eventstore"
	"leat/eventstore/archive"
	"leat/eventstore/domain"
	"leat/eventstore/wire"
	"leat/migrations/dbtest"
	"leat/queries"
)

// requireRestorable archives the log, and expects the same rows in a database that is restored from
// the archive, except for secrets.
func (w *world) requireRestorable() {
	w.t.Helper()
	ctx, dir := w.t.Context(), w.t.TempDir()
	source := logSource{eventstore.New(w.pool), queries.New(w.pool)}
	_, _, err := archive.Write(ctx, source, dir, archive.Format(w.pick("ndjson", "parquet")), func(_, _ domain.Position) {})
	require.NoError(w.t, err)

	restore, err := archive.NewRestore(ctx, archive.RestoreConfig{Dir: dir})
	require.NoError(w.t, err)
	restored := newWorld(w.t, dbtest.NewYoung(w.t), 0)
	_, err = restore.Run(ctx, restored.pool, func(context.Context) error {
		restored.rebuild()
		return nil
	})
	require.NoError(w.t, err)
	require.Empty(w.t, restored.differences())
	require.Equal(w.t, slices.DeleteFunc(w.state(), func(row string) bool {
		return strings.HasPrefix(row, "passwords") || strings.HasPrefix(row, "token_secrets")
	}), restored.state())
}

// logSource is an archive.Source for a log that begins at position 1.
type logSource struct {
	*eventstore.Store
	queries *queries.Queries
}

func (s logSource) Seal(ctx context.Context) (domain.Position, error) {
	return 0, s.SealAll(ctx, 0)
}

func (s logSource) Verify(ctx context.Context, after domain.ChainPoint) (domain.ChainPage, error) {
	return s.VerifyChain(ctx, after, nil)
}

func (s logSource) Segments(ctx context.Context, after, to domain.Position) ([]json.RawMessage, error) {
	return s.ExportSegments(ctx, after, to)
}

func (s logSource) Note(ctx context.Context, r eventstore.ArchivedRange) error {
	return failure(s.NoteArchive(ctx, "", r))
}

func (s logSource) Events(ctx context.Context, kind domain.Kind, from domain.Position) iter.Seq2[wire.Event, error] {
	return func(yield func(wire.Event, error) bool) {
		for filter := (queries.EventsFilter{From: from, Kinds: []domain.Kind{kind}}); ; {
			page, next, err := s.queries.Events(ctx, filter)
			if err != nil {
				yield(wire.Event{}, err)
			}
			for i := range page {
				if !yield(httpapi.EventOf(&page[i]), nil) {
					return
				}
			}
			if filter.Cursor = next; err != nil || next == "" {
				return
			}
		}
	}
}

func (s logSource) Copy(ctx context.Context, w io.Writer, from, to domain.Position, kept bool) error {
	for filter := (queries.EventsFilter{From: from, To: to, Kept: kept}); ; {
		page, next, err := s.queries.Events(ctx, filter)
		for i := 0; err == nil && i < len(page); i++ {
			_, err = w.Write(httpapi.EventOf(&page[i]).AppendLine(nil))
		}
		if filter.Cursor = next; err != nil || next == "" {
			return err
		}
	}
}
