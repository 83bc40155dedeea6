package httpapi_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
)

// Messages that failed together share a row in the failure statistics. Every erasure updates the row, even if its count
// stays the same.
func TestFailuresFollowErasures_Long(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("q", `{}`)
	var ids []string
	for _, reason := range []string{"no stock", "no address", "no address"} {
		for range 2 {
			ids = append(ids, s.publish("q", `{"routingKey":"shop","payload":1}`).String())
		}
		s.sql(`select count(*) from leat.nack('q', array(select receipt from leat.poll('q', 2)), 'deadLetter', reason => '` + reason + `')`)
	}
	s.must(200, "GET", "/v1/failures?wait=1m&minPosition="+s.sql(`select max(position) from leat.events`), "")
	expect := func(erased, want string) {
		t.Helper()
		s.must(200, "POST", "/v1/erase", `{"messageIds":[`+erased+`]}`)
		require.Equal(t, want, s.sql(`select string_agg(format('%s/%s %s %s', routing_key, reason, dead, last_message), ', ' order by routing_key, reason)
			from leat.failing_keys`))
	}
	expect(ids[0], fmt.Sprintf("/erased 1 %s, shop/erased 1 %s, shop/no address 4 %s", ids[0], ids[1], ids[5]))
	expect(ids[1]+","+ids[4], fmt.Sprintf("/erased 3 %s, shop/erased 1 %s, shop/no address 2 %s", ids[4], ids[5], ids[3]))
	s.viewsAgree()
}
