package replication_test

import (
	"encoding/json"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/eventstore/domain"
	"leat/migrations/dbtest"
	"leat/replication"
)

// partitioned returns a stream that uses many partitions of the log, with messages and rows
// of copies in turn.
func partitioned(t *testing.T) *stream {
	t.Helper()
	pool := dbtest.New(t)
	dbtest.Partitions(t, pool, 400)
	s := newStream(t, pool, "s")
	for i := range 40 {
		_, err := pool.Exec(ctx, `select leat_core.make_partitions(400)`)
		require.NoError(t, err)
		s.append(100)
		s.copies(20 + i)
	}
	s.copies(130) // enough to read their originals as a range
	_, err := pool.Exec(ctx, `vacuum analyze leat.events`)
	require.NoError(t, err)
	return s
}

// A page contains published messages and copies. This holds for any start offset, any first
// search range, and any size limit.
func TestReader_Long(t *testing.T) {
	t.Parallel()
	s := partitioned(t)
	var closed int // the pages begin in closed partitions, and end in active ones
	require.NoError(t, s.pool.QueryRow(ctx, `select leat_core.close_partitions()`).Scan(&closed))
	require.Positive(t, closed)
	for _, test := range []struct {
		span  int64
		bytes int
		pages int // minimum number of pages expected
	}{{8 << 20, 4 << 20, 4}, {100, 4 << 20, 4}, {1, 4 << 20, 4}, {8 << 20, 2000, 20}, {50, 1, 0}} {
		for _, from := range []domain.Offset{0, 99, 100, 110, s.next - 160, s.next - 1, s.next} {
			if test.bytes == 1 && s.next-from > 200 {
				continue // too slow with one page per message
			}
			messages, pages, err := replication.ReadPages(ctx, s.pool, s.channel, from, s.next, test.span, test.bytes)
			require.NoError(t, err)
			require.Len(t, messages, int(s.next-from))
			if from == 0 {
				require.GreaterOrEqual(t, pages, test.pages)
			}
			for i, m := range messages {
				checkMessage(t, m, from+domain.Offset(i))
			}
		}
	}
	messages, _, err := replication.ReadPages(ctx, s.pool, s.channel, s.next, s.next+5, 0, 1000)
	require.NoError(t, err)
	require.Empty(t, messages, "not there yet")
	messages, _, err = replication.ReadPages(ctx, s.pool, s.channel, 5, 110, 0, 1<<20)
	require.NoError(t, err)
	require.Len(t, messages, 105, "up to the middle of a row")
}

// checkMessage asserts that m has the content that the test fixture generates for offset n.
func checkMessage(t *testing.T, m *domain.StreamMessage, n domain.Offset) {
	t.Helper()
	require.Equal(t, n, m.Offset)
	require.Equal(t, payload(n), string(m.Payload))
	require.Equal(t, key(n), m.RoutingKey)
	require.Positive(t, m.MessageID)
	require.Positive(t, m.OriginMessageID)
	contentType := "application/json"
	if n%5 == 0 {
		contentType = "text/plain"
	}
	require.Equal(t, contentType, m.ContentType)
	var headers map[string]int
	if m.Headers != nil {
		require.NoError(t, json.Unmarshal(m.Headers, &headers))
	}
	want := map[string]int{}
	if n%3 == 0 {
		want["own"], want["both"] = 1, 1
	}
	if m.OriginMessageID != m.MessageID && headers["both"] == 2 {
		want["both"] = 2 // the copies of this row have their own headers
	}
	require.Len(t, headers, len(want), "%d", n)
	for name, value := range want {
		require.Equal(t, value, headers[name], "%d: %s", n, name)
	}
	require.False(t, m.PublishedAt.IsZero())
}
