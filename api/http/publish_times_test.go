package httpapi_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
)

func TestExpiryBeforeTheDueTimeIsRefused(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("q", `{"policy": {"messageTtl": "1m"}}`) // the queue's TTL counts from the due time
	inTwoHours := `"` + time.Now().Add(2*time.Hour).Format(time.RFC3339) + `"`
	for times, field := range map[string]string{
		`"delay": "1h"`:                             "",
		`"delay": "1h", "ttl": "2h"`:                "",
		`"delay": "1h", "ttl": "1h"`:                "ttl",
		`"delay": "1h", "expiresAt": ` + inTwoHours: "",
		`"delay": "3h", "expiresAt": ` + inTwoHours: "expiresAt",
		`"ttl": "3h", "deliverAt": ` + inTwoHours:   "",
		`"ttl": "1h", "deliverAt": ` + inTwoHours:   "ttl",
	} {
		body := `{"messages": [{"payload": 1, ` + times + `}]}`
		if field == "" {
			s.must(201, "POST", "/v1/channels/q/messages", body)
		} else {
			require.Equal(t, field, read[api.Problem](s.must(422, "POST", "/v1/channels/q/messages", body)).Errors[0].Field, times)
		}
	}
	s.sql(`select leat.publish('q', '1', deliver_at => now() + '1h', expires_at => now() + '2h')`)
	for _, sql := range []string{
		`select leat.publish('q', '1', deliver_at => clock_timestamp() + '1h', expires_at => now() + '1h')`,
		`select leat.publish('q', '1', deliver_at => now() + '1h', expires_at => now() + '1h 20us')`,
		`select leat.publish_batch('q', array['1', '2'], deliver_ats => array[null, now() + '2h'], expires_ats => array[null, now() + '1h'])`,
	} {
		_, err := s.pool.Exec(t.Context(), sql)
		require.ErrorContains(t, err, "expiresAt must be later than the time when the message is due", sql)
	}
	require.Equal(t, "5", s.sql(`select count(*) from leat.queue_messages where expires_at > due_at`))
}
