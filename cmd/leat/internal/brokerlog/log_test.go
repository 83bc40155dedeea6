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

// An archive is written across a gap of the log, but not across events that retention has dropped.
func TestCopyCrossesOnlyGaps(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		subcode, detail string
		crosses         bool
	}{
		"a gap":                  {domain.SubcodeGap, "No.", true},
		"a gap in an old broker": {"", "Positions 5 to 9 are missing from the log: their partition was dropped or detached by hand.", true},
		"retention":              {"", "Retention has dropped the events before position 10.", false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			problem := api.NewProblem(domain.EventsGone, c.detail)
			problem.Subcode = c.subcode
			server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if r.URL.Query().Get("acrossGaps") == "true" {
					return
				}
				w.Header().Set("Content-Type", api.ContentProblem)
				w.WriteHeader(problem.Status)
				assert.NoError(t, json.NewEncoder(w).Encode(problem))
			}))
			defer server.Close()
			broker, err := client.New(server.URL, client.Options{})
			require.NoError(t, err)
			defer broker.Close()

			err = Log{Broker: broker}.Copy(t.Context(), io.Discard, 1, 20, false)
			require.Equal(t, c.crosses, err == nil, "%v", err)
		})
	}
}
