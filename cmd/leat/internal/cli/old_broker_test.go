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
	"leat/eventstore"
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

// The CLI says that the broker is too old when it gets the error responses of earlier releases.
func TestAnOldBrokerIsNamedAsTheCause(t *testing.T) {
	t.Parallel()
	unknown := func(field, detail string) *api.Problem {
		p := api.NewProblem(eventstore.UnknownField, field+" "+detail)
		p.Errors = []api.ProblemItem{{Field: field, Code: p.Code, Detail: detail}}
		return p
	}
	noRoute := api.NewProblem(eventstore.NotFound, "There is nothing at /v1/queues/q/consumers/disconnect. GET /openapi.json lists all addresses.")
	noQuery := unknown("scope", "is not a query parameter here; it takes none")
	invalid := func(field, detail string) *api.Problem {
		p := unknown(field, detail)
		p.Code = eventstore.InvalidField
		return p
	}
	noScope := invalid("scope", "must be all, ancestors or descendants")
	noKind := invalid("kind", "must be one of channel, config, link")
	const old, noField = "a1b2c3d4e5f6", "is not a field here; the fields are a, b"
	for _, c := range []struct {
		args, reported string
		problem        *api.Problem
		code           int
		want           string
	}{
		{"trace 1 --flow", old, noQuery, exitFailed, `^leat: the broker is too old for leat trace --flow: it runs a1b2c3d4e5f6, .*\n  upgrade`},
		{"trace 1 --flow --scope direct --proof", "1.3.0", noScope, exitFailed, `^leat: the broker is too old for --scope direct: it runs 1.3.0`},
		{"trace 1 --flow --scope up", "1.3.0", noScope, exitFailed, `^leat: invalid_field`},
		{"user list --as-of 7", old, unknown("asOf", "is not a query parameter here; it takes none"), exitFailed, `too old for leat user list --as-of:`},
		{"relay declare r --table t --to q --from acked", "1.7.0", invalid("from", "must be earliest or latest"), exitFailed, `too old for --from acked:`},
		{"config history --kind user,token", "1.7.0", noKind, exitFailed, `too old for --kind user,token:`},
		{"config history --kind point", "1.7.0", noKind, exitFailed, `too old for --kind point:`},
		{"config history --kind usr", "1.7.0", noKind, exitFailed, `^leat: invalid_field`},
		{"config history --kind usr,token", "1.8.0", noKind, exitFailed, `^leat: invalid_field`},
		{"stats --step 24h --since 2026-01-01", "1.7.0", invalid("from", "must be at most 31 days before to"), exitFailed, `too old for statistics of more than 31 days:`},
		{"disconnect q bob", old, noRoute, exitFailed, `too old for leat disconnect:`},
		{"disconnect q bob", "", noRoute, exitFailed, `too old for leat disconnect: this program is`},
		{"publish q 1 --key a --caused-by 1", old, unknown("causedBy", noField), exitFailed, `too old for --caused-by:`},
		{"dead-letters recover q --without-key", old, unknown("filter.withoutKey", noField), exitFailed, `too old for --without-key:`},
		{"config plan -", old, unknown("points", noField), exitFailed, `points is not a field.*\n  the broker may be too old`},
		{"config plan -", "", unknown("points", noField), exitFailed, `points is not a field.*\n$`},
		{"disconnect q bob", version, noRoute, exitNoResult, `^leat: not_found: There is nothing at`},
		{"disconnect q bob", old, api.NewProblem(eventstore.NotFound, `No consumer "bob" is connected.`), exitNoResult, `^leat: not_found: No consumer`},
	} {
		got := command(t.Context(), "points: []", append(strings.Fields(c.args), "--url", refusingBroker(t, c.reported, c.problem))...)
		require.Regexp(t, c.want, got.Errs, c.args)
		require.Equal(t, c.code, got.Code, c.args)
	}
}

// An empty name, usually from an unset shell variable, is reported as an empty argument and not as a broker that is too
// old. The exit code stays 4, as in release 1.2.0.
func TestAnEmptyNameIsNotBlamedOnTheBroker(t *testing.T) {
	t.Parallel()
	noRoute := api.NewProblem(eventstore.NotFound, "There is nothing at /v1/channels/. Use /v1/channels.")
	for _, reported := range []string{"", "dev", version} {
		got := command(t.Context(), "", "channel", "show", "", "--url", refusingBroker(t, reported, noRoute))
		require.Equal(t, exitNoResult, got.Code, reported)
		require.Contains(t, got.Errs, "an argument is empty", reported)
		require.NotContains(t, got.Errs, "too old", reported)
	}
}

func TestVersionsCompareByNumber(t *testing.T) {
	t.Parallel()
	for theirs, older := range map[string]bool{"1.2.0": true, "1.9.0": true, "a1b2c3d4": true, "1.10.0": false, "1.10.1": false} {
		require.Equal(t, older, isOlderVersion(theirs, "1.10.0"), theirs)
	}
}
