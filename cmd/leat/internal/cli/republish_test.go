package cli

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/eventstore/domain"
)

// A recall always warns that the log lacks a part of its period. It fails, unless it was to begin wherever the log does.
func TestExitCodeOfAnIncompleteRecall(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		logBegin domain.Position
		flags    []string
		want     int
	}{
		"retention":            {500, nil, exitOK},
		"retention with since": {500, []string{"--since", "2h"}, exitRefused},
		"gap":                  {1, nil, exitRefused},
		"gap with from":        {500, []string{"--from", "500"}, exitRefused},
	} {
		broker := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			assert.NoError(t, json.NewEncoder(w).Encode(api.Republish{ID: 900, From: c.logBegin, AckedBy: "v42", Finished: true, GoneUntil: new(time.Now())}))
		}))
		t.Cleanup(broker.Close)
		got := command(t.Context(), "", append([]string{"republish", "start", "bills", "bills", "--acked-by", "v42", "--url", broker.URL}, c.flags...)...)
		require.Equal(t, c.want, got.Code, "%s: %s", name, got.Errs)
		require.Contains(t, got.Errs, "the log lacks a part of the period", name)
	}
}
