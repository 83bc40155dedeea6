package httpapi_test

import (
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/internal/servertest"
	"leat/eventstore/domain"
)

func TestEditedLinkNeedsPrune(t *testing.T) {
	t.Parallel()
	s := setup(t)
	file := func(pattern, header string) string {
		return fmt.Sprintf(`{channels: {events: {kind: exchange, type: topic}, tags: {kind: exchange, type: headers}, partner: {}},
			links: [{source: events, target: partner, match: {pattern: %q}}, {source: tags, target: partner, match: {headers: {region: %s}}}]}`, pattern, header)
	}
	s.apply(file("order.#", "eu"))
	s.must(201, "PUT", "/v1/links", `{"source":"events","target":"partner","match":{"pattern":"refund.#"}}`)
	s.apply(`links: []`) // the links stay, and are still the file's

	edited, before := file("order.paid", "us"), s.events()
	require.Equal(t, `delete link events -> partner topic "order.#" link_conflict
create link events -> partner topic "order.paid" enabled:>true
delete link tags -> partner headers all {"region":"eu"} link_conflict
create link tags -> partner headers all {"region":"us"} enabled:>true
`, s.plan(edited))
	for _, options := range []string{"", "?force=true"} {
		refusal := s.must(409, "POST", "/v1/config/apply"+options, edited).problem()
		require.Regexp(t, `events -> partner topic "order.#" .* --prune`, refusal.Detail)
		require.Len(t, refusal.Errors, 2)
	}
	require.Equal(t, before, s.events())

	s.converge(edited)
	for _, key := range []string{"order.cancelled", "order.paid", "refund.sent"} {
		s.publish("events", `{"payload":1,"routingKey":"`+key+`"}`)
	}
	deliveries := s.poll("partner", 2)
	require.Equal(t, []string{"order.paid", "refund.sent"}, []string{deliveries[0].RoutingKey, deliveries[1].RoutingKey})
}

// inUse returns the reasons for which pruning all channels is refused.
func (s site) inUse() map[string]string {
	s.t.Helper()
	reasons := map[string]string{}
	for _, change := range read[api.Plan](s.must(200, "POST", "/v1/config/plan?prune=true", `channels: {}`)).Changes {
		for _, refused := range change.Refused {
			require.Equal(s.t, domain.ChannelInUse, refused.Code, refused.Detail)
			reasons[change.Name], _, _ = strings.Cut(strings.TrimPrefix(refused.Detail, "Channel "+change.Name+" "), ".")
		}
	}
	return reasons
}

func TestPruningSparesChannelsWithRecentMessages(t *testing.T) {
	t.Parallel()
	s := setup(t)
	const topic = `{kind: exchange, type: topic}`
	s.apply(`{channels: {entry: ` + topic + `, inner: ` + topic + `, bypassed: ` + topic + `, unbound: ` + topic + `, dlx: ` + topic + `,
			jobs: {policy: {deadLetterTo: dlx, deadLetterKeep: false}}, failed: {}, purged: {}, idle: {}, log: {kind: stream}},
		links: [{source: entry, target: inner, match: {pattern: a}}, {source: inner, target: jobs, match: {pattern: "#"}},
			{source: entry, target: bypassed, match: {pattern: b}}, {source: bypassed, target: purged, match: {pattern: "#"}},
			{source: dlx, target: failed, match: {pattern: "#"}}]}`)
	require.Empty(t, s.inUse())
	s.publish("entry", `{"payload":1,"routingKey":"a"}`)
	s.publish("unbound", `{"payload":1}`)
	s.publish("purged", `{"payload":1}`)
	s.settleNext("jobs", 1, "nack", `,"action":"deadLetter"`)
	s.settleNext("failed", 1, "ack", "")
	s.must(200, "POST", "/v1/queues/purged/purge", `{}`)

	const recent, passed = "has had a message in the last hour", "is on a route that messages may have taken in the last hour"
	want := map[string]string{"entry": recent, "unbound": recent, "jobs": recent, "failed": recent, "purged": recent, "inner": passed, "dlx": passed}
	require.Equal(t, want, s.inUse())
	require.Len(t, s.must(409, "POST", "/v1/config/apply?prune=true", `channels: {}`).problem().Errors, len(want))
	require.Len(t, read[api.ChannelList](s.must(200, "GET", "/v1/channels", "")).Channels, 10)
	require.NotContains(t, s.plan(`channels: {}`, "prune=true", "force=true"), "channel_in_use")

	s.letPass(59 * time.Minute)
	require.Equal(t, want, s.inUse())
	s.letPass(2 * time.Minute)
	s.converge(`channels: {}`)
}

func TestPruningSparesChannelsWithConsumers_Long(t *testing.T) {
	t.Parallel()
	servertest.Periodic(t)
	s := setup(t)
	other := setupOn(t, s.pool, slog.New(slog.DiscardHandler))
	s.apply(`channels: {pushed: {}, polled: {}, idle: {}, s: {kind: stream}}`)
	consumer := other.dial("/v1/queues/pushed/consume")
	_, err := consumer.read()
	require.NoError(t, err)
	other.joinPoint(t, "member=m")
	require.Empty(t, read[api.PollResult](other.must(200, "POST", "/v1/queues/idle/poll", `{"max":1}`)).Deliveries)
	polled := make(chan reply, 1)
	go func() { polled <- other.call("POST", "/v1/queues/polled/poll", `{"max":1,"wait":"30s"}`) }()
	require.Eventually(t, func() bool { return other.inUse()["polled"] != "" }, timeout, 10*time.Millisecond)

	const reason = "has a consumer"
	require.Equal(t, map[string]string{"pushed": reason, "polled": reason, "s": reason}, s.inUse())
	s.apply(`channels: {}`, "prune=true", "force=true")
	require.Equal(t, 404, (<-polled).status)
}
