package cli

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/cmd/leat/internal/clitest"
	"leat/eventstore/domain"
)

// The output joins the pages, also when their lists are too long to stay in memory.
func TestReconcileJoinsPages_Long(t *testing.T) {
	t.Parallel()
	const pages, missing = 3, 8000
	broker := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/v1/status" { // simulate a user who may not read the status
			w.Header().Set("Content-Type", "application/problem+json")
			w.WriteHeader(http.StatusForbidden)
			assert.NoError(t, json.NewEncoder(w).Encode(api.NewProblem(api.Forbidden, "You need the right read.")))
			return
		}
		var request api.ReconcileRequest
		assert.NoError(t, json.NewDecoder(r.Body).Decode(&request))
		n, _ := strconv.Atoi(request.Cursor)
		page := api.Reconciliation{
			Messages: missing + 2, Dead: 2, From: 1, To: 99_999, Behind: "projection",
			Apart: []api.ReconciledApart{{Reason: "dead", Channel: "billing", Messages: 1}, {Reason: "dead", Channel: "q" + request.Cursor, Messages: 1}},
		}
		for i := range missing {
			page.Missing = append(page.Missing, api.ReconciledMessage{MessageID: domain.MessageID(n*missing + i + 1), State: "acked"})
		}
		if n == 1 {
			page.Repeated = []api.ReconciledMessage{{MessageID: 50_000, State: "acked", Effects: []domain.MessageID{50_001, 50_002}}}
		}
		if n+1 < pages {
			page.NextCursor = strconv.Itoa(n + 1)
		}
		assert.NoError(t, json.NewEncoder(w).Encode(page))
	}))
	t.Cleanup(broker.Close)
	run := func(args ...string) string {
		got := command(t.Context(), "", append([]string{"reconcile", "orders", "invoices", "--since", "1h", "--url", broker.URL}, args...)...)
		require.Equal(t, exitDifferent, got.Code, got.Errs)
		require.Contains(t, got.Errs, "the projection causes is behind")
		return got.Out
	}

	text := run("-o", "json")
	require.Greater(t, len(text), maxSpoolMemoryBytes)
	all := clitest.Decode[api.Reconciliation](t, []byte(text))
	require.Len(t, all.Missing, pages*missing)
	require.EqualValues(t, pages*missing, all.Missing[pages*missing-1].MessageID)
	require.Len(t, all.Repeated, 1)
	require.Contains(t, text, `"late":[]`)
	require.EqualValues(t, pages*(missing+2), all.Messages)
	require.Empty(t, all.NextCursor)

	require.Equal(t, pages*missing, strings.Count(run("--field", "missing.messageId"), "\n"))
	require.Equal(t, "6\n", run("--field", "dead"))
	table := run()
	require.Equal(t, 1, strings.Count(table, "MESSAGE"))
	require.Contains(t, table, "repeated    50001,50002\n")
	require.Contains(t, table, "6 (3 in billing, 1 in q, 1 in q1, 1 in q2)")
}

func TestReconcileNamesOutboxes(t *testing.T) {
	t.Parallel()
	page := api.Reconciliation{
		Messages: 2, Undecided: 2, AwaitingOutbox: 2, From: 1, To: 9, Outboxes: []api.ReconciledOutbox{{Name: "shop", Reported: true, Messages: 2}},
	}
	run := func(last api.Reconciliation) clitest.Result {
		broker := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			var request api.ReconcileRequest
			assert.NoError(t, json.NewDecoder(r.Body).Decode(&request))
			response := last
			if request.Cursor == "" {
				response = page
				response.NextCursor = "last"
			}
			assert.NoError(t, json.NewEncoder(w).Encode(response))
		}))
		defer broker.Close()
		return command(t.Context(), "", "reconcile", "orders", "invoices", "--field", "missing.messageId", "--url", broker.URL)
	}

	got := run(page)
	require.Equal(t, exitRefused, got.Code, got.Errs)
	require.Empty(t, got.Out)
	require.Contains(t, got.Errs, "4 of 4 messages are undecided: their effects may wait in the outbox shop\n")
	require.NotContains(t, got.Errs, "beyond a limit")

	got = run(api.Reconciliation{Messages: 1, Missing: []api.ReconciledMessage{{MessageID: 7}}, Outboxes: []api.ReconciledOutbox{{Name: "old"}}})
	require.Equal(t, exitDifferent, got.Code, got.Errs)
	require.Equal(t, "7\n", got.Out)
	require.Contains(t, got.Errs, "the outbox old has never reported")
	require.Contains(t, got.Errs, "the outbox shop")
}

// leat reconcile warns about messages that it could not check, because exit status 0 alone would suggest a complete
// check.
func TestReconcileWarnsOfWhatItHasNotJudged(t *testing.T) {
	t.Parallel()
	for want, result := range map[string]api.Reconciliation{
		"":                               {Messages: 3, Matched: 3},
		"nothing was checked":            {},
		"2 of 3 messages are not judged": {Messages: 3, Matched: 1, Undecided: 2},
	} {
		var warnings strings.Builder
		(&reconcileTotal{Reconciliation: result}).warnIfIncomplete(&warnings, &api.ReconcileRequest{Source: "orders"})
		assert.Contains(t, warnings.String(), want)
		assert.Equal(t, want == "", warnings.Len() == 0)
	}
}
