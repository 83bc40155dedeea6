package httpapi_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api"
)

func TestChannelDeletionPlan(t *testing.T) {
	t.Parallel()
	s := setupUsers(t)
	s.declare("q", `{}`)
	s.declare("secret.queue", `{"policy":{"deadLetterTo":"q"}}`)
	s.declare("secret.stream", `{"kind":"stream"}`)
	s.publish("secret.stream", `{"payload":1}`)
	s.must(201, "PUT", "/v1/links", `{"source":"secret.stream","target":"q"}`)
	s.must(201, "PUT", "/v1/schedules/secret-job", `{"cron":"0 0 29 2 *","payload":1,"channel":"q"}`)
	s.must(201, "PUT", "/v1/streams/secret.stream/points/revenue", `{"from":"earliest"}`)
	s.must(200, "PATCH", "/v1/streams/secret.stream/points/revenue", `{"parkIn":"q"}`)
	effects := func(channel string, needsForce bool) (list []string) {
		plan := read[api.ChannelDeletion](s.must(200, "GET", "/v1/channels/"+channel+"/deletion", ""))
		require.Equal(t, needsForce, plan.NeedsForce)
		if needsForce {
			s.must(409, "DELETE", "/v1/channels/"+channel, "")
		}
		for _, e := range plan.Effects {
			require.Contains(t, e.Detail, e.Name)
			list = append(list, strings.TrimSpace(e.Kind+" "+e.Name))
		}
		return list
	}
	require.Equal(t, []string{"consumers", "publishers"}, effects("secret.queue", false))
	require.Equal(t, []string{"messages", "consumers", "publishers", "link secret.stream -> q", "point revenue"}, effects("secret.stream", true))
	require.Equal(t, []string{
		"consumers", "publishers", "deadLetters secret.queue", "link secret.stream -> q", "parking revenue", "schedule secret-job",
	}, effects("q", true))

	seen := string(s.user("eve", "application", may("q", "configure")).must(200, "GET", "/v1/channels/q/deletion", "").body)
	require.Contains(t, seen, "A schedule that you may not see")
	require.NotContains(t, seen, "secret")

	s.must(204, "DELETE", "/v1/channels/q?force=true", "")
	s.must(404, "GET", "/v1/schedules/secret-job", "")
	s.must(404, "GET", "/v1/channels/q/deletion", "")
}
