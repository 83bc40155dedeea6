package httpapi_test

import (
	"bufio"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
)

// republishing lets the user bob copy messages at the given rate. The function waits for the last line of the response.
func republishing(t *testing.T, tokenSpec string, messages, rate int) (admin site, token api.Token, last func() string) {
	t.Helper()
	s := setupUsers(t)
	s.declare("orders", `{}`)
	s.declare("mails", `{}`)
	for range messages {
		s.publish("orders", `{"payload":1}`)
	}
	s.user("bob", "application", may("orders", "read", "recover"), may("mails", "publish"))
	token = read[api.Token](s.must(201, "POST", "/v1/users/bob/tokens", tokenSpec))
	request, err := http.NewRequestWithContext(t.Context(), http.MethodPost, s.url+"/v1/republishes",
		strings.NewReader(fmt.Sprintf(`{"source":"orders","target":"mails","rate":%d}`, rate)))
	require.NoError(t, err)
	request.Header = http.Header{"Authorization": {"Bearer " + token.Token}, "Accept": {"application/x-ndjson"}}
	response, err := http.DefaultClient.Do(request)
	require.NoError(t, err)
	t.Cleanup(func() { _ = response.Body.Close() })
	require.Equal(t, http.StatusOK, response.StatusCode)
	return s, token, func() string { return lastLineOf(response.Body) }
}

func lastLineOf(body io.Reader) (line string) {
	for lines := bufio.NewScanner(body); lines.Scan(); {
		line = lines.Text()
	}
	return line
}

func TestRepublishEndsWithItsUsersAccess_Long(t *testing.T) {
	t.Parallel()
	for reason, change := range map[string][3]string{
		"is disabled":       {"PATCH", "/v1/users/bob", `{"disabled":true}`},
		"does not exist":    {"DELETE", "/v1/users/bob"},
		"was revoked":       {"DELETE", "/v1/tokens/ID"},
		"the right publish": {"PATCH", "/v1/users/bob", `{"permissions":[{"channels":"#","rights":["read","recover"]}]}`},
		"the right read":    {"PATCH", "/v1/users/bob", `{"permissions":[{"channels":"#","rights":["publish","recover"]}]}`},
	} {
		t.Run(reason, func(t *testing.T) {
			t.Parallel()
			s, token, last := republishing(t, `{}`, 12, 2)
			require.Less(t, s.call(change[0], strings.Replace(change[1], "ID", token.ID, 1), change[2]).status, 300)
			require.Regexp(t, "^error: .*"+reason, last())
			stopped := read[api.RepublishPage](s.must(200, "GET", "/v1/republishes", "")).Republishes[0]
			require.False(t, stopped.Finished)
			s.must(200, "POST", fmt.Sprintf("/v1/republishes/%d/resume", stopped.ID), "")
			require.Len(t, s.poll("mails", 12), 12)
			require.Zero(t, read[api.Channel](s.must(200, "GET", "/v1/channels/mails", "")).Counts.Ready)
		})
	}
}

// An expiry does not end a command, and does not hide a later revocation either.
func TestRepublishOutlivesItsToken_Long(t *testing.T) {
	t.Parallel()
	s, token, last := republishing(t, `{"ttl":"3s"}`, 60, 1)
	bob := s
	bob.as = bearer(token.Token)
	require.Eventually(t, func() bool { return bob.call("GET", "/v1/session", "").status == 401 }, time.Minute, 100*time.Millisecond)
	s.user("eve", "auditor") // each change of users checks the running commands
	s.must(200, "PATCH", "/v1/users/bob", `{"disabled":true}`)
	require.Regexp(t, "^error: .*is disabled", last())
}

func TestLongCommandsEndWithTheirUsersAccess(t *testing.T) {
	t.Parallel()
	s := setupUsers(t)
	s.declare("orders", `{}`)
	bob := s.user("bob", "operator")
	for path, body := range map[string]string{
		"/v1/republishes":                        `{"source":"orders","target":"orders"}`,
		"/v1/queues/orders/dead-letters/recover": `{"all":true}`,
		"/v1/queues/orders/dead-letters/return":  `{"all":true}`,
		"/v1/queues/orders/dead-letters/purge":   `{"all":true}`,
		"/v1/queues/orders/purge":                `{}`,
		"/v1/queues/orders/restore":              `{"ids":[1]}`,
		"/v1/queues/orders/circuits/close-all":   `{"allPages":true}`,
		"/v1/erase":                              `{"routingKey":"ann"}`,
		"/v1/find":                               `{"routingKey":"ann"}`,
	} {
		// The broker asks for the body once it has admitted the request, so the user is disabled while the handler runs.
		from, to := io.Pipe()
		request, err := http.NewRequestWithContext(t.Context(), http.MethodPost, s.url+path, from)
		require.NoError(t, err)
		request.Header = http.Header{"Authorization": {bob.as["Authorization"]}, "Expect": {"100-continue"}}
		go func() {
			defer to.Close()
			_, _ = io.WriteString(to, " ")
			s.call("PATCH", "/v1/users/bob", `{"disabled":true}`)
			_, _ = io.WriteString(to, body)
		}()
		client := &http.Client{Transport: &http.Transport{ExpectContinueTimeout: time.Minute, DisableKeepAlives: true}}
		require.Contains(t, doWith(t, client, request).problem().Detail, "is disabled. The command was stopped", path)
		s.must(200, "PATCH", "/v1/users/bob", `{"disabled":false}`)
	}
}

func TestRevokeTokenByItsText(t *testing.T) {
	t.Parallel()
	s := setupUsers(t)
	bob := s.user("bob", "operator")
	s.must(204, "DELETE", "/v1/tokens/"+strings.TrimPrefix(bob.as["Authorization"], "Bearer "), "")
	bob.must(401, "GET", "/v1/session", "")
}
