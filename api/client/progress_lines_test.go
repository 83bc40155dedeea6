package client_test

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
)

// A search keeps the bytes of payloads, and what it has found before its response was interrupted.
func TestFindDecodesLines(t *testing.T) {
	t.Parallel()
	payload := `{"a": 1, "a": "\ud800` + strings.Repeat("x", 100_000) + `"}`
	step := `{"messages":[{"payload":` + payload + `},{"payload":null}]}` + "\n"
	for end, failure := range map[string]string{
		`{"messages":[`: "unexpected EOF",
		`error: {"code":"shutting_down","detail":"stops"}` + "\n": "shutting_down: stops",
	} {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, step+end) }))
		t.Cleanup(server.Close)
		c, err := client.New(server.URL, client.Options{})
		require.NoError(t, err)
		t.Cleanup(c.Close)
		found, err := c.Find(t.Context(), api.FindRequest{}, nil)
		require.EqualError(t, err, "read response of POST /v1/find: "+failure)
		require.Len(t, found.Messages, 2)
		require.Equal(t, []string{payload, "null"}, []string{string(found.Messages[0].Payload), string(found.Messages[1].Payload)})
	}
}
