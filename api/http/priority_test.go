package httpapi_test

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestEveryPriorityOfAQueueIsAccepted(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("q", `{}`)
	s.declare("hub", `{"kind":"exchange","type":"fanout"}`)
	s.must(201, "PUT", "/v1/links", `{"source":"hub","target":"q"}`)
	s.must(422, "POST", "/v1/channels/q/messages", `{"messages":[{"payload":0,"priority":10}]}`)
	s.must(200, "PATCH", "/v1/channels/q", `{"policy":{"maxPriority":20}}`)
	require.Contains(t, string(s.must(422, "POST", "/v1/channels/q/messages", `{"messages":[{"payload":0,"priority":21}]}`).body), "from 0 to 20")
	_, err := s.pool.Exec(t.Context(), `select leat.publish('q', '0'::text, priority => 21::smallint)`)
	require.ErrorContains(t, err, "from 0 to 20")

	altered := s.publish("q", `{"payload":0}`)
	s.publish("q", `{"payload":0,"priority":10}`)
	s.must(200, "PATCH", "/v1/queues/q/messages/"+altered.String(), `{"priority":11}`)
	s.must(201, "PUT", "/v1/schedules/s", `{"cron":"0 0 29 2 *","payload":0,"channel":"q","priority":12}`)
	s.must(201, "POST", "/v1/schedules/s/run", "")
	s.must(200, "POST", "/v1/transactions", `{"publish":[{"channel":"q","messages":[{"payload":0,"priority":13}]}]}`)
	_, err = s.pool.Exec(t.Context(), `select leat.publish('q', '0'::text, priority => 14::smallint),
		leat.publish_batch('q', '{0}'::text[], priorities => '{15}'), leat.publish('hub', '0'::text, priority => 16::smallint)`)
	require.NoError(t, err)
	s.publish("hub", `{"payload":0,"priority":255}`)
	var priorities []int
	for _, d := range s.poll("q", 8) {
		priorities = append(priorities, d.Priority)
	}
	require.Equal(t, []int{20, 16, 15, 14, 13, 12, 11, 10}, priorities)
}
