package httpapi_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// requireWaits checks the findings of LeatMessagesWait, in hours by queue.
func (s site) requireWaits(hours map[string]float64) {
	s.t.Helper()
	found := valuesOf(s.overview("").Alerts, "LeatMessagesWait")
	for queue, seconds := range found {
		found[queue] = (time.Duration(seconds) * time.Second).Round(time.Hour).Hours()
	}
	require.Equal(s.t, hours, found)
}

func TestRecoveryRestartsTheWait(t *testing.T) {
	t.Parallel()
	s := setup(t)
	execute := func(sql string) {
		_, err := s.pool.Exec(t.Context(), sql)
		require.NoError(t, err)
	}
	s.apply(`channels: {all: {}, singly: {}, behind: {}, retried: {}, released: {}, circuit: {mode: fifo}}`)
	for queue, n := range map[string]int{"all": 5, "singly": 25, "behind": 1, "retried": 1, "circuit": 1} {
		execute(fmt.Sprintf(`select leat.publish('%[1]s', 'x', 'k') from generate_series(1, %[2]d);
			select leat.nack('%[1]s', array(select receipt from leat.poll('%[1]s', %[2]d)), 'deadLetter')`, queue, n))
	}
	s.letPass(time.Hour)
	for _, queue := range []string{"behind", "retried", "released", "circuit"} {
		s.publish(queue, `{"payload":1,"routingKey":"k"}`)
	}
	s.settleNext("retried", 1, "nack", `,"delay":"0s"`)
	s.letPass(2 * time.Hour)
	execute(`update leat.queue_runs set due_at = due_at - interval '1 hour'`)

	s.settleNext("released", 1, "release", "")
	s.must(200, "POST", "/v1/queues/circuit/circuits/k/close", `{"recover":true}`)
	execute(`select setval('leat.position_seq', nextval('leat.position_seq') + 20000)`) // late events have an index of their own
	execute(`select leat.recover_all(q) from unnest('{all,behind,retried}'::text[]) q`)
	execute(`select leat.recover('singly', array[m.message_id]) from leat.queue_messages m where m.channel = 'singly'`)
	s.requireWaits(map[string]float64{"behind": 2, "retried": 1, "released": 2})
	gauges := string(s.must(200, "GET", "/metrics", "").body)
	require.Regexp(t, `leat_queue_longest_wait_seconds{queue="all"} 1\d{4}\b`, gauges)
	require.Regexp(t, `leat_queue_alert_wait_seconds{queue="all"} \d{1,3}\b`, gauges)

	s.letPass(time.Hour)
	s.requireWaits(map[string]float64{"all": 1, "singly": 1, "circuit": 1, "behind": 3, "retried": 1, "released": 3})
}

func TestOwnExpectedWaitCountsInADelayQueue(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.apply(`{channels: {late: {}}, vhosts: {/: {expectations: {all: {pattern: ".*", expectedWait: 1m}}}}}`)
	for queue, wait := range map[string]string{"overdue": "1m", "in-time": "2h", "by-pattern": "0s"} {
		s.declare(queue, `{"amqp":{"vhost":"/"},"policy":{"messageTtl":"72h","deadLetterExpired":true,"deadLetterTo":"late","expectedWait":"`+wait+`"}}`)
		s.publish(queue, `{"payload":1}`)
	}
	s.letPass(time.Hour)
	require.Equal(t, []string{"LeatNoConsumers overdue", "LeatMessagesWait overdue"}, findingsOf(s.overview("").Alerts))
	gauges := string(s.must(200, "GET", "/metrics", "").body)
	require.Contains(t, gauges, `leat_queue_longest_wait_seconds{queue="overdue"} 0`+"\n")
	require.Contains(t, gauges, `leat_queue_unattended_seconds{queue="overdue"} 0`+"\n")
}
