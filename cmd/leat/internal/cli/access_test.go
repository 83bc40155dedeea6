package cli

import (
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/cmd/leat/internal/clitest"
	"leat/migrations/dbtest"
)

// A broker that other machines can reach makes an administrator at its first start. Its token lies in a file
// that only the owner can read.
func TestFirstAdministrator(t *testing.T) {
	t.Parallel()
	_, database := dbtest.BorrowURL(t)
	file := filepath.Join(t.TempDir(), "run", "admin.token")
	args := []string{"--listen", "0.0.0.0:0", "--database-url", database, "--token-file", file}
	broker := clitest.Serve(t, args...)
	info, err := os.Stat(file)
	require.NoError(t, err)
	require.Equal(t, os.FileMode(0o600), info.Mode())
	told := broker.Line("there were no users: the user admin was created, and its token was written to a file")
	require.Equal(t, file, told["file"])
	text, err := os.ReadFile(file)
	require.NoError(t, err)
	require.NotContains(t, broker.Log(), strings.Split(strings.TrimSpace(string(text)), "_")[2])

	refused := broker.Exits(exitFailed, "", "status")
	require.Contains(t, refused.Errs, "LEAT_TOKEN")
	require.Contains(t, broker.Leat("status", "--token-file", file), "for users only")
	require.Contains(t, broker.Leat("user", "show", "--token-file", file), "admin")

	// A second start finds the user, and leaves the file alone.
	again := clitest.Serve(t, args...)
	same, err := os.ReadFile(file)
	require.NoError(t, err)
	require.Equal(t, text, same)
	again.Leat("status", "--token-file", file)
	left, err := os.ReadDir(filepath.Dir(file))
	require.NoError(t, err)
	require.Len(t, left, 1)
}

// A broker without users trusts only its own machine, on each of its listeners. Once there has been a user, it never does so
// again, and access to the database is the way back in.
func TestOpenOnlyToItsMachineAndOnlyOnce(t *testing.T) {
	t.Parallel()
	pool, database := dbtest.BorrowURL(t)
	file := filepath.Join(t.TempDir(), "admin.token")
	args := []string{"--database-url", database, "--token-file", file, "--allow-host", "leat.example", "--metrics-listen", "127.0.0.1:0"}
	broker := clitest.Serve(t, args...)
	get := func(url, host string, headers ...string) int {
		request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, url, nil)
		require.NoError(t, err)
		request.Host = host
		for i := 0; i < len(headers); i += 2 {
			request.Header.Set(headers[i], headers[i+1])
		}
		response, err := http.DefaultClient.Do(request)
		require.NoError(t, err)
		defer response.Body.Close()
		return response.StatusCode
	}
	metrics := fmt.Sprint("http://", broker.Line("metrics are served without credentials")["address"], "/metrics")
	for url, header := range map[string]string{
		broker.URL + "/v1/channels":  "X-Forwarded-For",
		broker.URL + "/":             "X-Forwarded-Proto",
		broker.URL + "/metrics":      "x-forwarded-prefix",
		broker.URL + "/api/overview": "Forwarded",
		metrics:                      "X-Forwarded-Host",
	} {
		require.Equal(t, http.StatusOK, get(url, "leat.example", "Accept", "text/html"), url)
		require.Equal(t, http.StatusUnauthorized, get(url, "leat.example", "Accept", "text/html", header, ""), url)
	}
	require.Equal(t, http.StatusUnauthorized, get(broker.URL+"/v1/queues/q/consume", "", "Upgrade", "websocket", "Forwarded", "for=192.0.2.1"))
	for _, probe := range []string{"/livez", "/readyz"} {
		require.Equal(t, http.StatusOK, get(broker.URL+probe, "other.example", "X-Forwarded-For", "192.0.2.1"))
	}

	recovered := func() api.Token {
		got := command(t.Context(), "", "token", "recover", "--database-url", database, "-o", "json")
		require.Equal(t, exitOK, got.Code, got.Errs)
		var token api.Token
		require.NoError(t, json.Unmarshal([]byte(got.Out), &token))
		require.Equal(t, http.StatusOK, get(broker.URL+"/v1/users", "other.example", "Authorization", "Bearer "+token.Token, "X-Forwarded-For", "192.0.2.1"))
		return token
	}
	byHand := func(statement string) {
		_, err := pool.Exec(t.Context(), statement)
		require.NoError(t, err)
	}
	require.Equal(t, "admin", recovered().User)
	require.Equal(t, "recovery", recovered().Label, "the administrator gets another token")
	byHand(`update leat.users set disabled = true`)
	require.Equal(t, "admin-2", recovered().User)

	byHand(`delete from leat.users`)
	broker = clitest.Serve(t, args...)
	require.Equal(t, http.StatusUnauthorized, get(broker.URL+"/v1/channels", ""))
	broker.Leat("status", "--token-file", file)

	missing := command(t.Context(), "", "token", "recover", "--data", filepath.Join(t.TempDir(), "typo"))
	require.Contains(t, missing.Errs, "there is no database in")
}

// A team moves from an open broker to users with permissions, using the CLI.
func TestUsersOnTheCommandLine(t *testing.T) {
	t.Parallel()
	_, database := dbtest.BorrowURL(t)
	broker := clitest.Serve(t, "--database-url", database)
	require.Contains(t, broker.Leat("status"), "open: every client")
	broker.Leat("channel", "declare", "orders.new")
	require.Contains(t, broker.Exits(exitFailed, "", "user", "create", "ann", "--role", "admin").Errs, "no_admin")

	keep := func(name, token string) string {
		file := filepath.Join(t.TempDir(), name)
		require.NoError(t, os.WriteFile(file, []byte(token), 0o600))
		return file
	}
	admin := keep("ann", broker.Leat("user", "create", "ann", "--role", "admin", "--token"))
	as := func(file string, args ...string) []string { return append(args, "--token-file", file) }
	broker.Leat(as(admin, "user", "create", "shop", "--allow", "publish,consume:orders.#")...)
	shop := keep("shop", broker.Leat(as(admin, "token", "create", "shop", "--label", "web", "--ttl", "1h")...))
	broker.Leat(as(shop, "publish", "orders.new", "1")...)
	require.Contains(t, broker.Exits(exitFailed, "", as(shop, "channel", "declare", "other")...).Errs, "forbidden")
	require.Contains(t, broker.Leat(as(shop, "consume", "orders.new", "--count", "1")...), "1") // consume authenticates over a WebSocket
	require.Contains(t, broker.Leat(as(admin, "log", "--actor", "shop", "-o", "table")...), "shop/tester")
	require.Contains(t, broker.Leat(as(admin, "user", "list")...), "publish,consume:orders.#")
	broker.Leat(as(admin, "token", "create", "ann", "--label", "brief", "--ttl", "1ms")...)
	require.Regexp(t, `brief .*\(expired\)`, broker.Leat(as(admin, "token", "list")...))
	require.NotContains(t, broker.Leat(as(admin, "token", "list", "shop")...), "expired")

	broker.Exits(exitUsage, "", as(admin, "user", "create", "pia", "--password")...)
	broker.Exits(exitOK, "correct horse\n", as(admin, "user", "alter", "shop", "--password", "--allow", "read:#")...)
	byPassword := strings.Replace(broker.URL, "http://", "http://shop:correct%20horse@", 1)
	got := command(t.Context(), "", "user", "show", "--url", byPassword)
	require.Equal(t, exitOK, got.Code, got.Errs)
	require.Contains(t, got.Out, "read:#")

	tokens := clitest.Value[api.TokenList](broker, as(admin, "token", "list", "shop")...).Tokens
	require.Len(t, tokens, 1)
	require.Equal(t, "web", tokens[0].Label)
	broker.Leat(as(admin, "token", "revoke", tokens[0].ID)...)
	broker.Exits(exitFailed, "", as(shop, "user", "show")...)
	broker.Leat(as(admin, "user", "delete", "shop")...)
	require.Equal(t, exitNoResult, broker.Exits(exitNoResult, "", as(admin, "user", "show", "shop")...).Code)
}

func TestPermissionsAreReadAsTheyArePrinted(t *testing.T) {
	t.Parallel()
	want := []api.Permission{{Rights: []string{"read"}, Channels: "old prices: eu"}, {Rights: []string{"publish", "consume"}, Channels: "orders.#"}}
	for _, text := range []string{permissionsText(want), "read:old prices: eu; publish, consume:orders.#", "read:old prices: eu,publish,consume:orders.#"} {
		got, err := parsePermissions(nil, []string{text})
		require.NoError(t, err, text)
		require.Equal(t, want, got, text)
	}
}

// Tokens and passwords never leak into the broker's log, events, responses or the status.
func TestSecretsStaySecret_Long(t *testing.T) {
	t.Parallel()
	_, database := dbtest.BorrowURL(t)
	broker := clitest.Serve(t, "--database-url", database, "--log-level", "debug")
	open, err := client.New(broker.URL, client.Options{})
	require.NoError(t, err)
	defer open.Close()
	ann, err := open.CreateUser(t.Context(), api.UserSpec{Name: "ann", Role: "admin", Password: secret + secret, Token: true})
	require.NoError(t, err)
	token := ann.Token
	admin, err := client.New(broker.URL, client.Options{Token: token})
	require.NoError(t, err)
	defer admin.Close()
	second, err := admin.CreateToken(t.Context(), "ann", api.TokenSpec{Label: "second"})
	require.NoError(t, err)
	ticket, err := admin.Ticket(t.Context())
	require.NoError(t, err)

	var told strings.Builder
	ask := func(method, path, authorization, body string) http.Header {
		request, err := http.NewRequestWithContext(t.Context(), method, broker.URL+path, strings.NewReader(body))
		require.NoError(t, err)
		request.Header.Set("Authorization", authorization)
		response, err := http.DefaultClient.Do(request)
		require.NoError(t, err)
		defer response.Body.Close()
		_, err = io.Copy(&told, response.Body)
		require.NoError(t, err)
		return response.Header
	}
	basic := func(name, password string) string {
		return "Basic " + base64.StdEncoding.EncodeToString([]byte(name+":"+password))
	}
	cookie := ask("POST", "/v1/session", "Bearer "+token, "").Get("Set-Cookie")
	secrets := []string{secret, "$argon2id"}
	for _, text := range []string{token, second.Token, ticket.Ticket, strings.SplitN(strings.Split(cookie, ";")[0], "=", 2)[1]} {
		parts := strings.Split(text, "_")
		require.Len(t, parts, 3)
		secrets = append(secrets, parts[2])
	}
	for _, authorization := range []string{
		"Bearer " + token, "Bearer " + token + "0", "Bearer " + secret, "Basic " + secret, "Digest " + secret, secret,
		basic("ann", secret+secret), basic("ann", secret), basic(secret, "ann"), basic(secret, secret),
	} {
		for _, path := range []string{
			"/v1/status", "/v1/users", "/v1/users/ann", "/v1/tokens", "/v1/session", "/v1/nothing", "/openapi.json",
			"/v1/streams/s/subscribe?ticket=" + ticket.Ticket, "/v1/events",
		} {
			ask("GET", path, authorization, "")
		}
		ask("PATCH", "/v1/users/ann", authorization, `{"password":"`+secret+`","more":1}`)
	}
	ask("PATCH", "/v1/users/ann", "Bearer "+token, `{"password":"`+secret+secret+`2"}`)
	require.Eventually(t, func() bool {
		ask("GET", "/v1/events?kind=access.denied", "Bearer "+token, "")
		return strings.Contains(told.String(), `"access.denied"`)
	}, timeout, 50*time.Millisecond)
	ask("GET", "/v1/events", "Bearer "+token, "")
	for _, hidden := range secrets {
		require.NotContains(t, told.String(), hidden)
		require.NotContains(t, broker.Log(), hidden)
	}
	require.Contains(t, broker.Log(), `"user":"ann"`)
}
