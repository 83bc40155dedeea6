package queries_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/migrations/dbtest"
	"leat/queries"
)

// Once the last trimmed message has left the log, only the log's beginning says how recent it can be.
func TestTrimmedUntilAfterLogRetention(t *testing.T) {
	t.Parallel()
	pool := dbtest.Borrow(t)
	_, err := pool.Exec(t.Context(), `select leat_core.declare_channel('s', 'stream', 'stream', '{}', 'test')`)
	require.NoError(t, err)
	gone := number(t, pool, `select leat.publish('s', 'gone')`)
	_, err = pool.Exec(t.Context(), `select leat_core.declare_channel('q', 'queue', 'standard', '{}', 'test'); update leat.streams set first_offset = 1`)
	require.NoError(t, err)
	var begins time.Time
	require.NoError(t, pool.QueryRow(t.Context(), `with b as (insert into leat.log_begin (first_position, event) values ($1::bigint + 1, $1))
		select e.at from leat_core.next_event($1 + 1) e`, gone).Scan(&begins))

	channel, err := queries.New(pool).Channel(t.Context(), "s")
	require.NoError(t, err)
	require.Equal(t, &begins, channel.Stream.TrimmedUntil)
}
