package client_test

import (
	"io"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api/client"
)

// StreamEvents keeps the bytes of payloads, skips heartbeats, and never takes a broken response for a complete one.
func TestStreamEventsDecodesLines(t *testing.T) {
	t.Parallel()
	const events = "\n" + `{"position":1,"payload":{"a": 1, "a": "\ud800"},"unknown":1}` + "\n\n" + `{"position":2,"payload":null}`
	for end, failure := range map[string][]string{
		"":                      nil,
		"\n\n":                  nil,
		"\n" + `{"position":3,`: {"read events: unexpected EOF"},
		"\n" + `{"error":{"code":"shutting_down","detail":"stops"}}` + "\n": {"read events: shutting_down: stops"},
	} {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, events+end) }))
		t.Cleanup(server.Close)
		c, err := client.New(server.URL, client.Options{})
		require.NoError(t, err)
		t.Cleanup(c.Close)
		var got []string
		for e, err := range c.StreamEvents(t.Context(), client.EventsFilter{}) {
			if err != nil {
				got = append(got, err.Error())
			} else {
				got = append(got, string(e.Payload))
			}
		}
		require.Equal(t, append([]string{`{"a": 1, "a": "\ud800"}`, "null"}, failure...), got)
	}
}
