package httpapi_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api"
)

// gaps reads a page of a routing key's messages in the stream "s", and formats its missing versions.
func (s site) gaps(path string) string {
	s.t.Helper()
	var gaps []string
	for _, gap := range read[api.KeyPage](s.must(200, "GET", "/v1/streams/s/keys/"+path, "")).Gaps {
		require.False(s.t, gap.Lost, "the log is whole")
		gaps = append(gaps, fmt.Sprintf("{%d %d %s}", gap.From, gap.To, gap.Cause))
	}
	return fmt.Sprint(gaps)
}

func TestPagesOfAKeyReportGaps_Long(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("s", versionedStream)
	for range 7 {
		s.publish("s", `{"routingKey":"a","payload":1}`)
	}
	erase := func(versions string) {
		ids := s.sql(`select json_agg(message_id) from leat.read_key('s', 'a') where version in (` + versions + `)`)
		s.must(200, "POST", "/v1/erase", `{"messageIds":`+ids+`}`)
	}
	require.Equal(t, "[]", s.gaps("a"))
	require.Equal(t, "[]", s.gaps("new"))
	erase("1, 4, 5")
	require.Equal(t, "[{1 1 erasure} {4 5 erasure}]", s.gaps("a"))

	s.must(200, "PATCH", "/v1/channels/s", `{"policy":{"retention":{"messages":5}}}`)
	s.sql("select leat_core.trim_streams(100)")
	erase("7")
	for path, want := range map[string]string{
		"a":                          "[{1 2 retention} {4 5 erasure} {7 7 erasure}]",
		"a?limit=1":                  "[{1 2 retention}]",
		"a?from=4&limit=1":           "[{4 5 erasure}]",
		"a?from=5":                   "[{5 5 erasure} {7 7 erasure}]",
		"a?from=8":                   "[]",
		"a?from=9223372036854775807": "[]",
		"a?backwards":                "[{7 7 erasure} {4 5 erasure} {1 2 retention}]",
		"a?backwards&limit=2":        "[{7 7 erasure}]",
		"a?backwards&from=4":         "[{4 4 erasure} {1 2 retention}]",
		"a?backwards&from=1":         "[{1 1 retention}]",
	} {
		require.Equal(t, want, s.gaps(path), path)
	}
}

func TestErasedKeyNeverGetsAVersionAgain_Long(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("s", versionedStream)
	s.declare("in", `{"kind":"exchange","type":"fanout"}`)
	s.must(201, "PUT", "/v1/links", `{"source":"in","target":"s"}`)
	post := func(status int, expected ...int) reply {
		var messages []string
		for _, version := range expected {
			messages = append(messages, fmt.Sprintf(`{"routingKey":"ann","payload":%d,"expectedVersion":%[1]d}`, version))
		}
		return s.must(status, "POST", "/v1/channels/s/messages", `{"messages":[`+strings.Join(messages, ",")+`]}`)
	}
	erase := func() { s.must(200, "POST", "/v1/erase", `{"routingKey":"ann"}`) }
	post(201, 0, 1)
	erase()
	erase() // nothing is left to erase, so the version stays the same
	require.Equal(t, "1..3 next 0", s.key("ann"))
	require.Equal(t, "[{1 3 erasure}]", s.gaps("ann"))
	require.Equal(t, "3", s.sql(`select leat.key_version('s', 'ann')`))
	require.Empty(t, read[api.KeyHeadPage](s.must(200, "GET", "/v1/streams/s/keys", "")).Keys)
	for _, stale := range [][]int{{1}, {2}, {0, 2}, {0, 0}} {
		require.EqualValues(t, 3, post(409, stale...).problem().Current.Version)
	}
	s.raises("LE039", `select leat.append_message('s', 'bob', '1', expected_versions => '{"ann": 2}')`)
	require.Equal(t, "1", s.sql(`select leat.append_message('s', 'bob', '1', 0, expected_versions => '{"ann": 0}')`))

	post(201, 0, 1, 2) // a client may treat the erased key as new, and expect versions 0, 1 and 2
	require.Equal(t, "1..6 4=0 5=1 6=2 next 0", s.key("ann"))
	for _, stale := range []int{0, 1, 2, 3} {
		post(409, stale)
	}
	s.raises("LE039", `select leat.append_message('s', 'bob', '1', expected_versions => '{"ann": 0}')`)
	erase()
	post(201, 7)
	erase()
	s.publish("in", `{"routingKey":"ann","payload":"copy"}`)
	require.Equal(t, `1..10 10="copy" next 0`, s.key("ann"))

	// When appends to an erased routing key are batched into one commit, only the first may expect version 0.
	erase()
	require.Equal(t, "{stored,version_conflict,version_conflict,stored}", s.sql(`select (leat_core.write_messages(c.id, true, '{ann,ann,ann,ann}', '{1,2,3,4}',
		requests => '{1,2,3,4}', expected => '{0,1,0,12}')).statuses from leat.channels c where c.name = 's'`))

	s.requireRestored("update leat.spent_versions set version = version + 100, highest = highest + 100")
	require.Equal(t, "1..13 12=1 13=4 next 0", s.key("ann"))
	s.must(204, "DELETE", "/v1/channels/s?force=true", "")
	require.Equal(t, "0", s.sql("select count(*) from leat.spent_versions"))
	require.Empty(t, s.sql("select json_agg(v) from leat_core.verify_streams() v"))
}
