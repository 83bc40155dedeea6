package httpapi_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api"
)

// warnings returns all warnings of a plan.
func (s site) warnings(file, options string) []string {
	s.t.Helper()
	plan := read[api.Plan](s.must(200, "POST", "/v1/config/plan?"+options, file))
	for _, change := range plan.Changes {
		if change.Warning != "" {
			plan.Warnings = append(plan.Warnings, change.Name+": "+change.Warning)
		}
	}
	return plan.Warnings
}

func TestPlanSaysWhatElseHappens(t *testing.T) {
	t.Parallel()
	s := setupUsers(t)
	const file = `channels: {sales: {kind: stream}, failed: {}}`
	require.Empty(t, s.warnings(file, ""))
	s.apply(file)
	s.declare("billing", `{"policy":{"deadLetterTo":"failed"}}`)
	s.must(201, "PUT", "/v1/links", `{"source":"sales","target":"billing"}`)
	s.must(201, "PUT", "/v1/streams/sales/points/mailer", `{}`)
	s.must(201, "PUT", "/v1/schedules/nightly", `{"cron":"0 0 1 1 *","channel":"sales","payload":1}`)
	s.publish("sales", `{"payload":1}`)

	require.Empty(t, s.warnings(file, "prune=true"))
	require.Empty(t, s.warnings(`channels: {}`, ""))
	require.Equal(t, []string{
		"can no longer send messages to the pruned channel failed: channel billing",
		`deleted together with a pruned channel: link sales -> billing, point sales "mailer", schedule nightly`,
	}, s.warnings(`channels: {}`, "prune=true&force=true"))
	require.Equal(t, []string{
		"taken over by this file, and pruned if a later one does not list them: " +
			`channel billing, link sales -> billing, point sales "mailer", schedule nightly, user ann`,
	}, s.warnings(string(s.must(200, "GET", "/v1/config", "").body), ""))
	require.Equal(t, []string{
		`sales "a": starts at offset 1 (latest), and skips the messages before it`,
		`sales "b": starts at offset 0 (earliest), and gets the messages that the stream already has`,
	}, s.warnings(file+"\npoints: [{stream: sales, point: a, from: latest}, {stream: sales, point: b}]", ""))
}

func TestPlanSaysWhatStays(t *testing.T) {
	t.Parallel()
	s := setupUsers(t)
	s.apply(`{channels: {a: {policy: {paused: migration}}, b: {}}, users: {bob: {role: admin}},
		links: [{source: a, target: b}]}`)
	const earlier, paused = `{channels: {a: {}, b: {}}, links: []}`, "still paused, until leat resume or paused: false: channel a"
	require.Equal(t, []string{
		"kept from an earlier file, because this one has no section users: user bob", paused, "a -> b: this link still routes messages",
	}, s.warnings(earlier, ""))
	require.Equal(t, []string{paused}, s.user("olga", "operator").warnings(earlier, "prune=true"))
	require.Empty(t, s.user("zoe", "application", may("a", "configure")).warnings(`channels: {a: {policy: {paused: false}}}`, ""))
}

func TestPruningWarnsOfOtherFiles(t *testing.T) {
	t.Parallel()
	s := setupUsers(t)
	const billing, mailer = `channels: {billing: {}}`, `channels: {mailer: {}}`
	warning := func(as site, verb, file string) string {
		return read[api.Plan](as.must(200, "POST", "/v1/config/"+verb, file)).PruneWarning
	}
	require.Empty(t, warning(s.user("olga", "operator"), "apply?prune=true", billing))
	require.Empty(t, warning(s, "plan?prune=true", billing))

	require.Empty(t, warning(s.user("max", "application", may("mailer", "configure")), "plan", mailer))
	require.Regexp(t, "other files have declared$", warning(s.user("zoe", "application", may("#", "configure")), "plan", mailer))
	for _, verb := range []string{"plan", "plan?prune=true", "apply?prune=true"} {
		require.Regexp(t, "^a broker has one configuration, .* last applied by olga", warning(s, verb, mailer), verb)
	}
	s.must(404, "GET", "/v1/channels/billing", "")
}
