package brokerlog

import (
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/eventstore/domain"
)

// After a restore without a damaged file, the log has a gap. It still has to be archived, and erasures have to find its events.
func TestReadsCrossGaps(t *testing.T) {
	t.Parallel()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/v1/log" {
			assert.NoError(t, json.NewEncoder(w).Encode(api.Log{Begin: 1}))
		} else if r.URL.Query().Get("acrossGaps") != "true" {
			problem := api.NewProblem(domain.EventsGone, "Positions 5 to 9 are missing from the log.")
			w.Header().Set("Content-Type", api.ContentProblem)
			w.WriteHeader(problem.Status)
			assert.NoError(t, json.NewEncoder(w).Encode(problem))
		}
	}))
	defer server.Close()
	broker, err := client.New(server.URL, client.Options{})
	require.NoError(t, err)
	defer broker.Close()
	log := Log{Broker: broker}

	require.NoError(t, log.Copy(t.Context(), io.Discard, 1, 20, false))
	for _, err := range log.Events(t.Context(), "message.erased", 1) {
		require.NoError(t, err)
	}
	_, err = log.Published(t.Context(), []domain.Position{1, 20}, func(*api.Event) {})
	require.NoError(t, err)
}
