package httpapi_test

import (
	"encoding/json"
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	httpapi "leat/api/http"
)

// A program that knows nothing of the two settings neither sees nor resets them. Only a configuration that lists the channel does.
func TestExpectationsOutliveDeclarations(t *testing.T) {
	t.Parallel()
	s := setup(t)
	policy := func() *api.Policy { return read[api.Channel](s.must(200, "GET", "/v1/channels/q", "")).Policy }
	s.declare("q", `{}`)
	before, err := json.Marshal(api.ChannelSpec{Policy: policy().Patch()})
	require.NoError(t, err)
	require.NotContains(t, string(before), "expected")
	require.NotContains(t, string(s.must(200, "GET", "/v1/config", "").body), "expected")

	s.must(422, "PATCH", "/v1/channels/q", `{"policy":{"expectedAlerts":["LeatDown"]}}`)
	s.must(200, "PATCH", "/v1/channels/q", `{"policy":{"expectedAlerts":["LeatDeadLetters"],"expectedWait":"25h"}}`)
	s.must(200, "PUT", "/v1/channels/q", string(before))
	s.must(200, "PATCH", "/v1/channels/q", string(before))
	exported := read[api.Configuration](s.must(200, "GET", "/v1/config", "")).Channels["q"].Policy
	require.Equal(t, api.PolicyPatch{ExpectedAlerts: &[]string{"LeatDeadLetters"}, ExpectedWait: new(api.Duration(25 * time.Hour))}, exported)

	s.must(200, "POST", "/v1/config/apply", `{"channels":{"q":{}}}`)
	require.Empty(t, policy().ExpectedAlerts)
	require.Zero(t, policy().ExpectedWait)
	require.Empty(t, read[api.Plan](s.must(200, "POST", "/v1/config/plan", `{"channels":{"q":{"policy":{"expectedAlerts":[],"expectedWait":"0s"}}}}`)).Changes)
}

func TestExpectationsByPattern(t *testing.T) {
	t.Parallel()
	s := setup(t)
	const file = `{"channels":{"listed":{}},"vhosts":{"shop":{
		"policies":{"limit":{"pattern":".*","definition":{"max-length":100}}},
		"expectations":{
			"results":{"pattern":"^result-","expectedAlerts":["LeatNoConsumers"]},
			"slow":{"pattern":"slow$","expectedWait":"2h"}}}}}`
	s.must(200, "POST", "/v1/config/apply", file)
	for _, name := range []string{"shop.result-1", "shop.result-slow", "shop.tasks"} {
		s.declare(name, `{"amqp":{"vhost":"shop"}}`)
	}
	s.declare("shop.own-slow", `{"amqp":{"vhost":"shop"},"policy":{"expectedWait":"30m"}}`)
	s.declare("result-elsewhere", `{"amqp":{"vhost":"/"}}`)
	for _, name := range []string{"shop.result-1", "shop.result-slow", "shop.tasks", "shop.own-slow", "result-elsewhere", "listed"} {
		s.publish(name, `{"payload":1}`)
	}
	s.letPass(time.Hour)

	overview := s.overview("")
	require.ElementsMatch(t, []string{"LeatNoConsumers shop.result-1", "LeatNoConsumers shop.result-slow", "LeatMessagesWait shop.result-slow"}, findingsOf(overview.Expected))
	require.Len(t, findingsOf(overview.Alerts), 12-3)
	require.Equal(t, []string{"listed"}, overview.Managed)
	require.Len(t, read[api.Configuration](s.must(200, "GET", "/v1/config", "")).VHosts["shop"].Expectations, 2)
	require.Empty(t, read[api.Plan](s.must(200, "POST", "/v1/config/plan", file)).Changes)

	for expectation, field := range map[string]string{
		`{"pattern":""}`:  "pattern",
		`{"pattern":"("}`: "pattern",
		`{"pattern":"a","expectedAlerts":["LeatDown"]}`: "expectedAlerts",
	} {
		plan := read[api.Plan](s.must(200, "POST", "/v1/config/plan", `{"vhosts":{"shop":{"expectations":{"e":`+expectation+`}}}}`))
		require.Equal(t, "vhosts.shop.expectations.e."+field, plan.Changes[len(plan.Changes)-1].Refused[0].Field)
	}
	s.must(200, "POST", "/v1/config/apply", `{"vhosts":{"shop":{}}}`)
	require.Empty(t, s.overview("").Expected)
}

// The queues beyond the cardinality limit share a series, on which an alert is expected only if it is for all of them.
func TestExpectationsBeyondTheCardinalityLimit_Long(t *testing.T) {
	t.Parallel()
	s := setup(t)
	var channels []string
	for i := range httpapi.MaxLabels {
		channels = append(channels, fmt.Sprintf(`"q%d":{}`, i))
	}
	s.must(200, "POST", "/v1/config/apply", `{"channels":{`+strings.Join(channels, ",")+`}}`)
	s.declare("nightly", `{"policy":{"expectedWait":"25h"}}`)
	s.declare("errors", `{"policy":{"expectedAlerts":["LeatNoConsumers"]}}`)
	s.publish("nightly", `{"payload":1}`)
	s.publish("errors", `{"payload":1}`)
	s.letPass(time.Hour)

	expected := regexp.MustCompile(`(?m)^leat_\w*expected.*`).FindAllString(string(s.must(200, "GET", "/metrics", "").body), -1)
	require.Equal(t, []string{`leat_queue_alert_expected{alert="LeatNoConsumers",queue="(others)"} 1`}, expected)
}

func TestWarningNamesTheRightAlert(t *testing.T) {
	t.Parallel()
	s := setup(t)
	declared := read[api.Channel](s.must(201, "PUT", "/v1/channels/s", `{"kind":"stream","policy":{"expectedAlerts":["LeatNoConsumers"]}}`))
	require.Equal(t, "Expecting LeatNoConsumers has no effect, because only queues raise it. The alert for streams is LeatNoReaders.", declared.Warning)
	altered := read[api.Channel](s.must(200, "PATCH", "/v1/channels/s", `{"policy":{"expectedAlerts":["LeatMessagesWait"]}}`))
	require.Contains(t, altered.Warning, "is LeatStreamLag")
	for file, advice := range map[string]string{
		`channels: {q: {policy: {expectedAlerts: [LeatNoReaders]}}}`:                               "is LeatNoConsumers",
		`channels: {x: {kind: exchange, type: fanout, policy: {expectedAlerts: [LeatNoReaders]}}}`: "can raise LeatUnroutable",
	} {
		require.Contains(t, fmt.Sprint(s.warnings(file, "")), advice)
	}
}

func TestDoctorNamesTheSettings(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.apply(`{channels: {q: {policy: {limit: {messages: 1}, expectedAlerts: [LeatDeadLetters]}}, s: {kind: stream}},
		points: [{stream: s, point: p}, {stream: s, point: nightly, expectedWait: 25h}]}`)
	s.publish("q", `{"payload":1}`)
	s.publish("s", `{"payload":1}`)
	s.letPass(time.Hour)
	report := string(s.must(200, "GET", "/v1/doctor", "").body)
	for _, text := range []string{
		"leat channel alter q --expected-wait DURATION",
		"leat channel alter q --expected-alerts 'LeatDeadLetters,LeatQueueAlmostFull'",
		"leat point alter s p --expected-wait DURATION",
		"LeatStreamLag is expected in s (point nightly)",
	} {
		require.Equal(t, 1, strings.Count(report, text), "%s in %s", text, report)
	}
}
