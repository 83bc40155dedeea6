package httpapi_test

import (
	"errors"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/eventstore/domain"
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

	earlier := domain.ParseBasis(before)
	earlier[0], earlier[3] = 0, -1
	require.NoError(t, s.pool.QueryRow(t.Context(),
		`select (extract(epoch from declared_at) * 1e6)::bigint from leat.channels where name = 's' and deleted_at is null`).Scan(&earlier[0]))
	require.Equal(t, []bool{true}, valid("other", 3, earlier.String()), "a basis of 1.5.0 has no log ID")

	trimmed := load("other", 5, before).Basis
	add("other", 1)
	erase("other", 5)
	require.Equal(t, []bool{false}, valid("other", 5, trimmed), "an erased version that retention has removed hides no later erasure")

	for _, query := range []string{"snapshot=-1", "snapshot=1&basis=x", "basis=" + before, "snapshot=1&from=2", "snapshot=1&backwards"} {
		s.must(422, "GET", "/v1/streams/s/keys/other?"+query, "")
	}
}

// An append with a basis is refused whenever the key may have other events than its writer has seen, at the same version.
func TestAppendChecksTheBasis(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("s", versionedStream)
	load := func(key string) api.KeyPage {
		return read[api.KeyPage](s.must(200, "GET", "/v1/streams/s/keys/"+key+"?snapshot=0", ""))
	}
	event := func(key string, seen api.KeyPage, more string) string {
		return fmt.Sprintf(`{"routingKey":%q,"payload":1,"expectedVersion":%d,"expectedBasis":%q%s}`, key, seen.Version, seen.Basis, more)
	}
	post := func(status int, events string) api.PublishResult {
		return read[api.PublishResult](s.must(status, "POST", "/v1/channels/s/messages", `{"messages":[`+events+`]}`))
	}
	exec := func(sql string) {
		_, err := s.pool.Exec(t.Context(), sql)
		require.NoError(t, err)
	}
	fill := func() {
		s.sql(`select count(leat.append_message('s', k, '1')) from unnest('{ann,ann,ann,ann,bob,bob}'::text[]) k`)
	}
	erase := func(m api.StreamMessage) {
		s.must(200, "POST", "/v1/erase", fmt.Sprintf(`{"messageIds":[%d]}`, m.MessageID))
	}
	refuses := func(what string, seen api.KeyPage) {
		require.Equal(t, seen.Version, load("ann").Version, what)
		body := `"messages":[` + event("ann", seen, "") + `]`
		refusal := read[api.Problem](s.must(409, "POST", "/v1/channels/s/messages", "{"+body+"}"))
		require.Equal(t, &api.KeyVersion{RoutingKey: "ann", Version: seen.Version}, refusal.Current, what)
		require.Equal(t, "expectedBasis", refusal.Errors[0].Field, what)
		s.must(409, "POST", "/v1/transactions", `{"publish":[{"channel":"s",`+body+`}]}`)
		post(201, event("ann", load("ann"), ""))
	}
	outdates := func(what string, change func(api.KeyPage)) {
		seen := load("ann")
		change(seen)
		refuses(what, seen)
	}
	trim := func(keep int) {
		s.must(200, "PATCH", "/v1/channels/s", fmt.Sprintf(`{"policy":{"retention":{"messages":%d}}}`, keep))
		s.sql("select leat_core.trim_streams(100)")
	}

	fill()
	outdates("a recreated stream", func(api.KeyPage) {
		s.must(204, "DELETE", "/v1/channels/s?force=true", "")
		s.declare("s", versionedStream)
		fill()
	})
	bob := load("bob")
	outdates("an erasure", func(seen api.KeyPage) { erase(seen.Messages[0]) })
	stored := post(201, event("bob", bob, `,"dedupId":"c/0"`)).Messages[0] // the erasure was in another key
	require.Equal(t, load("bob").Messages[2].PublishedAt, *stored.PublishedAt)
	outdates("an erasure and a rebuild", func(seen api.KeyPage) {
		erase(seen.Messages[0])
		s.must(200, "POST", "/v1/views/rebuild", "")
	})
	outdates("a restore", func(api.KeyPage) {
		exec(`insert into leat.epochs select channel_id, 1e15, next_offset from leat.stream_ends`)
	})
	require.True(t, post(201, event("bob", bob, `,"dedupId":"c/0"`)).Messages[0].Duplicate, "a repeated request keeps its result")
	post(409, event("bob", bob, `,"dedupId":"c/0"`)+`,{"routingKey":"bob","payload":2,"expectedVersion":3}`)

	// A broker stops when its log's ID changes, so only this transaction sees the other ID.
	foreign := load("ann")
	basis := domain.ParseBasis(foreign.Basis)
	tx, err := s.pool.Begin(t.Context())
	require.NoError(t, err)
	_, err = tx.Exec(t.Context(), `update leat.log_identity set id = 'f000000000000001'`)
	require.NoError(t, errors.Join(err, tx.QueryRow(t.Context(), `
		select b.identity from leat.channels c, leat_core.stream_basis(c.id, c.declared_at, c.epoch) b
		where c.name = 's' and c.deleted_at is null`).Scan(&basis[0]), tx.Rollback(t.Context())))
	foreign.Basis = basis.String()
	refuses("another log", foreign)

	ann := load("ann")
	trim(8)
	post(201, event("ann", ann, "")) // retention alone changes no event
	outdates("an erasure behind retention", func(seen api.KeyPage) { erase(seen.Messages[0]); trim(2) })
	s.declare("elsewhere", versionedStream)
	other := s.sql(`select leat.publish('elsewhere', '1')`)
	outdates("any erasure, once the key is trimmed", func(api.KeyPage) { s.must(200, "POST", "/v1/erase", `{"messageIds":[`+other+`]}`) })

	for _, fields := range []string{`"expectedBasis":"` + ann.Basis + `"`, `"expectedVersion":0,"expectedBasis":"1.2.3"`, `"expectedVersion":0,"expectedBasis":"1.2.3.}"`} {
		require.Contains(t, string(s.must(422, "POST", "/v1/channels/s/messages", `{"messages":[{"payload":1,`+fields+`}]}`).body), "expectedBasis")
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
	require.Equal(t, want, lookup("ann?dedupId=c"), "nor does the end of the dedup window")
	require.Empty(t, lookup("bob?dedupId=c"))
}
