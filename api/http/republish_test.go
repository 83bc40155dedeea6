package httpapi_test

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/eventstore"
	"leat/eventstore/domain"
)

func (s site) republish(body string) api.Republish {
	s.t.Helper()
	return read[api.Republish](s.must(http.StatusOK, http.MethodPost, "/v1/republishes", body))
}

// A range of past messages is republished in batches, and the client can follow the progress. It can also count the
// messages first with a dry run, and list the republishes.
func TestRepublish(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("q", `{}`)
	s.declare("to", `{}`)
	var ids []domain.MessageID
	for i := range 4 {
		ids = append(ids, s.publish("q", fmt.Sprintf(`{"routingKey":"k.%d","payload":%d}`, i%2, i)))
	}
	dry := s.republish(`{"source":"q","target":"to","key":"*.0","dryRun":true}`)
	require.EqualValues(t, 2, dry.Messages)
	require.Zero(t, dry.ID)
	require.Empty(t, read[api.RepublishPage](s.must(http.StatusOK, http.MethodGet, "/v1/republishes", "")).Republishes)

	r := s.must(http.StatusOK, http.MethodPost, "/v1/republishes", fmt.Sprintf(`{"source":"q","target":"to","from":%d,"to":%d}`, ids[1], ids[2]),
		header{"Accept": "application/x-ndjson"})
	lines := strings.Split(strings.TrimSpace(string(r.body)), "\n")
	require.Len(t, lines, 3)
	require.Contains(t, lines[0], `"messages":0`)
	require.Contains(t, lines[0], `"id":`)
	require.Contains(t, lines[2], `"messages":2`)
	got := s.poll("to", 2)
	require.Equal(t, ids[1], got[0].OriginMessageID)
	require.Equal(t, ids[2], got[1].OriginMessageID)

	second := s.republish(`{"source":"q","target":"to"}`)
	page := read[api.RepublishPage](s.must(http.StatusOK, http.MethodGet, "/v1/republishes?limit=1", ""))
	require.Equal(t, []api.Republish{second}, page.Republishes)
	page = read[api.RepublishPage](s.must(http.StatusOK, http.MethodGet, "/v1/republishes?cursor="+page.NextCursor, ""))
	require.Len(t, page.Republishes, 1)
	require.EqualValues(t, 2, page.Republishes[0].Messages)
	require.Empty(t, page.NextCursor)
	require.Equal(t, second, read[api.Republish](s.must(http.StatusOK, http.MethodPost, fmt.Sprintf("/v1/republishes/%d/resume", second.ID), "")))

	for body, field := range map[string]string{
		`{"source":"q","target":"none"}`:                                        "target",
		`{"source":"q"}`:                                                        "target",
		`{"source":"q","target":"to","ids":null}`:                               "ids",
		`{"source":"q","target":"to","newer":"all"}`:                            "newer",
		`{"source":"q","target":"to","again":"yes"}`:                            "again",
		`{"source":"q","target":"to","rate":-1}`:                                "rate",
		`{"source":"q","target":"to","fromOffset":1}`:                           "fromOffset",
		`{"source":"q","target":"to","from":99999999}`:                          "from",
		`{"source":"q","target":"to","key":"` + strings.Repeat("x", 256) + `"}`: "key",
	} {
		require.Equal(t, field, s.call(http.MethodPost, "/v1/republishes", body).problem().Errors[0].Field, body)
	}
}

// A team can recall the messages of its own queue. The preview counts effects in other channels without naming those.
func TestRecallByALimitedUser_Long(t *testing.T) {
	t.Parallel()
	admin := setupUsers(t)
	for _, name := range []string{"team.bills", "team.invoices", "secret"} {
		admin.declare(name, `{}`)
	}
	team := admin.user("team", "application", may("team.#", "consume", "recover", "read"))
	bill := admin.publish("team.bills", `{"payload":1,"routingKey":"ann"}`)
	other := admin.publish("team.bills", `{"payload":2,"delay":"1h"}`)
	team.must(200, "POST", "/v1/queues/team.bills/ack", fmt.Sprintf(`{"receipts":[%q]}`, team.poll("team.bills", 1)[0].Receipt), header{"Leat-Client": "v42@a"})
	for _, channel := range []string{"team.invoices", "team.invoices", "secret"} {
		admin.effect(channel, bill, other)
	}
	const recall = `{"source":"team.bills","target":"team.bills","ackedBy":"v42@*"`
	preview := team.republish(recall + `,"dryRun":true}`).Preview
	require.Equal(t, []api.RecalledMessage{{MessageID: bill, RoutingKey: "ann", AckedBy: "team/v42@a", AckedAt: preview.Messages[0].AckedAt}}, preview.Messages)
	require.Equal(t, []api.ChannelEffects{{Channel: "team.invoices", Messages: 2}, {Messages: 1}}, preview.Effects)
	both := admin.republish(fmt.Sprintf(`{"source":"team.bills","target":"secret","ids":[%d,%d],"dryRun":true}`, bill, other))
	require.EqualValues(t, 4, both.Preview.Effects[1].Messages, "an effect counts for each of its causes")
	for pattern, n := range map[string]int{"v42@*": 1, "team/*@a": 1, "*42*": 1, "42*": 0, "v42@*b": 0} {
		require.Len(t, read[api.EventPage](team.must(200, "GET", "/v1/events?channel=team.bills&actor="+pattern, "")).Events, n, pattern)
		require.Equal(t, n == 1, eventstore.IsActor("team/v42@a", pattern), pattern)
	}

	require.Zero(t, team.republish(recall+`,"ids":[]}`).Messages)
	done := team.republish(recall + `}`)
	require.Equal(t, done.ID.String(), api.RecallOf(team.poll("team.bills", 1)[0].Headers))
	path := fmt.Sprint("/v1/republishes/", done.ID)
	require.Equal(t, done, read[api.Republish](team.must(200, "GET", path, "")))
	require.True(t, done.Again)
	team.must(200, "POST", path+"/resume", "")

	// The plan names only the linked channels that the user may see, and shows nothing else of the others.
	admin.declare("team.small", `{"policy":{"limit":{"messages":1}}}`)
	admin.declare("vault", `{"policy":{"limit":{"messages":1}}}`)
	for _, target := range []string{"team.small", "vault"} {
		admin.publish(target, `{"payload":0}`)
		admin.must(201, "PUT", "/v1/links", `{"source":"team.invoices","target":"`+target+`"}`)
	}
	publisher := admin.user("publisher", "application", may("team.#", "publish", "recover", "read"))
	const trial = `{"source":"team.bills","target":"team.invoices","ackedBy":"v42@*","dryRun":true`
	require.Equal(t, []api.RecallDestination{{Channel: "team.invoices", Copies: 1}, {Channel: "team.small", Copies: 1, Full: "reject"}, {Copies: 1}},
		publisher.republish(trial+`}`).Preview.Destinations)
	require.Len(t, publisher.republish(trial+`,"skipLinks":true}`).Preview.Destinations, 1)

	team.must(403, "POST", "/v1/republishes", `{"source":"team.bills","target":"team.invoices","skipLinks":true}`)
	team.must(403, "POST", "/v1/republishes", `{"source":"secret","target":"team.bills"}`)
	for _, right := range []string{"recover", "read"} {
		user := admin.user(right, "application", may("team.#", right))
		user.must(403, "POST", "/v1/republishes", recall+`}`)
		user.must(403, "POST", path+"/resume", "")
	}
	require.NotContains(t, string(admin.user("other", "application", may("secret", "read")).must(403, "GET", path, "").body), "team.bills")
}
