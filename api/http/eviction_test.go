package httpapi_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api"
)

func TestOnlyAPublishOrANewLimitEvicts(t *testing.T) {
	t.Parallel()
	s := setup(t)
	policy := func(lease string, limit int) string {
		return fmt.Sprintf(`{"policy": {"lease": %q, "limit": {"messages": %d, "overflow": "dropOldest"}}}`, lease, limit)
	}
	ready := func() int64 { return read[api.Channel](s.must(200, "GET", "/v1/channels/q", "")).Counts.Ready }
	s.declare("q", policy("1h", 2))
	var leased []api.Delivery
	for range 3 {
		s.publish("q", `{"payload": 1}`)
		s.publish("q", `{"payload": 2}`)
		leased = append(leased, s.poll("q", 2)...)
	}
	s.must(200, "POST", "/v1/queues/q/release", `{"receipts": `+receipts(leased...)+`}`)

	for _, patch := range []string{`{"policy": {"paused": "repair"}}`, `{"policy": {"paused": ""}}`, policy("2h", 2)} {
		require.Zero(t, read[api.Channel](s.must(200, "PATCH", "/v1/channels/q", patch)).Dropped, patch)
		require.EqualValues(t, 6, ready(), patch)
	}
	s.apply(`{"channels": {"q": ` + policy("3h", 2) + `}}`)
	require.EqualValues(t, 6, ready())

	plan := read[api.Plan](s.must(200, "POST", "/v1/config/apply?force=true", `{"channels": {"q": `+policy("3h", 4)+`}}`))
	require.EqualValues(t, 2, plan.Changes[0].Dropped)
	require.EqualValues(t, 4, ready())
	s.publish("q", `{"payload": 1}`)
	require.EqualValues(t, 4, ready())
}

func TestPlanOfARetentionSparesHeldMessages(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("q", `{"mode": "fifo"}`)
	s.makeDead("ann", 1)
	s.publish("q", `{"routingKey": "ann", "payload": "held"}`)
	_, err := s.pool.Exec(t.Context(), `update leat.queue_runs set died_at = died_at - interval '2 hours'`)
	require.NoError(t, err)
	const file = `{"channels": {"q": {"mode": "fifo", "policy": {"deadLetterRetention": "1h"}}}}`
	require.EqualValues(t, 1, read[api.Plan](s.must(200, "POST", "/v1/config/plan?force=true", file)).Changes[0].Dropped)
}
