package httpapi_test

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/eventstore/domain"
)

// subscribed returns the first frame of a subscription to the stream "s", which stays open.
func (s site) subscribed(t *testing.T, query string) api.SubscribedFrame {
	t.Helper()
	frame := readFrame[api.SubscribedFrame](t, s.connect("/v1/streams/s/subscribe?"+query, nil))
	require.Equal(t, api.FrameSubscribed, frame.Type)
	return frame
}

func (s site) pointNamed(name string) api.Point {
	return read[api.Point](s.must(200, "GET", "/v1/streams/s/points/"+name, ""))
}

// publishAndTrim publishes n messages to the stream "s", runs retention, and returns the stream's first offset.
func (s site) publishAndTrim(n int) int {
	s.publish("s", keyed(strings.TrimSpace(strings.Repeat("a ", n))))
	s.sql("select leat_core.trim_streams(1000)")
	return int(read[api.Channel](s.must(200, "GET", "/v1/channels/s", "")).Stream.First)
}

// endHolds lets the minute pass for which retention waits for the points that have begun.
func (s site) endHolds() {
	_, err := s.pool.Exec(s.t.Context(), "update leat.points set began_at = began_at - interval '1 minute'")
	require.NoError(s.t, err)
}

func (s site) requireStreamsMatchLog(t *testing.T) {
	t.Helper()
	require.Empty(t, s.sql("select json_agg(v) from leat_core.verify_streams() v"))
}

func TestNewPointsBeginAtTheEarliestMessage(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("s", `{"kind":"stream"}`)
	s.publish("s", keyed("a b"))
	s.must(201, "PUT", "/v1/streams/s/points/put", "")
	s.apply(`points: [{stream: s, point: file}]`)
	s.subscribed(t, "point=socket")
	s.subscribed(t, "point=group&partitions=2")
	for _, name := range []string{"put", "file", "socket", "group"} {
		require.EqualValues(t, 2, s.pointNamed(name).Lag, name)
	}
	require.EqualValues(t, 2, s.subscribed(t, "").Next)
	require.EqualValues(t, 2, s.subscribed(t, "point=late&from=latest").Next)
	require.EqualValues(t, 2, s.subscribed(t, "point=late").Next, "an existing point stays")
}

func TestRecipeFindsPointsThatBeganLate(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("s", `{"kind":"stream"}`)
	s.must(201, "PUT", "/v1/streams/s/points/early", `{"from":"latest"}`)
	s.publish("s", keyed("a b"))
	for _, name := range []string{"late", "repaired", "deleted"} {
		s.must(201, "PUT", "/v1/streams/s/points/"+name, `{"from":"latest","match":{"pattern":"b"}}`)
	}
	s.must(200, "POST", "/v1/streams/s/points/repaired/reset", `{"from":"earliest"}`)
	s.must(204, "DELETE", "/v1/streams/s/points/deleted", "")

	page, err := os.ReadFile("../../UPGRADING.md")
	require.NoError(t, err)
	recipe := regexp.MustCompile("(?s)## Points that began late.*?```sql\n(.*?);\n```").FindSubmatch(page)
	require.NotNil(t, recipe)
	require.JSONEq(t, `[{"stream":"s","point":"late","began_at":2}]`, s.sql("select json_agg(r) from ("+string(recipe[1])+") r"))
}

func TestHandoverMakesANewPointSingleActive(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("s", `{"kind":"stream"}`)
	require.Len(t, s.subscribed(t, "point=p&handover=true").Leases, 1)
	require.Equal(t, []domain.Lease{}, s.subscribed(t, "point=p&handover=true").Leases)
	s.subscribed(t, "point=group&partitions=2&handover=true")
	require.False(t, s.pointNamed("group").SingleActive)
	s.requireStreamsMatchLog(t)

	generation := s.pointNamed("p").Generation
	s.converge(`points: [{stream: s, point: p, maxAttempts: 9}]`)
	require.Equal(t, generation, s.pointNamed("p").Generation, "a file that omits the setting leaves it, and the readers, alone")
	require.Contains(t, s.export(""), `"singleActive"`)
	s.converge(`points: [{stream: s, point: p, singleActive: false}]`)
	require.False(t, s.pointNamed("p").SingleActive)

	s.must(204, "DELETE", pointP, "")
	plain, _ := s.joinPoint(t, "")
	require.Nil(t, s.subscribed(t, "point=p&handover=true").Leases, "an existing point keeps its setting")
	problem := readFrame[api.ErrorFrame](t, plain).Problem
	require.Equal(t, domain.PointTaken, problem.Code)
	require.Contains(t, problem.Detail, "singleActive")
}

func TestPointAtTheEarliestMessageWaitsForItsReader(t *testing.T) {
	t.Parallel()
	for retention, spec := range map[string]string{
		`{"messages":2}`: `{}`, `{"bytes":2}`: `{"partitions":2}`, `{"age":"1ms"}`: `{"match":{"pattern":"a"}}`,
	} {
		t.Run(retention, func(t *testing.T) {
			t.Parallel()
			s := setup(t)
			s.declare("s", `{"kind":"stream","policy":{"retention":`+retention+`}}`)
			trimmedFurther := func(than int) (first int) {
				for first <= than {
					first = s.publishAndTrim(5)
				}
				return first
			}
			first := trimmedFurther(0)
			s.must(201, "PUT", pointP, spec)
			first = trimmedFurther(first) // nothing is held for a reader that may never come
			waiting := s.pointNamed("p")
			require.EqualValues(t, first, waiting.Next)
			require.EqualValues(t, waiting.End-waiting.Next, waiting.Lag)
			require.Zero(t, waiting.Lost)
			s.requireStreamsMatchLog(t)

			require.EqualValues(t, first, s.subscribed(t, "point=p").First)
			require.Equal(t, first, s.publishAndTrim(5), "retention waits")
			require.Equal(t, "skipped", read[api.Point](s.must(200, "GET", pointP+"?minOffset="+domain.Offset(first-1).String(), "")).Outcome)
			s.requireStreamsMatchLog(t)

			s.endHolds()
			trimmedFurther(first)
			require.Positive(t, s.pointNamed("p").Lost, "a later gap is a loss")
		})
	}
}

func TestFloatingPointInSQL(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("s", `{"kind":"stream","policy":{"retention":{"messages":2}}}`)
	const readFirst = "select min(stream_offset) from leat.read_point('s', 'p')"
	s.sql("select leat.create_point('s', 'p')")
	s.publishAndTrim(5)
	s.raises("LE031", readFirst) // the stream was whole when the point was created

	s.must(200, "POST", pointP+"/reset", `{"from":"earliest"}`)
	s.publishAndTrim(5)
	require.Equal(t, "8", s.sql(readFirst))
	require.Equal(t, 8, s.publishAndTrim(5))
	s.sql("select leat.commit_point('s', 'p', 8, 9)")
	require.Equal(t, 10, s.publishAndTrim(1), "retention follows the commits")
	s.endHolds()
	s.publishAndTrim(4)
	s.raises("LE031", readFirst)

	s.must(200, "POST", pointP+"/reset", `{"from":"earliest"}`)
	s.publishAndTrim(5)
	require.NoError(t, pgx.BeginTxFunc(t.Context(), s.pool, pgx.TxOptions{AccessMode: pgx.ReadOnly}, func(tx pgx.Tx) error {
		_, err := tx.Exec(t.Context(), readFirst)
		return err
	}))
	s.sql("select leat.commit_point('s', 'p', 23, 23)")
	require.EqualValues(t, 24, s.pointNamed("p").Next)

	s.must(200, "POST", pointP+"/reset", `{"from":"earliest"}`)
	require.Equal(t, 28, s.publishAndTrim(5), "a reset ends the wait")
	require.EqualValues(t, 29, read[api.Point](s.must(200, "POST", pointP+"/skip", `{"offset":28}`)).Next)

	s.must(200, "POST", pointP+"/reset", `{"from":"earliest"}`)
	s.must(200, "POST", pointP+"/commit", `{"offset":28}`)
	s.publishAndTrim(5)
	s.raises("LE031", readFirst) // a commit has fixed the point's place
	s.requireStreamsMatchLog(t)
}

func TestResetKeepsPartitionsThatAreAhead(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("s", `{"kind":"stream","policy":{"retention":{"messages":10}}}`)
	s.publish("s", keyed("a b a b a b a b a b"))
	conn, member := s.joinPoint(t, "partitions=2&member=m")
	s.must(200, "POST", pointP+"/commit", `{"offset":8,"lease":"`+member.Leases[1].String()+`"}`)
	require.NoError(t, conn.CloseNow())
	require.Equal(t, 4, s.publishAndTrim(4))
	require.Positive(t, s.pointNamed("p").Lost)

	s.must(422, "POST", pointP+"/reset", `{"from":"latest","keepAhead":true}`)
	s.must(404, "POST", pointP+"x/reset", `{"from":"earliest","keepAhead":true}`)
	s.must(200, "POST", pointP+"/reset", `{"from":"earliest","keepAhead":true}`)
	require.Equal(t, 6, s.publishAndTrim(2))
	s.joinPoint(t, "member=m")
	require.Equal(t, []domain.Offset{6, 9}, s.partitionOffsets())
	require.Equal(t, 6, s.publishAndTrim(10))
	s.requireStreamsMatchLog(t)
}

// A projector checks its offsets before its subscription begins, and retention goes on in between.
func TestAlignAtAFloatingPoint(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("s", `{"kind":"stream","policy":{"retention":{"messages":2}}}`)
	begin := func(m readModel) domain.Alignment {
		require.Empty(t, m.align().Mismatch)
		s.publishAndTrim(5)
		next := s.subscribed(t, "point=p").Next
		s.endHolds()
		return m.align(domain.StoredOffset{Offset: next})
	}
	s.publishAndTrim(5)
	s.must(201, "PUT", pointP, "")
	m := withRows(s, nil)
	require.Zero(t, begin(m), "an empty read model begins with its point")

	m.apply(0, 8)
	s.must(200, "POST", pointP+"/commit", `{"offset":8}`)
	s.publishAndTrim(5)
	s.must(200, "POST", pointP+"/reset", `{"from":"earliest"}`)
	require.Zero(t, begin(m), "the operator has accepted the gap")

	m.apply(0, 18)
	m.recreate("")
	require.Contains(t, begin(m).Mismatch, "lacks offset 19", "nobody has accepted this one")
}
