package httpapi_test

import (
	"encoding/json"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
)

func (s site) eventsOfKind(kind string) []api.Event {
	return read[api.EventPage](s.must(200, "GET", "/v1/events?kind="+kind, "")).Events
}

func TestAuditorReviewsAccess(t *testing.T) {
	t.Parallel()
	admin := setupUsers(t)
	auditor := admin.user("audit", "auditor")
	admin.must(201, "POST", "/v1/users", `{"name":"carol","password":"correct horse","permissions":[{"channels":"payroll","rights":["read"]}]}`)
	then := read[api.Plan](admin.must(200, "POST", "/v1/config/apply", `{vhosts: {hr: {permissions: {carol: {read: wages}}}}}`)).Position.String()
	users := string(auditor.must(200, "GET", "/v1/users", "").body)
	require.Contains(t, users, "wages")
	hash := admin.sql(`select hash from leat.passwords`)
	for _, path := range []string{"/v1/users", "/v1/users/carol", "/v1/users?asOf=" + then, "/v1/config?asOf=" + then, "/v1/config/history"} {
		body := string(auditor.must(200, "GET", path, "").body)
		require.Contains(t, body, "payroll", path)
		require.NotContains(t, body, hash, path)
	}
	require.NotContains(t, string(auditor.must(200, "GET", "/v1/tokens", "").body), "leat_")

	auditor.must(403, "DELETE", "/v1/users/carol", "")
	admin.must(204, "DELETE", "/v1/users/carol", "")
	require.JSONEq(t, users, string(auditor.must(200, "GET", "/v1/users?asOf="+then, "").body))
}

func TestOperatorAppliesAnAuditorsExport(t *testing.T) {
	t.Parallel()
	admin := setupUsers(t)
	export := admin.user("audit", "auditor").must(200, "GET", "/v1/config", "").body
	admin.user("otto", "operator").must(200, "POST", "/v1/config/apply", string(export))
}

// The console asks for its session before it shows the login form.
func TestAskingForASessionIsNoRefusal(t *testing.T) {
	t.Parallel()
	admin := setupUsers(t)
	browser := admin
	browser.as = nil
	browser.must(401, "GET", "/v1/session", "")
	browser.must(401, "GET", "/v1/session", "", header{"Cookie": "leat_session=ended"})
	browser.must(401, "GET", "/v1/session", "", basic("ann", "a guess"))
	require.Eventually(t, func() bool { return len(admin.eventsOfKind("access.denied")) > 0 }, timeout, 20*time.Millisecond)
	require.Contains(t, string(admin.eventsOfKind("access.denied")[0].Data), `"user": "ann"`)
}

func TestDifferentReadsAreAuditedSeparately(t *testing.T) {
	t.Parallel()
	admin := setupUsers(t)
	bob := admin.user("bob", "auditor")
	admin.declare("clinic", `{"kind":"exchange","type":"fanout"}`)
	admin.declare("patients", `{"policy":{"audited":true}}`)
	admin.must(201, "PUT", "/v1/links", `{"source":"clinic","target":"patients"}`)
	id := admin.publish("clinic", `{"payload":"eve"}`).String()
	for range 2 {
		for _, query := range []string{"kind=user.logged_in", "channel=patients&from=2", "channel=patients&from=3", "channel=patients", "channel=clinic"} {
			bob.must(200, "GET", "/v1/events?"+query, "")
		}
		bob.must(200, "POST", "/v1/find", `{"text":"eve"}`)
		bob.must(200, "POST", "/v1/find", `{"text":"ada"}`)
		bob.must(200, "GET", "/v1/messages/"+id, "")
	}
	var reads []json.RawMessage
	for _, e := range admin.eventsOfKind("access.read&actor=bob") {
		require.Equal(t, "patients", e.Channel)
		reads = append(reads, e.Data)
	}
	got, err := json.Marshal(reads)
	require.NoError(t, err)
	require.JSONEq(t, `[
		{"request":"listEvents","filter":{"channel":"patients","from":"2"}},
		{"request":"listEvents","filter":{"channel":"patients"}},
		{"request":"listEvents","filter":{"channel":"clinic"},"via":"clinic"},
		{"request":"findMessages","filter":{"text":"*"}},
		{"request":"findMessages","filter":{"text":"*"}},
		{"request":"getMessage","origin":`+id+`,"via":"clinic"}]`, string(got))
}

func TestLoadingManyKeysDoesNotFloodTheLog(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("s", `{"kind":"stream","policy":{"versioned":true,"audited":true}}`)
	for key := range 60 {
		s.must(200, "GET", fmt.Sprint("/v1/streams/s/keys/", key), "")
	}
	reads := s.eventsOfKind("access.read")
	require.Len(t, reads, 50)
	require.NotContains(t, string(reads[48].Data), "more")
	require.Contains(t, string(reads[49].Data), `"more": true`)

	s.must(200, "GET", "/v1/streams/s/keys/1?backwards=true", "")
	s.must(200, "GET", "/v1/streams/s/messages", "")
	require.Len(t, s.eventsOfKind("access.read"), 52, "other kinds of reads are still recorded")
}

func TestReplayOfAStreamIsAuditedAfterItsTail(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("s", `{"kind":"stream","policy":{"audited":true}}`)
	for _, from := range []string{"latest", "earliest", "earliest"} {
		readFrame[api.SubscribedFrame](t, s.connect("/v1/streams/s/subscribe?from="+from, nil))
	}
	require.Len(t, s.eventsOfKind("access.read"), 2)
}
