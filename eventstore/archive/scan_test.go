package archive_test

import (
	"encoding/json"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/eventstore/archive"
	"leat/eventstore/wire"
)

func TestSearchSkipsFilesByTheirSummary(t *testing.T) {
	t.Parallel()
	d := toDamage(t, archive.NDJSON)
	isRead := func(since, until time.Time, key string) (visited bool) {
		require.NoError(t, archive.Search(t.Context(), d.dir, archive.Filter{Since: since, Until: until, RoutingKey: key}, func(*wire.Event, []byte) (bool, error) {
			visited = true
			return false, nil
		}))
		return visited
	}
	var first, last wire.Event
	require.NoError(t, json.Unmarshal(d.lines[0], &first))
	require.NoError(t, json.Unmarshal(d.lines[len(d.lines)-1], &last))
	var open time.Time
	require.True(t, isRead(last.At, open, ""))
	require.False(t, isRead(last.At.Add(time.Microsecond), open, ""))
	require.True(t, isRead(open, first.At.Add(time.Nanosecond), ""))
	require.False(t, isRead(open, first.At, ""))
	require.True(t, isRead(open, open, "k.1"))
	require.False(t, isRead(open, open, "other"))

	var m archive.Manifest
	require.NoError(t, json.Unmarshal(d.text, &m))
	m.Files[0].Index = ""
	withoutSummary, err := json.Marshal(m)
	require.NoError(t, err)
	d.put(d.data, withoutSummary)
	require.True(t, isRead(open, first.At, ""))
}
