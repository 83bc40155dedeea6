package httpapi_test

import (
	"bytes"
	"encoding/json"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api"
)

// A search returns only messages from channels that the user may read. Searching an audited channel is recorded in the
// log under the user's name.
func TestFindWhatOneMayRead(t *testing.T) {
	t.Parallel()
	admin := setupUsers(t)
	admin.declare("shop", `{"kind":"exchange","type":"fanout"}`)
	for _, name := range []string{"orders.billing", "orders.audit", "secret"} {
		admin.declare(name, `{"policy":{"audited":true}}`)
		admin.must(201, "PUT", "/v1/links", `{"source":"shop","target":"`+name+`"}`)
	}
	admin.publish("shop", `{"payload":{"order":{"id":4711}}}`)
	channels := func(s site, body string) (names []string) {
		t.Helper()
		for _, m := range read[api.Found](s.must(200, "POST", "/v1/find", body)).Messages {
			names = append(names, m.Channel)
		}
		return names
	}
	const order = `"payload":{"order.id":"4711"}`
	require.ElementsMatch(t, []string{"shop", "orders.billing", "orders.audit", "secret"}, channels(admin, `{`+order+`}`))

	clerk := admin.user("clerk", "application", may("orders.#", "read"), may("shop", "publish"))
	require.ElementsMatch(t, []string{"orders.billing", "orders.audit"}, channels(clerk, `{`+order+`}`))
	require.Equal(t, []string{"orders.billing"}, channels(clerk, `{"channels":"*.billing",`+order+`}`))
	clerk.must(404, "POST", "/v1/find", `{"channels":"secret",`+order+`}`)
	admin.user("printer", "application", may("orders.#", "consume")).must(403, "POST", "/v1/find", `{`+order+`}`)
	audited := read[api.EventPage](admin.must(200, "GET", "/v1/events?kind=access.read&actor=clerk&channel=orders.audit", "")).Events
	require.Len(t, audited, 1)

	// The NDJSON response has each message once.
	lines := bytes.Split(bytes.TrimSpace(admin.must(200, "POST", "/v1/find", `{`+order+`}`, header{"Accept": "application/x-ndjson"}).body), []byte("\n"))
	require.Len(t, lines, 2)
	var part, end api.Found
	require.NoError(t, json.Unmarshal(lines[0], &part))
	require.NoError(t, json.Unmarshal(lines[1], &end))
	require.Len(t, part.Messages, 4)
	require.Empty(t, end.Messages)
	require.True(t, end.Complete)
}
