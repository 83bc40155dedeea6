package httpapi_test

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestCloudEventsInBinaryMode(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("q", `{}`)
	event := header{"Ce-Specversion": "1.0", "Ce-Id": "100%", "Ce-Source": `"a \"b\""`, "Ce-Type": "%e2%82%AC+%2525"}
	const batch = `{"messages":[{"payload":1},{"payload":2}]}`
	for _, c := range []struct{ contentType, data string }{
		{"application/json", `{"order":4711}`},
		{"application/json", ""},
		{"application/json; charset=utf-8", batch},
		{"text/plain", batch},
		{"application/x-ndjson", "1\n2\n"},
		{"application/x-www-form-urlencoded", "a=1"},
	} {
		s.must(201, "POST", "/v1/channels/q/messages", c.data, event, header{"Content-Type": c.contentType})
		got := s.poll("q", 1)[0]
		require.Equal(t, c.data, string(got.Bytes()))
		require.Equal(t, c.contentType, got.ContentType)
		require.JSONEq(t, `{"ce-specversion":"1.0","ce-id":"100%","ce-source":"a \"b\"","ce-type":"€+%25"}`, string(got.Headers))
	}
	for _, value := range []string{"%C0%A0", "%00"} {
		s.must(422, "POST", "/v1/channels/q/messages", "1", event, header{"Ce-Subject": value})
	}
}
