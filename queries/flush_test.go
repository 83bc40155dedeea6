package queries_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"leat/eventstore/domain"
	"leat/migrations/dbtest"
	"leat/queries"
)

// Events of asynchronous commits are on disk before a reader gets them, or learns their positions.
func TestReadersFlushTheLog(t *testing.T) {
	t.Parallel()
	pool := dbtest.New(t)
	q := queries.New(pool)
	page := func(f queries.EventsFilter) (domain.Position, error) {
		events, _, err := q.Events(t.Context(), f)
		require.NotEmpty(t, events)
		return events[len(events)-1].Position, err
	}
	for name, read := range map[string]func() (domain.Position, error){
		"settled position": func() (domain.Position, error) { return q.Settled(t.Context()) },
		"page":             func() (domain.Position, error) { return page(queries.EventsFilter{}) },
		"follower":         func() (domain.Position, error) { return page(queries.EventsFilter{Follow: true}) },
	} {
		for range 5 { // repeat, because a background WAL flush could make one attempt pass by chance
			var appended domain.Position
			var lsn string
			require.NoError(t, pool.QueryRow(t.Context(), `select set_config('synchronous_commit', 'off', true),
				leat_core.append('access.read', null, 'test'), pg_current_wal_insert_lsn()::text`).Scan(nil, &appended, &lsn))
			last, err := read()
			require.NoError(t, err, name)
			require.Equal(t, appended, last, name)
			var flushed bool
			require.NoError(t, pool.QueryRow(t.Context(), `select pg_current_wal_flush_lsn() > $1::text::pg_lsn`, lsn).Scan(&flushed))
			require.True(t, flushed, name)
		}
	}
}
