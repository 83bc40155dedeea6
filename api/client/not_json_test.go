package client_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
)

func TestLoginPageInsteadOfLinesIsASyntaxError(t *testing.T) {
	t.Parallel()
	for _, page := range []string{"<html>", "<html>\n"} {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, page) }))
		t.Cleanup(server.Close)
		c := connect(t, server.URL)
		_, err := c.Find(t.Context(), api.FindRequest{}, func(api.Found) {})
		require.ErrorAs(t, err, new(*json.SyntaxError))

		var last error
		for _, err := range c.StreamEvents(t.Context(), client.EventsFilter{}) {
			last = err
		}
		require.ErrorAs(t, last, new(*json.SyntaxError))
	}
}
