package httpapi_test

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/eventstore/domain"
)

// readModel simulates a projector that reads the replication point "p" and stores its own offset for each partition.
type readModel struct {
	site

	rows map[int]domain.StoredOffset
}

// withRows returns a read model whose stored offsets the broker has not yet checked. applied has the last offset of
// each partition.
func withRows(s site, applied map[int]domain.Offset) readModel {
	m := readModel{s, map[int]domain.StoredOffset{}}
	for partition, offset := range applied {
		m.apply(partition, offset)
	}
	return m
}

func (m readModel) apply(partition int, offset domain.Offset) {
	id, err := strconv.Atoi(m.sql(fmt.Sprintf("select m.message_id from leat_core.find_start('s') s, leat_core.stream_messages(s.channel_id, %d, 1) m", offset)))
	require.NoError(m.t, err)
	m.rows[partition] = domain.StoredOffset{Partition: partition, Offset: offset, MessageID: domain.MessageID(id)}
}

func (m readModel) align(next ...domain.StoredOffset) domain.Alignment {
	for request := (domain.AlignRequest{Next: next}); ; {
		request.Offsets = slices.Collect(maps.Values(m.rows))
		body, err := json.Marshal(request)
		require.NoError(m.t, err)
		result := read[domain.Alignment](m.must(200, "POST", pointP+"/align", string(body)))
		for _, row := range result.Store {
			require.Contains(m.t, request.Locked, row.Partition)
			m.rows[row.Partition] = row
		}
		if request.Locked, result.Store = result.Lock, nil; result.Lock == nil {
			return result
		}
	}
}

func (m readModel) next() int { return int(read[api.Point](m.must(200, "GET", pointP, "")).Next) }

func (m readModel) recreate(spec string) {
	m.must(204, "DELETE", pointP, "")
	m.must(201, "PUT", pointP, spec)
}

func TestAlignFindsWhatIsMissing(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("s", `{"kind":"stream"}`)
	s.publish("s", keyed("a a a a a b a a"))
	s.must(404, "POST", pointP+"/align", `{}`)
	s.must(201, "PUT", pointP, `{"from":"1","match":{"pattern":"a"}}`)
	for _, body := range []string{`{"locked":[64]}`, `{"offsets":[{"partition":-1,"messageId":65}]}`, `{"next":[{"offset":-2}]}`} {
		s.must(422, "POST", pointP+"/align", body)
	}
	require.True(t, read[domain.Alignment](s.must(200, "POST", pointP+"/align", `{"generation":1}`)).Discard)
	m := withRows(s, nil)
	require.Zero(t, m.align(), "a new read model begins where its point does")

	s.must(200, "POST", pointP+"/commit", `{"offset":1}`)
	require.Contains(t, withRows(s, nil).align().Mismatch, "no stored offset")
	s.must(200, "POST", pointP+"/skip", `{"offset":2}`)
	s.must(200, "POST", pointP+"/reset", `{"from":"5"}`)
	s.must(200, "POST", pointP+"/commit", `{"offset":5}`)
	s.must(200, "PATCH", pointP, `{"match":{"type":"all"}}`)
	current := withRows(s, map[int]domain.Offset{0: 1})
	require.Zero(t, current.align(), "a skip, a reset and an earlier filter omit messages on purpose")
	require.Contains(t, current.align(domain.StoredOffset{Offset: 7}).Warning, "lacks offset 6", "acked, but not yet committed")
	require.Contains(t, m.align().Warning, "lacks offset 1", "from before the reset")
	require.Equal(t, 1, m.next())

	m.apply(0, 2)
	m.recreate(`{"from":"latest"}`)
	require.Contains(t, m.align().Warning, "lacks offset 3")
	m.recreate(`{"from":"latest"}`)
	s.must(200, "PATCH", "/v1/channels/s", `{"policy":{"retention":{"messages":1}}}`)
	s.sql("select leat_core.trim_streams(100)")
	require.Contains(t, m.align().Mismatch, "retention")
}

func TestAlignAfterAnOperatorsReset(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("s", `{"kind":"stream"}`)
	s.publish("s", keyed("a a a a a"))
	s.must(201, "PUT", pointP, `{"from":"earliest"}`)
	m := withRows(s, map[int]domain.Offset{0: 2})
	require.Zero(t, m.align(), "a crash before the commit")
	s.must(200, "POST", pointP+"/commit", `{"offset":2}`)
	s.must(200, "POST", pointP+"/skip", `{"offset":3}`)

	for _, from := range []string{"earliest", "earliest", "2"} {
		s.resetPoint(from)
		why := m.align().Mismatch
		require.Contains(t, why, "`delete from leat_offsets where stream = 's' and point = 'p'`), run `leat point reset s p --from earliest`")
		require.Contains(t, why, "undo the reset instead: run `leat point reset s p --from 4`")
	}
	s.requireRestored("update leat.points set failures = '{}'")
	s.resetPoint("4")
	require.Zero(t, m.align())
	require.Equal(t, 4, m.next(), "the message stays skipped")
	require.Contains(t, withRows(s, map[int]domain.Offset{0: 0}).align().Warning, "lacks offset 1", "undoing a reset has skipped nothing")
	require.Zero(t, m.align(), "the rewind was a projector's")

	s.resetPoint("earliest")
	rebuilt := withRows(s, nil)
	require.Zero(t, rebuilt.align())
	rebuilt.apply(0, 4)
	s.requireRestored("update leat.points set failures = '{}'")
	require.Zero(t, rebuilt.align(), "a crash before the rebuild's first commit")
}

func TestAlignAfterAResetOfAGroup(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("s", `{"kind":"stream"}`)
	s.publish("s", keyed("a b a b a"))
	s.must(201, "PUT", pointP, `{"from":"earliest","partitions":2}`)
	for undo, applied := range map[string]map[int]domain.Offset{"5": {0: 4, 1: 3}, "3": {0: 4, 1: 1}, "0": {1: 3}} {
		m := withRows(s, applied)
		m.recreate(`{"from":"earliest","partitions":2}`)
		require.Zero(t, m.align())
		s.resetPoint("earliest")
		require.Contains(t, m.align().Mismatch, "undo the reset instead: run `leat point reset s p --from "+undo+"`")
		s.resetPoint(undo)
		require.Zero(t, m.align(), "although other partitions are ahead of offset %s", undo)
	}
}

func TestAlignConvertsPartitions(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("s", `{"kind":"stream"}`)
	s.publish("s", keyed("b c a b"))
	s.must(201, "PUT", pointP, `{"from":"earliest"}`)
	m := withRows(s, map[int]domain.Offset{0: 2}) // saved for one partition, but looks just as valid for partition 0 of four
	m.recreate(`{"from":"earliest","partitions":4}`)
	require.Zero(t, m.align())
	require.Equal(t, 3, m.next())
	require.EqualValues(t, 2, m.rows[1].Offset)

	m.apply(1, 3)
	for range 6 { // enough messages for more than one page
		s.publish("s", keyed(strings.Repeat("a ", 1000)))
	}
	s.publish("s", keyed("c a"))
	m.apply(0, 6005)
	s.must(200, "POST", pointP+"/commit", `{"offset":6005}`)
	require.Contains(t, withRows(s, map[int]domain.Offset{0: 6005, 1: 3, 2: 1}).align().Warning, "lacks offset 6004")

	m.recreate(`{"from":"earliest","partitions":2}`)
	require.Contains(t, m.align().Mismatch, "cannot change from 4 to 2 partitions yet. Recreate point p with 4,")
	m.apply(2, 6004)
	require.Zero(t, m.align())
	require.Equal(t, 6006, m.next())
	require.EqualValues(t, -1, m.rows[2].Offset)
}

func TestPointRefusesAFormerReader(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("s", `{"kind":"stream"}`)
	s.publish("s", keyed("a a"))
	join := func(more string) domain.Reader {
		conn := s.connect("/v1/streams/s/subscribe?point=p&from=earliest&member=same"+more, nil)
		defer func() { _ = conn.CloseNow() }()
		_, data, err := conn.Read(t.Context())
		require.NoError(t, err)
		var frame api.SubscribedFrame
		require.NoError(t, json.Unmarshal(data, &frame))
		return frame.Reader
	}
	first := join("")
	require.NotEqual(t, first, join("&reader="+first.String()))
	s.must(200, "POST", pointP+"/commit", fmt.Sprintf(`{"offset":0,"reader":%q}`, first)) // a reader's id stays valid after its own reconnect

	second := join("")
	for path, body := range map[string]string{
		pointP + "/commit": `{"offset":1,"reader":%q}`,
		pointP + "/fail":   `{"offset":1,"reader":%q}`,
		"/v1/transactions": `{"commit":[{"stream":"s","point":"p","offset":1,"reader":%q}]}`,
	} {
		require.Equal(t, domain.PointTaken, s.call("POST", path, fmt.Sprintf(body, first)).problem().Code, path)
	}
	s.must(422, "GET", "/v1/streams/s/subscribe?point=p&reader=me", "")
	s.must(200, "POST", pointP+"/commit", fmt.Sprintf(`{"offset":1,"reader":%q}`, second))
}
