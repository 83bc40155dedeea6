package httpapi_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/eventstore"
)

func TestRepairsReservePartitions(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("s", `{"kind":"stream"}`)
	s.publish("s", keyed("a b"))
	for _, repair := range []struct{ method, path, body string }{
		{"POST", pointP + "/skip", `{"offset":0}`},
		{"POST", pointP + "/reset", `{"from":"1"}`},
		{"PATCH", pointP, `{"match":{"pattern":"*"}}`},
	} {
		conn, old := s.joinPoint(t, "partitions=2&member=old")
		readFrame[api.MessagesFrame](t, conn)
		s.must(200, repair.method, repair.path, repair.body)
		require.Equal(t, eventstore.PointMoved, readFrame[api.ErrorFrame](t, conn).Problem.Code)
		s.must(409, "POST", pointP+"/commit", fmt.Sprintf(`{"offset":1,"lease":%q}`, old.Leases[1]))

		const reservedUntil = "select max(leased_until) from leat.point_cursors"
		until := s.sql(reservedUntil)
		s.must(200, "POST", pointP+"/reset", `{"from":"1"}`)
		require.Equal(t, until, s.sql(reservedUntil), "a further repair neither ends nor extends the reservation")

		_, other := s.joinPoint(t, "member=other")
		require.Empty(t, other.Leases, "after %s, the old member may still be handling messages", repair.body)
		_, back := s.joinPoint(t, "member=old")
		require.Len(t, back.Leases, 2)
		s.must(204, "DELETE", pointP, "")
	}
}
