package httpapi_test

import (
	"encoding/json"
	"fmt"
	"log/slog"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/eventstore/domain"
	"leat/projections"
)

const versionedStream = `{"kind":"stream","policy":{"versioned":true}}`

// sql returns the value of a query as text.
func (s site) sql(query string) (text string) {
	s.t.Helper()
	require.NoError(s.t, s.pool.QueryRow(s.t.Context(), "select coalesce(("+query+")::text, '')").Scan(&text))
	return text
}

func (s site) raises(state, query string) {
	s.t.Helper()
	_, err := s.pool.Exec(s.t.Context(), query)
	var raised *pgconn.PgError
	require.ErrorAs(s.t, err, &raised)
	require.Equal(s.t, state, raised.Code, raised.Message)
}

// key reads a page of a routing key's messages in the stream "s", and formats it as text.
func (s site) key(path string) string {
	s.t.Helper()
	page := read[api.KeyPage](s.must(200, "GET", "/v1/streams/s/keys/"+path, ""))
	return fmt.Sprintf("%d..%d%s next %d", page.First, page.Version, versionsOf(page.Messages), page.Next)
}

func versionsOf(messages []api.StreamMessage) (text string) {
	for _, m := range messages {
		text = fmt.Sprintf("%s %d=%s", text, m.Version, m.Payload)
	}
	return text
}

// requireRestored damages the read models of streams, and checks that a rebuild restores them.
func (s site) requireRestored(damage string) {
	s.t.Helper()
	const differences = "select json_agg(v) from leat_core.verify_streams() v"
	require.Empty(s.t, s.sql(differences))
	_, err := s.pool.Exec(s.t.Context(), damage)
	require.NoError(s.t, err)
	require.NotEmpty(s.t, s.sql(differences))
	_, err = projections.New(s.pool, slog.New(slog.DiscardHandler)).Rebuild(s.t.Context(), timeout)
	require.NoError(s.t, err)
	require.Empty(s.t, s.sql(differences))
}

func TestVersionsAreChecked(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("s", versionedStream)
	post := func(status int, body string) reply { return s.must(status, "POST", "/v1/channels/s/messages", body) }
	const first = `{"messages":[{"routingKey":"a","payload":1,"expectedVersion":0,"dedupId":"one"}]}`
	require.EqualValues(t, 1, read[api.PublishResult](post(201, first)).Messages[0].Version)
	post(201, `{"messages":[{"routingKey":"a","payload":2,"expectedVersion":1},{"routingKey":"a","payload":3,"expectedVersion":2}]}`)
	again := read[api.PublishResult](post(201, first)).Messages[0]
	require.True(t, again.Duplicate)
	require.EqualValues(t, 1, again.Version)

	for _, body := range []string{
		`{"messages":[{"routingKey":"b","payload":1,"dedupId":"x"},{"routingKey":"a","payload":9,"expectedVersion":2,"dedupId":"y"}]}`,
		`{"messages":[{"routingKey":"a","payload":9,"expectedVersion":9223372036854775807}]}`,
		`{"messages":[{"routingKey":"b","payload":1}],"expectedVersions":{"a":2}}`,
	} {
		problem := post(409, body).problem()
		require.Equal(t, domain.VersionConflict, problem.Code)
		require.Equal(t, &api.KeyVersion{RoutingKey: "a", Version: 3}, problem.Current)
	}
	require.Equal(t, "1..0 next 0", s.key("b"))
	post(201, `{"messages":[{"routingKey":"b/c","payload":4,"dedupId":"x"},{"payload":5,"dedupId":"y"}],"expectedVersions":{"a":3,"b/c":0}}`)
	post(422, `{"messages":[{"payload":1,"expectedVersion":-1}]}`)
	s.must(409, "POST", "/v1/channels/s/messages?routingKey=a&expectedVersion=0", "raw", header{"Content-Type": "text/plain"})

	for path, want := range map[string]string{
		"a":                          "1..3 1=1 2=2 3=3 next 0",
		"a?limit=2":                  "1..3 1=1 2=2 next 3",
		"a?from=3":                   "1..3 3=3 next 0",
		"a?from=9223372036854775807": "1..3 next 0",
		"a?backwards&limit=2":        "1..3 3=3 2=2 next 1",
		"a?backwards&from=1":         "1..3 1=1 next 0",
		"b%2Fc":                      "1..1 1=4 next 0",
		"-?routingKey=":              "1..1 1=5 next 0",
	} {
		require.Equal(t, want, s.key(path), path)
	}
	page := read[api.KeyHeadPage](s.must(200, "GET", "/v1/streams/s/keys?limit=2", ""))
	require.Len(t, page.Keys, 2)
	require.Equal(t, "3", string(page.Keys[1].Message.Payload))
	page = read[api.KeyHeadPage](s.must(200, "GET", "/v1/streams/s/keys?cursor="+page.NextCursor, ""))
	require.Equal(t, api.KeyVersion{RoutingKey: "b/c", Version: 1}, page.Keys[0].KeyVersion)
	require.Empty(t, page.NextCursor)

	require.Equal(t, "5", s.sql(`select leat.append_messages('s', 'a', array['4', '5'], 3, expected_versions => '{"new": 0}')`))
	s.raises("LE039", `select leat.append_message('s', 'a', '6', 3)`)
	s.raises("LE039", `select leat.append_message('s', 'b', '6', expected_versions => '{"a": 3}')`)
	s.raises("LE003", `select leat.append_message('s', 'b', '6', expected_versions => '[1]')`)
	require.Equal(t, "1", s.sql(`select leat.append_message('s', 'a', '1', 0, dedup_id => 'one')`))
	require.Equal(t, "5", s.sql(`select leat.key_version('s', 'a')`))
	require.Equal(t, "{2,3,4,5}", s.sql(`select array_agg(convert_from(payload, 'UTF8')) from leat.read_key('s', 'a', 2)`))
	require.Equal(t, "{5,4}", s.sql(`select array_agg(version) from leat.read_key('s', 'a', max => 2, backwards => true)`))

	const partlyNamed = `select leat.append_messages('s', 'k', array['a', 'b'], 0, dedup_ids => array['command', null])`
	require.Equal(t, "2", s.sql(partlyNamed))
	s.raises("LE039", partlyNamed)
}

func TestVersionsAreCheckedWithoutAppending(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("s", versionedStream)
	s.declare("limits", versionedStream)
	s.declare("plain", `{"kind":"stream"}`)
	s.publish("limits", `{"routingKey":"b","payload":1},{"routingKey":"a","payload":100}`)
	check := func(status int, stream, versions string) reply {
		return s.must(status, "POST", "/v1/channels/"+stream+"/messages", `{"messages":[],"expectedVersions":`+versions+`}`)
	}
	require.Empty(t, read[api.PublishResult](check(201, "limits", `{"a":1,"":0}`)).Messages)
	require.Equal(t, &api.KeyVersion{RoutingKey: "a", Version: 1}, check(409, "limits", `{"a":0}`).problem().Current)
	require.Equal(t, &api.KeyVersion{}, check(409, "limits", `{"":1}`).problem().Current)
	require.Equal(t, domain.BatchEmpty, check(422, "limits", `{}`).problem().Code)
	check(422, "plain", `{"a":0}`)

	transact := func(status int, id string) reply {
		return s.must(status, "POST", "/v1/transactions", `{"publish":[
			{"channel":"s","messages":[{"routingKey":"a","payload":1,"dedupId":"`+id+`"}]},
			{"channel":"limits","messages":[],"expectedVersions":{"a":1}}]}`)
	}
	transact(200, "first")
	s.raises("LE003", `select leat.check_versions('limits', null)`)
	s.raises("LE039", `select leat.check_versions('limits', '{"a": 2}')`)

	// A version check blocks appends until its transaction ends.
	tx, err := s.pool.Begin(t.Context())
	require.NoError(t, err)
	defer func() { _ = tx.Rollback(t.Context()) }()
	_, err = tx.Exec(t.Context(), `select leat.check_versions('limits', '{"a": 1}')`)
	require.NoError(t, err)
	s.raises("55P03", `set local lock_timeout = '1ms'; select leat.append_message('limits', 'a', '50')`)
	require.NoError(t, tx.Rollback(t.Context()))

	// A version check fails with a serialization error if an append has committed since its transaction's snapshot was
	// taken.
	tx, err = s.pool.BeginTx(t.Context(), pgx.TxOptions{BeginQuery: "begin isolation level repeatable read; select 1"})
	require.NoError(t, err)
	require.Equal(t, "2", s.sql(`select leat.key_offset('limits', 'a', leat.append_message('limits', 'a', '50', 1))`))
	_, err = tx.Exec(t.Context(), `select leat.check_versions('limits', '{"a": 1}')`)
	require.ErrorContains(t, err, "40001")
	require.NoError(t, tx.Rollback(t.Context()))
	require.Empty(t, s.sql(`select leat.key_offset('limits', 'a', 3)`))

	require.Equal(t, "publish[1]", transact(409, "second").problem().Errors[0].Field)
	require.True(t, read[api.TransactionResult](transact(200, "first")).Publish[0].Messages[0].Duplicate)
	require.Equal(t, "1..1 1=1 next 0", s.key("a"))
}

// In one group commit, a request sees the requests before it, but not those that were refused.
func TestVersionsInAGroupCommit(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("s", versionedStream)
	require.Equal(t, "{stored,refused_with_request,version_conflict,busy,refused_with_request,stored,version_conflict,stored}",
		s.sql(`select (leat_core.write_messages(c.id, true, '{a,b,a,b,b,b,c,c}', '{1,2,3,2,5,6,7,8}',
		requests => '{1,2,2,3,3,4,5,6}', expected => '{0,0,0,0,null,0,0,0}', dedup_ids => '{null,x,null,x,null,null,null,null}',
		unchanged => array[null, null, null, null, null, null, '{"a": 0}', '{"a": 1, "b": 1}']::jsonb[])).statuses from leat.channels c`))
	require.Equal(t, "1..1 1=6 next 0", s.key("b"))
	require.Equal(t, "1..1 1=8 next 0", s.key("c"))
}

func TestVersionsOfAnExistingStream_Long(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("s", `{"kind":"stream"}`)
	s.declare("in", `{"kind":"exchange","type":"fanout"}`)
	s.must(201, "PUT", "/v1/links", `{"source":"in","target":"s"}`)
	fill := func() {
		s.publish("s", `{"routingKey":"a","payload":1}`)
		s.publish("in", `{"routingKey":"b","payload":2},{"routingKey":"a","payload":3},{"routingKey":"a","payload":4}`)
	}
	fill()
	s.must(422, "GET", "/v1/streams/s/keys/a", "")
	for _, channel := range []string{"s", "in"} {
		s.must(422, "POST", "/v1/channels/"+channel+"/messages", `{"messages":[{"payload":1,"expectedVersion":0}]}`)
	}
	s.must(200, "PATCH", "/v1/channels/s", `{"policy":{"versioned":true}}`)
	s.must(422, "PATCH", "/v1/channels/s", `{"policy":{"versioned":false}}`)
	fill()
	const all = " 1=1 1=2 2=3 3=4 4=1 2=2 5=3 6=4"
	require.Equal(t, all, versionsOf(read[api.StreamPage](s.must(200, "GET", "/v1/streams/s/messages", "")).Messages))
	conn := s.connect("/v1/streams/s/subscribe?from=earliest", nil)
	var got []api.StreamMessage
	for len(got) < 8 {
		_, data, err := conn.Read(t.Context())
		require.NoError(t, err)
		var frame struct{ Messages []api.StreamMessage }
		require.NoError(t, json.Unmarshal(data, &frame))
		got = append(got, frame.Messages...)
	}
	require.NoError(t, conn.CloseNow())
	require.Equal(t, all, versionsOf(got))
	s.requireRestored("update leat.stream_keys set version = version + 10 where version > 1")
	require.Equal(t, "1..6 1=1 2=3 3=4 4=1 5=3 6=4 next 0", s.key("a"))

	s.must(200, "PATCH", "/v1/channels/s", `{"policy":{"retention":{"messages":1}}}`)
	for s.sql("select first_offset from leat.streams") != "7" {
		s.sql("select leat_core.trim_streams(3)")
	}
	s.requireRestored("delete from leat.stream_keys")
	require.Equal(t, "6..6 6=4 next 0", s.key("a?backwards"))
	require.Equal(t, "3..2 next 0", s.key("b"))
	s.publish("s", `{"routingKey":"b","payload":5,"expectedVersion":2}`)
	s.must(204, "DELETE", "/v1/channels/s?force=true", "")
	require.Equal(t, "0", s.sql("select count(*) from leat.stream_keys"))
}
