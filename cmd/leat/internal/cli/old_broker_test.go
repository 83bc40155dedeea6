package cli

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/eventstore/domain"
)

// refusingBroker starts a fake broker and returns its URL. /v1/status returns the given version, or a forbidden error
// if that is "". All other requests fail with the given problem.
func refusingBroker(t *testing.T, reported string, problem *api.Problem) string {
	t.Helper()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		refusal := problem
		if r.URL.Path == "/v1/status" && r.URL.RawQuery == "" {
			if refusal = api.NewProblem(api.Forbidden, "You need the right read."); reported != "" {
				w.Header().Set("Content-Type", "application/json")
				assert.NoError(t, json.NewEncoder(w).Encode(map[string]string{"version": reported}))
				return
			}
		}
		w.Header().Set("Content-Type", "application/problem+json")
		w.WriteHeader(refusal.Status)
		assert.NoError(t, json.NewEncoder(w).Encode(refusal))
	}))
	t.Cleanup(server.Close)
	return server.URL
}

// The CLI says that the broker is too old when a broker of an earlier release does not know a route or a field.
func TestAnOldBrokerIsNamedAsTheCause(t *testing.T) {
	t.Parallel()
	unknown := func(field, detail string) *api.Problem {
		p := api.NewProblem(domain.UnknownField, field+" "+detail)
		p.Errors = []api.ProblemItem{{Field: field, Code: p.Code, Detail: detail}}
		return p
	}
	noRoute := api.NewProblem(domain.NotFound, "There is nothing at /v1/queues/q/consumers/disconnect. GET /openapi.json lists all addresses.")
	noRoute.Subcode = domain.SubcodeNoRoute
	noQuery := unknown("scope", "is not a query parameter here; it takes none")
	noQuery.Subcode = domain.SubcodeNoRoute
	const old, noField = "1.14.0", "is not a field here; the fields are a, b"
	for _, c := range []struct {
		args, reported string
		problem        *api.Problem
		code           int
		want           string
	}{
		{"trace 1 --flow", old, noQuery, exitFailed, `^leat: the broker is too old for leat trace --flow: it runs 1.14.0, .*\n  upgrade`},
		{"user list --as-of 7", old, unknown("asOf", noField), exitFailed, `too old for --as-of:`},
		{"disconnect q bob", old, noRoute, exitFailed, `too old for leat disconnect:`},
		{"disconnect q bob", "", noRoute, exitFailed, `too old for leat disconnect: this program is`},
		{"publish q 1 --key a --caused-by 1", old, unknown("causedBy", noField), exitFailed, `too old for --caused-by:`},
		{"dead-letters recover q --without-key", old, unknown("filter.withoutKey", noField), exitFailed, `too old for --without-key:`},
		{"config plan -", old, unknown("points", noField), exitFailed, `points is not a field.*\n  the broker may be too old`},
		{"config plan -", "", unknown("points", noField), exitFailed, `points is not a field.*\n$`},
		{"disconnect q bob", version, noRoute, exitNoResult, `^leat: not_found: There is nothing at`},
		{"disconnect q bob", old, api.NewProblem(domain.NotFound, `No consumer "bob" is connected.`), exitNoResult, `^leat: not_found: No consumer`},
	} {
		got := command(t.Context(), "points: []", append(strings.Fields(c.args), "--url", refusingBroker(t, c.reported, c.problem))...)
		require.Regexp(t, c.want, got.Errs, c.args)
		require.Equal(t, c.code, got.Code, c.args)
	}
}

// An empty name, usually from an unset shell variable, is reported as an empty argument and not as a broker that is too
// old.
func TestAnEmptyNameIsNotBlamedOnTheBroker(t *testing.T) {
	t.Parallel()
	noRoute := api.NewProblem(domain.NotFound, "There is nothing at /v1/channels/. Use /v1/channels.")
	noRoute.Subcode = domain.SubcodeNoRoute
	for _, reported := range []string{"", "1.14.0", version} {
		got := command(t.Context(), "", "channel", "show", "", "--url", refusingBroker(t, reported, noRoute))
		require.Equal(t, exitNoResult, got.Code, reported)
		require.Contains(t, got.Errs, "an argument is empty", reported)
		require.NotContains(t, got.Errs, "too old", reported)
	}
}

func TestVersionsCompareByNumber(t *testing.T) {
	t.Parallel()
	for theirs, older := range map[string]bool{"1.14.0": true, "1.99.0": true, "1.100.0": false, "1.100.1": false} {
		require.Equal(t, older, isOlderVersion(theirs, "1.100.0"), theirs)
	}
}
