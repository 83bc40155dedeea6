package httpapi_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api"
)

func TestLimitedUserSeesNothingForeign_Long(t *testing.T) {
	t.Parallel()
	admin := setupUsers(t)
	shop := admin.user("shop", "application", may("orders", "read"))
	for _, name := range []string{"secret.in", "orders", "secret.out"} {
		admin.declare(name, `{}`)
	}
	admin.must(201, "PUT", "/v1/links", `{"source":"secret.in","target":"orders"}`)
	admin.must(201, "PUT", "/v1/links", `{"source":"orders","target":"secret.out"}`)
	admin.must(201, "PUT", "/v1/schedules/secret", `{"cron":"0 0 29 2 *","payload":1,"channel":"secret.out"}`)
	origin := "/v1/messages/" + admin.publish("secret.in", `{"payload":1,"dedupId":"secret-bonus"}`).String()
	d := admin.poll("orders", 1)[0]
	admin.must(200, "POST", "/v1/queues/orders/nack", `{"receipts":["`+d.Receipt+`"],"action":"dead-letter"}`)
	admin.must(200, "POST", "/v1/queues/orders/dead-letters/recover", `{"all":true,"to":"secret.out"}`)

	admin.publish("orders", `{"payload":2}`)

	mine := "/v1/messages/" + d.MessageID.String()
	for _, path := range []string{mine + "/lineage", mine + "/history", mine + "/proof", "/metrics", "/v1/overview", "/v1/channels"} {
		require.Contains(t, string(admin.must(200, "GET", path, "").body), "secret")
		seen := string(shop.must(200, "GET", path, "").body)
		require.Contains(t, seen, "orders")
		require.NotContains(t, seen, "secret")
	}
	require.Len(t, read[api.Topology](admin.must(200, "GET", "/v1/topology", "")).Edges, 2)
	require.JSONEq(t, `{"channels":[],"edges":[],"hidden":{},"total":0,"complete":true}`, string(shop.must(200, "GET", "/v1/topology", "").body))
	for _, path := range []string{"/lineage", "/proof", "/history", "/history?lineage=false"} {
		shop.must(403, "GET", origin+path, "")
	}
	for _, search := range []string{`{"text":"bonus"}`, `{"dedupId":"secret-bonus"}`} {
		require.NotEmpty(t, read[api.Found](admin.must(200, "POST", "/v1/find", search)).Messages)
		require.Empty(t, read[api.Found](shop.must(200, "POST", "/v1/find", search)).Messages)
	}
	monitor := admin.user("prometheus", "monitor")
	require.Contains(t, string(monitor.must(200, "GET", "/metrics", "").body), "secret")
	monitor.must(403, "GET", mine, "")
	admin.must(200, "PATCH", "/v1/users/shop", `{"permissions":[]}`)
	require.Contains(t, shop.must(403, "GET", "/metrics", "").problem().Detail, "the role monitor")
}
