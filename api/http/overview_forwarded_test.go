package httpapi_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
)

// valuesOf returns what an alert has measured, by queue.
func valuesOf(alerts []api.Alert, name string) map[string]float64 {
	values := map[string]float64{}
	for _, alert := range alerts {
		for _, f := range alert.Findings {
			if alert.Name == name {
				values[f.Labels["queue"]] = f.Value
			}
		}
	}
	return values
}

// The queues payments and loops share both exchanges, but only the messages of loops come back.
const forwardingQueues = `
channels:
  work: {kind: exchange, type: topic}
  dead: {kind: exchange, type: direct}
  errors: {policy: {expectedWait: 168h}}
  wait: {policy: {deadLetterTo: work, deadLetterKeep: false, deadLetterExpired: true, messageTtl: 1h}}
  loops: {policy: {deadLetterTo: dead, deadLetterKeep: false}}
  payments: {policy: {deadLetterTo: dead, deadLetterKeep: false}}
  crashes: {policy: {deadLetterTo: errors, deadLetterKeep: false, maxDeliveries: 1}}
  expires: {policy: {deadLetterTo: errors, deadLetterKeep: false, deadLetterExpired: true}}
  overflows: {policy: {deadLetterTo: errors, deadLetterKeep: false, limit: {messages: 1, overflow: dropOldest}}}
  keeps: {policy: {deadLetterTo: errors, deadLetterKeep: true}}
links:
  - {source: work, target: loops, match: {pattern: "loops.#"}}
  - {source: work, target: payments, match: {pattern: "payments.#"}}
  - {source: dead, target: wait, match: {pattern: loops}}
  - {source: dead, target: errors, match: {pattern: payments}}
`

func TestForwardedFailuresAreANotice(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.apply(forwardingQueues)
	for _, queue := range []string{"payments", "payments", "loops", "keeps"} {
		s.publish(queue, `{"payload":1,"routingKey":"`+queue+`"}`)
		s.settleNext(queue, 1, "nack", `,"action":"deadLetter"`)
	}
	for _, queue := range []string{"crashes", "expires", "overflows"} {
		s.publish(queue, `{"payload":1}`)
		s.must(200, "POST", "/v1/queues/"+queue+"/poll", `{"lease":"100ms"}`)
	}
	s.publish("expires", `{"payload":1,"ttl":"1ms"}`)
	s.publish("overflows", `{"payload":1}`)
	s.publish("overflows", `{"payload":1}`)
	s.sweepUntil(func() bool { return s.overview("").InFlight == 0 && s.ready("errors") >= 6 })

	require.Equal(t, map[string]float64{"payments": 2, "crashes": 1}, valuesOf(s.overview("").Alerts, "LeatFailuresForwarded"))

	// The notice ends when an operator has returned all failures, but not when a consumer of the error queue acks them.
	forwarded := func() map[string]float64 { return valuesOf(s.overview("").Alerts, "LeatFailuresForwarded") }
	s.must(200, "POST", "/v1/queues/errors/dead-letters/return", `{"filter":{"from":"payments"}}`)
	require.Equal(t, map[string]float64{"crashes": 1}, forwarded())
	s.settleNext("payments", 1, "nack", `,"action":"deadLetter"`)
	require.Equal(t, map[string]float64{"payments": 3, "crashes": 1}, forwarded())
	for s.ready("errors") > 0 {
		s.settleNext("errors", 1, "ack", "")
	}
	require.Contains(t, forwarded(), "payments")

	s.letPass(11 * time.Minute)
	require.Empty(t, valuesOf(s.overview("").Alerts, "LeatFailuresForwarded"))
}
