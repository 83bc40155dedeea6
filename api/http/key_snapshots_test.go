package httpapi_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api"
)

func TestSnapshotsOfAKey(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("s", versionedStream)
	load := func(key string, version int, basis string) api.KeyPage {
		return read[api.KeyPage](s.must(200, "GET", fmt.Sprintf("/v1/streams/s/keys/%s?snapshot=%d&basis=%s", key, version, basis), ""))
	}
	valid := func(key string, version int, bases ...string) (each []bool) {
		for _, basis := range bases {
			each = append(each, load(key, version, basis).SnapshotValid)
		}
		return each
	}
	exec := func(sql string) {
		_, err := s.pool.Exec(t.Context(), sql)
		require.NoError(t, err)
	}
	basis := func(key string) string { return load(key, 0, "").Basis }
	add := func(key string, n int) {
		s.sql(fmt.Sprintf(`select count(leat.append_message('s', '%s', '1')) from generate_series(1, %d)`, key, n))
	}
	erase := func(key string, version int) {
		id := s.sql(fmt.Sprintf(`select message_id from leat.stream_keys where routing_key = '%s' and version = %d`, key, version))
		s.must(200, "POST", "/v1/erase", `{"messageIds":[`+id+`]}`)
	}

	add("other", 120)
	other := basis("other")
	for key, length := range map[string]int{"short": 5, "long": 120} {
		add(key, length)
		before := basis(key)
		require.Equal(t, []bool{true, true}, valid(key, 4, "", before))
		require.EqualValues(t, 5, load(key, 4, before).Messages[0].Version)
		require.Equal(t, []bool{false, false}, valid(key, length+1, "", before), "ahead of the key")
		erase(key, 2)
		require.Equal(t, []bool{false, false, true}, valid(key, 4, "", before, basis(key)), "after an erasure")
		require.EqualValues(t, 1, load(key, 4, before).Messages[0].Version)
	}
	require.Equal(t, []bool{true, true}, valid("other", 120, "", other), "after erasures in other keys")

	before := basis("short")
	s.must(200, "POST", "/v1/erase", `{"routingKey":"short"}`)
	add("short", 2)
	require.Equal(t, []bool{false, false}, valid("short", 4, "", before), "of a key that was erased")
	require.Equal(t, []bool{true, true}, valid("short", 8, "", basis("short")), "of the key's next history")

	// Simulate a database restore: the key "other" loses version 121, which is then reused, and the key "short" loses
	// versions 9 and 10.
	short := basis("short")
	exec(`insert into leat.epochs select channel_id, 1e15, next_offset from leat.stream_ends`)
	exec(`insert into leat.spent_versions select 8, 10, id, leat_core.key_pseudonym(id, 'short') from leat.channels where name = 's'`)
	add("other", 1)
	add("short", 1)
	require.Equal(t, []bool{true, true}, valid("other", 120, "", other))
	require.Equal(t, []bool{false, false, true}, valid("other", 121, "", other, basis("other")))
	require.Equal(t, []bool{true, true}, valid("short", 8, "", short))
	require.Equal(t, []bool{false, false}, valid("short", 10, "", short))

	s.must(204, "DELETE", "/v1/channels/s?force=true", "")
	s.declare("s", versionedStream)
	add("other", 5)
	require.Equal(t, []bool{false, false, true}, valid("other", 4, "", other, basis("other")), "in a recreated stream")

	erase("other", 2)
	before = basis("other")
	s.must(200, "PATCH", "/v1/channels/s", `{"policy":{"retention":{"messages":2}}}`)
	s.sql("select leat_core.trim_streams(100)")
	require.Equal(t, []bool{true, false, true}, valid("other", 3, "", other, before), "after retention")

	for _, query := range []string{"snapshot=-1", "snapshot=1&basis=x", "basis=" + before, "snapshot=1&from=2", "snapshot=1&backwards"} {
		s.must(422, "GET", "/v1/streams/s/keys/other?"+query, "")
	}
}

func TestLookupOfAnAppend(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("s", versionedStream)
	s.declare("q", `{}`)
	s.must(201, "PUT", "/v1/links", `{"source":"s","target":"q"}`)
	lookup := func(path string) []api.Published {
		return read[api.KeyPage](s.must(200, "GET", "/v1/streams/s/keys/"+path, "")).Appended
	}
	body := `{"messages":[{"routingKey":"ann","payload":1,"dedupId":"c/0"},{"routingKey":"ann","payload":2,"dedupId":"c/1"}]}`
	want := read[api.PublishResult](s.must(201, "POST", "/v1/channels/s/messages", body)).Messages
	want[0].Duplicate, want[1].Duplicate = true, true
	require.Equal(t, want, lookup("ann?dedupId=c"))
	require.Empty(t, lookup("ann?dedupId=d"))
	require.Empty(t, lookup("bob?dedupId=c"))

	s.must(200, "POST", "/v1/erase", fmt.Sprintf(`{"messageIds":[%d]}`, want[0].MessageID))
	want[0].Version = 0 // erasure removes the message's version along with its routing key
	require.Equal(t, want, lookup("ann?dedupId=c"), "an erasure does not let the command run again")
	_, err := s.pool.Exec(t.Context(), `update leat.dedup set expires_at = clock_timestamp()`)
	require.NoError(t, err)
	require.Empty(t, lookup("ann?dedupId=c"))
}
