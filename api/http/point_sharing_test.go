package httpapi_test

import (
	"fmt"
	"log/slog"
	"maps"
	"testing"
	"time"

	"github.com/coder/websocket"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/migrations/dbtest"
)

// joinPoint subscribes with the point "p", as a current client does.
func (s site) joinPoint(t *testing.T, query string) (*websocket.Conn, api.SubscribedFrame) {
	t.Helper()
	conn := s.connect("/v1/streams/s/subscribe?point=p&from=earliest&"+query, nil)
	frame := readFrame[api.SubscribedFrame](t, conn)
	require.Equal(t, api.FrameSubscribed, frame.Type)
	return conn, frame
}

func (s site) partitionOffsets() (offsets []domain.Offset) {
	for _, p := range read[api.Point](s.must(200, "GET", pointP, "")).Partitions {
		offsets = append(offsets, p.Next)
	}
	return offsets
}

func TestSingleActivePoint(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("s", `{"kind":"stream"}`)
	require.True(t, read[api.Point](s.must(201, "PUT", pointP, `{"singleActive":true}`)).SingleActive)
	active, first := s.joinPoint(t, "key=a")
	standby, second := s.joinPoint(t, "key=a")
	require.Len(t, first.Leases, 1)
	require.Equal(t, []domain.Lease{}, second.Leases)

	s.publish("s", keyed("b a a"))
	require.Equal(t, first.Leases[0], readFrame[api.MessagesFrame](t, active).Messages[0].Lease)
	commit := fmt.Sprintf(`{"commit":[{"stream":"s","point":"p","offset":1,"lease":%q}]}`, first.Leases[0])
	s.must(200, "POST", "/v1/transactions", commit) // passes the message that the key pattern omits
	require.NoError(t, active.CloseNow())
	require.Len(t, readFrame[api.AssignedFrame](t, standby).Leases, 1)
	require.EqualValues(t, 2, readFrame[api.MessagesFrame](t, standby).Messages[0].Offset)

	require.Empty(t, s.sql("select json_agg(v) from leat_core.verify_streams() v"))
	require.False(t, read[api.Point](s.must(200, "PATCH", pointP, `{"singleActive":false}`)).SingleActive)
	require.Equal(t, domain.PointMoved, readFrame[api.ErrorFrame](t, standby).Problem.Code)
}

// A handler may outlast its connection. Its commit or failure counts until another reader has had the partition.
func TestCommitOutlastsAReconnect(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("s", `{"kind":"stream"}`)
	s.must(201, "PUT", pointP, `{"singleActive":true}`)
	s.must(200, "PATCH", pointP, `{"maxAttempts":5}`)
	s.publish("s", keyed("a a a a"))
	leave := func(conn *websocket.Conn) {
		require.NoError(t, conn.CloseNow())
		require.Eventually(t, func() bool { return len(read[api.Point](s.must(200, "GET", pointP, "")).Members) == 0 }, timeout, 5*time.Millisecond)
	}
	commit := func(status int, by api.SubscribedFrame, offset int) {
		t.Helper()
		s.must(status, "POST", pointP+"/commit", fmt.Sprintf(`{"offset":%d,"lease":%q}`, offset, by.Leases[0]))
	}
	transact := func(status int, by api.SubscribedFrame, offset int) {
		t.Helper()
		s.must(status, "POST", "/v1/transactions", fmt.Sprintf(`{"commit":[{"stream":"s","point":"p","offset":%d,"lease":%q}]}`, offset, by.Leases[0]))
	}
	fail := func(status int, by api.SubscribedFrame, offset int) {
		t.Helper()
		s.must(status, "POST", pointP+"/fail", fmt.Sprintf(`{"offset":%d,"lease":%q,"reason":"no"}`, offset, by.Leases[0]))
	}
	conn, first := s.joinPoint(t, "member=a")
	again := "member=a&epoch=" + first.Epoch.String()
	leave(conn)
	fail(200, first, 0)
	commit(200, first, 0)
	s.joinPoint(t, again)
	conn, _ = s.joinPoint(t, again) // the broker has not noticed that the last connection is gone
	fail(200, first, 1)
	commit(200, first, 1)
	transact(200, first, 2)

	leave(conn)
	commit(200, first, 2)
	conn, other := s.joinPoint(t, "member=b")
	require.NotEmpty(t, other.Leases, "a late commit reserves nothing")
	commit(409, first, 3)
	standby, _ := s.joinPoint(t, again)
	require.NoError(t, conn.CloseNow())
	back := api.SubscribedFrame{Leases: readFrame[api.AssignedFrame](t, standby).Leases}
	commit(409, other, 3)
	commit(409, first, 3)
	transact(409, first, 3)
	fail(409, first, 3)

	s.joinPoint(t, "member=a") // a new process with the same name
	commit(409, back, 3)
}

func TestPointSplits(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("s", `{"kind":"stream"}`)
	s.publish("s", keyed("a b c a"))
	conn, old := s.joinPoint(t, "partitions=2&member=old")
	readFrame[api.MessagesFrame](t, conn)
	commit := fmt.Sprintf(`{"offset":2,"lease":%q}`, old.Leases[0])
	s.must(200, "POST", pointP+"/commit", commit)
	for partitions, status := range map[int]int{0: 422, 1: 409, 3: 409, 66: 422, 1 << 40: 422} {
		s.must(status, "PATCH", pointP, fmt.Sprintf(`{"partitions":%d}`, partitions))
	}
	require.Equal(t, old.Generation, read[api.Point](s.must(200, "PATCH", pointP, `{"partitions":2}`)).Generation)

	s.must(200, "PATCH", pointP, `{"partitions":4,"singleActive":true,"match":{"pattern":"*"}}`)
	require.Equal(t, []domain.Offset{3, 0, 3, 0}, s.partitionOffsets())
	require.Equal(t, domain.PointMoved, readFrame[api.ErrorFrame](t, conn).Problem.Code)
	require.Equal(t, domain.PointMoved, s.call("POST", pointP+"/commit", commit).problem().Code)
	_, other := s.joinPoint(t, "member=other")
	require.Empty(t, other.Leases, "the old member may still be handling messages")
	_, back := s.joinPoint(t, "partitions=2&member=old")
	require.NotEmpty(t, back.Leases)
	s.requireRestored("update leat.points set single_active = false")
}

func TestAlignSplitsOffsets(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("s", `{"kind":"stream"}`)
	s.publish("s", keyed("b a c b a"))
	s.must(201, "PUT", pointP, `{"from":"earliest","partitions":2}`)
	m := withRows(s, nil)
	require.Zero(t, m.align())
	m.apply(0, 1)
	m.apply(1, 0)
	backup := readModel{s, maps.Clone(m.rows)}
	s.must(200, "POST", pointP+"/commit", `{"offset":1}`)
	m.apply(0, 4) // partition 1 is behind

	s.must(200, "PATCH", pointP, `{"partitions":4}`)
	require.Zero(t, m.align())
	for partition, applied := range []domain.Offset{4, 0, 4, 0} {
		require.Equal(t, applied, m.rows[partition].Offset)
	}

	s.must(200, "POST", pointP+"/commit", `{"offset":4}`)
	s.must(200, "PATCH", pointP, `{"partitions":8}`)
	require.Contains(t, backup.align().Warning, "lacks offset 2")
	require.Equal(t, 2, m.next())
}

func TestConfigurationSplitsAPoint_Long(t *testing.T) {
	t.Parallel()
	s := setup(t)
	file := func(settings string) string {
		return `{"channels":{"s":{"kind":"stream"}},"points":[{"stream":"s","point":"p",` + settings + `}]}`
	}
	s.declare("s", `{"kind":"stream"}`)
	s.must(201, "PUT", pointP, `{}`) // as by a reader that starts before its file is applied
	s.converge(file(`"partitions":4,"singleActive":true`))
	require.Contains(t, s.export(""), `"singleActive"`)

	for _, settings := range []string{`"partitions":4,"singleActive":true`, `"singleActive":true`} {
		require.Equal(t, []string{`point s "p": singleActive has no effect, because each of its 4 partitions can have its own active reader`},
			read[api.Plan](s.must(200, "POST", "/v1/config/apply", file(settings))).Warnings)
	}

	rollback := read[api.Plan](s.must(200, "POST", "/v1/config/apply", file(`"partitions":2,"singleActive":false`)))
	require.Equal(t, []string{`point s "p" keeps its 4 partitions; to have 2, it has to be recreated`}, rollback.Warnings)
	require.Empty(t, s.plan(""), "no drift")
	require.Len(t, s.partitionOffsets(), 4)
	require.NotContains(t, s.export(""), `"singleActive"`)
	require.Equal(t, domain.ConfigRefused, s.call("POST", "/v1/config/apply", file(`"partitions":6`)).problem().Code)
}

// A member that reconnects may still be handling messages. The trigger is another member that asks at the moment of the join.
func TestPartitionIsAssignedBeforeItIsHandedOver(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("s", `{"kind":"stream"}`)
	s.must(201, "PUT", pointP, `{"partitions":2}`)
	_, err := s.pool.Exec(t.Context(), `create function public.ask() returns trigger language plpgsql as
		$$begin new.successor := row('other', (new.owner).broker, 1)::leat.reader; return new; end$$;
		create trigger ask before update on leat.point_cursors for each row
		when (new.partition = 1 and old.owner is null and (new.owner).member = 'old') execute function public.ask()`)
	require.NoError(t, err)
	conn, subscribed := s.joinPoint(t, "member=old&handover=true")
	require.Len(t, subscribed.Leases, 2)
	require.Equal(t, subscribed.Leases[:1], readFrame[api.AssignedFrame](t, conn).Leases)
}

func TestPrunedPointDoesNotComeBackByItself(t *testing.T) {
	t.Parallel()
	s := setup(t)
	file := func(points string) string { return `{"channels":{"s":{"kind":"stream"}},"points":[` + points + `]}` }
	requireRefusal := func(command string) {
		t.Helper()
		conn := s.connect("/v1/streams/s/subscribe?point=p&from=0", nil)
		for _, problem := range []*api.Problem{
			readFrame[api.ErrorFrame](t, conn).Problem,
			new(s.must(404, "GET", "/v1/streams/s/subscribe?point=p", "").problem()),
			new(s.must(404, "PUT", pointP, `{"from":"earliest"}`).problem()),
		} {
			require.Equal(t, domain.PointNotFound, problem.Code)
			require.Contains(t, problem.Detail, "`leat point create s p "+command+"`")
		}
		s.raises("LE033", "select leat.create_point('s', 'p')")
	}
	filtered := file(`{"stream":"s","point":"p","partitions":2,"match":{"pattern":"it's.*"}}`)
	s.apply(filtered)
	s.publish("s", keyed("a b c"))
	s.must(200, "POST", pointP+"/commit", `{"offset":1}`)
	s.apply(file(""), "prune=true")
	s.apply(file(`{"stream":"s","point":"later"}`))
	s.requireRestored("update leat.points set generation = 1; update leat.configuration set data = '{}'")
	requireRefusal(`--from 2 --partitions 2 --match topic --pattern 'it'\''s.*'`)

	s.must(201, "PUT", pointP, `{"from":"2","recreate":true}`)
	s.joinPoint(t, "member=new")
	for _, next := range []string{`{"stream":"s","point":"later"}`, `{"stream":"s","point":"last"}`} {
		s.must(204, "DELETE", pointP, "")
		s.apply(file(next))
		s.must(201, "PUT", pointP, `{}`) // a point that was deleted by hand is forgotten, also under the next file
	}

	s.apply(file(`{"stream":"s","point":"p","singleActive":true}`))
	s.apply(file(""), "prune=true")
	requireRefusal("--from 0 --single-active")
	s.apply(filtered) // a file brings it back
	s.apply(file(""), "prune=true")
	s.must(204, "DELETE", "/v1/channels/s?force=true", "")
	s.declare("s", `{"kind":"stream"}`)
	s.must(201, "PUT", pointP, `{}`) // another stream of that name has no past
}

// Retention drops the events that pruned both points, and the one that created p again.
func TestPrunedPointsAfterRetention_Long(t *testing.T) {
	t.Parallel()
	s := setupOn(t, dbtest.New(t), slog.New(slog.DiscardHandler))
	s.apply(`{channels: {s: {kind: stream}}, points: [{stream: s, point: p}, {stream: s, point: q, match: {headers: {paid: true}}}]}`)
	s.apply(`points: []`, "prune=true")
	s.must(201, "PUT", pointP, `{"recreate":true}`)

	_, err := s.pool.Exec(t.Context(), `select leat_core.skip_positions(max(high)) from leat.partitions`)
	require.NoError(t, err)
	s.declare("later", `{}`)
	require.Eventually(t, func() bool {
		dropped, err := (&eventstore.Retention{Store: eventstore.New(s.pool), Age: 1}).Drop(t.Context())
		return err == nil && dropped > 0
	}, time.Minute, 100*time.Millisecond)

	s.must(204, "DELETE", pointP, "")
	s.must(201, "PUT", pointP, `{}`)
	require.Contains(t, s.must(404, "PUT", "/v1/streams/s/points/q", `{}`).problem().Detail, `--from 0 --match headers --headers '{"paid": true}'`)
}

func TestDisconnectAHungMember(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("s", `{"kind":"stream"}`)
	s.must(201, "PUT", pointP, `{"singleActive":true}`)
	hung, _ := s.joinPoint(t, "member=hung&handover=true")
	healthy, _ := s.joinPoint(t, "member=healthy&handover=true")
	const disconnect = "/v1/queues/s/consumers/disconnect"
	s.must(404, "POST", disconnect, `{"consumer":"nobody"}`)
	s.must(422, "POST", disconnect, `{"consumer":"hung","address":"127.0.0.1:1"}`)
	require.Equal(t, 1, read[api.RelieveResult](s.must(200, "POST", disconnect, `{"consumer":"hung"}`)).Connections)
	require.Equal(t, api.CloseDisconnected, readFrame[api.ErrorFrame](t, hung).Close)
	require.Len(t, readFrame[api.AssignedFrame](t, healthy).Leases, 1)
}

func TestAlignWarnsOfATrimmedBeginning(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("s", `{"kind":"stream","policy":{"retention":{"messages":2}}}`)
	s.publish("s", keyed("a a a a a"))
	s.sql("select leat_core.trim_streams(100)")
	s.must(201, "PUT", pointP, `{"from":"earliest"}`)
	m := withRows(s, nil)
	require.Contains(t, m.align().Warning, "starts at offset 3")
	require.Zero(t, m.align(), "once is enough")
	m.recreate(`{"from":"4"}`)
	require.Zero(t, withRows(s, nil).align(), "this one starts later on purpose")
}
