package httpapi_test

import (
	"bufio"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/coder/websocket"
	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"leat/api"
	httpapi "leat/api/http"
	"leat/eventstore"
	"leat/eventstore/domain"
)

func bearer(token string) header { return header{"Authorization": "Bearer " + token} }

func basic(name, password string) header {
	return header{"Authorization": "Basic " + base64.StdEncoding.EncodeToString([]byte(name+":"+password))}
}

// setupUsers starts a test broker with the administrator ann, and authenticates requests as her.
func setupUsers(t testing.TB) site {
	t.Helper()
	s := setup(t)
	s.as = bearer(read[api.User](s.must(201, "POST", "/v1/users", `{"name":"ann","role":"admin","token":true}`)).Token)
	return s
}

// user creates a user, and returns a test client authenticated as that user.
func (s site) user(name, role string, permissions ...api.Permission) site {
	s.t.Helper()
	spec, err := json.Marshal(api.UserSpec{Name: name, Role: role, Permissions: permissions, Token: true})
	require.NoError(s.t, err)
	s.as = bearer(read[api.User](s.must(201, "POST", "/v1/users", string(spec))).Token)
	return s
}

func may(channels string, rights ...string) api.Permission {
	return api.Permission{Channels: channels, Rights: rights}
}

// allowed says for each route which users may call it. The users are named after their role or their only
// right, which they have on the channel "mine". admin may call all routes.
const allowed = `
GET /v1/channels: operator auditor configure publish consume cancel recover read
PUT /v1/channels/{name}: operator configure
GET /v1/channels/{name}: operator auditor configure publish consume cancel recover read
PATCH /v1/channels/{name}: operator configure
GET /v1/channels/{name}/deletion: operator configure
DELETE /v1/channels/{name}: operator configure
PUT /v1/links: operator
GET /v1/topology: operator auditor configure publish consume cancel recover read
GET /v1/links: operator auditor
GET /v1/links/{id}: operator auditor configure publish consume cancel recover read
PATCH /v1/links/{id}: operator auditor configure publish consume cancel recover read
DELETE /v1/links/{id}: operator auditor configure publish consume cancel recover read
POST /v1/channels/{name}/messages: operator publish
POST /v1/transactions: operator auditor configure publish consume cancel recover read
POST /v1/queues/{name}/poll: operator consume
GET /v1/queues/{name}/consume: operator consume
POST /v1/queues/{name}/ack: operator consume
POST /v1/queues/{name}/nack: operator consume
POST /v1/queues/{name}/extend: operator consume
POST /v1/queues/{name}/release: operator consume
POST /v1/queues/{name}/consumers/release: operator recover
POST /v1/queues/{name}/consumers/disconnect: operator recover
POST /v1/queues/{name}/cancel: operator cancel recover
POST /v1/queues/{name}/retry: operator recover
POST /v1/queues/{name}/purge: operator recover
POST /v1/queues/{name}/restore: operator
GET /v1/queues/{name}/messages: operator auditor read
PATCH /v1/queues/{name}/messages/{id}: operator recover
DELETE /v1/queues/{name}/messages/{id}: operator cancel recover
GET /v1/dead-letters: operator auditor configure publish consume cancel recover read
GET /v1/queues/{name}/dead-letters: operator auditor recover read
POST /v1/queues/{name}/dead-letters/recover: operator recover
POST /v1/queues/{name}/dead-letters/return: operator recover
POST /v1/queues/{name}/dead-letters/{id}/correct: operator recover
POST /v1/queues/{name}/dead-letters/purge: operator recover
GET /v1/streams/{name}/messages: operator auditor consume read
GET /v1/streams/{name}/keys: operator auditor consume read
GET /v1/streams/{name}/keys/{key}: operator auditor consume read
GET /v1/streams/{name}/subscribe: operator auditor consume read
GET /v1/streams/{name}/points: operator auditor consume read
PUT /v1/streams/{name}/points/{point}: operator consume
GET /v1/streams/{name}/points/{point}: operator auditor consume read
PATCH /v1/streams/{name}/points/{point}: operator consume
DELETE /v1/streams/{name}/points/{point}: operator consume
POST /v1/streams/{name}/points/{point}/commit: operator consume
POST /v1/streams/{name}/points/{point}/fail: operator consume
POST /v1/streams/{name}/points/{point}/skip: operator consume
POST /v1/streams/{name}/points/{point}/reset: operator consume
POST /v1/streams/{name}/points/{point}/reset/plan: operator consume
POST /v1/streams/{name}/points/{point}/align: operator consume
POST /v1/streams/{name}/points/{point}/keys: operator consume
GET /v1/outboxes/{name}: operator auditor
PUT /v1/outboxes/{name}/report: operator
GET /v1/relays: operator auditor
PUT /v1/relays/{name}: operator
GET /v1/relays/{name}: operator auditor
DELETE /v1/relays/{name}: operator
POST /v1/relays/{name}/skip: operator
GET /v1/mirrors: operator auditor
PUT /v1/mirrors/{name}: operator
GET /v1/mirrors/{name}: operator auditor
DELETE /v1/mirrors/{name}: operator
POST /v1/mirrors/{name}/skip: operator
GET /v1/schedules: operator auditor configure publish consume cancel recover read
PUT /v1/schedules/{schedule}: operator auditor configure publish consume cancel recover read
GET /v1/schedules/{schedule}: operator auditor configure publish consume cancel recover read
PATCH /v1/schedules/{schedule}: operator auditor configure publish consume cancel recover read
DELETE /v1/schedules/{schedule}: operator auditor configure publish consume cancel recover read
POST /v1/schedules/{schedule}/run: operator auditor configure publish consume cancel recover read
GET /v1/circuits: operator auditor
POST /v1/queues/{name}/circuits/open: operator recover
POST /v1/queues/{name}/circuits/close: operator recover
POST /v1/queues/{name}/circuits/close-all: operator recover
POST /v1/queues/{name}/circuits/{routingKey}/open: operator recover
POST /v1/queues/{name}/circuits/{routingKey}/close: operator recover
GET /v1/messages/{id}: operator auditor configure publish consume cancel recover read
GET /v1/messages/{id}/history: operator auditor configure publish consume cancel recover read
GET /v1/messages/{id}/lineage: operator auditor configure publish consume cancel recover read
GET /v1/messages/{id}/flow: operator auditor configure publish consume cancel recover read
GET /v1/flows: operator auditor configure publish consume cancel recover read
GET /v1/messages/{id}/proof: operator auditor configure publish consume cancel recover read
GET /v1/events: operator auditor
POST /v1/find: operator auditor configure publish consume cancel recover read
POST /v1/reconcile: operator auditor configure publish consume cancel recover read
POST /v1/erase: operator
POST /v1/republishes: operator
GET /v1/republishes: operator auditor
GET /v1/republishes/{id}: operator auditor configure publish consume cancel recover read
POST /v1/republishes/{id}/resume: operator auditor configure publish consume cancel recover read
GET /v1/log: operator auditor
GET /v1/log/identity: operator auditor configure publish consume cancel recover read
PATCH /v1/log/identity: operator
POST /v1/log/seal: operator
GET /v1/log/transactions: operator
GET /v1/log/segments: operator
GET /v1/log/checkpoint: operator auditor configure publish consume cancel recover read
POST /v1/log/archived: operator
POST /v1/log/archive/takeover: operator
PUT /v1/log/archives/{archive}: operator
DELETE /v1/log/archives/{archive}: operator
POST /v1/log/archives/{archive}/erasures: operator
POST /v1/log/verify: operator auditor
GET /v1/stats: operator auditor
GET /v1/consumers: operator auditor
GET /v1/failures: operator auditor
GET /v1/projections: operator auditor
POST /v1/projections/{name}/stop: operator
POST /v1/projections/{name}/start: operator
POST /v1/projections/{name}/rebuild: operator
POST /v1/projections/{name}/retry: operator
POST /v1/projections/{name}/skip: operator
GET /v1/users: auditor
POST /v1/users:
GET /v1/users/{user}: auditor
PATCH /v1/users/{user}:
DELETE /v1/users/{user}:
POST /v1/users/{user}/tokens:
GET /v1/tokens: auditor
DELETE /v1/tokens/{token}:
GET /v1/session: operator auditor configure publish consume cancel recover read
POST /v1/session: operator auditor configure publish consume cancel recover read
DELETE /v1/session: operator auditor configure publish consume cancel recover read
GET /v1/session/oidc: operator auditor configure publish consume cancel recover read anonymous
POST /v1/tickets: operator auditor configure publish consume cancel recover read
GET /v1/config: operator auditor
GET /v1/config/history: operator auditor
POST /v1/config/plan: operator
POST /v1/config/apply: operator
GET /v1/status: operator auditor
GET /v1/overview: operator auditor configure publish consume cancel recover read
GET /v1/doctor: operator auditor
POST /v1/views/verify: operator auditor
POST /v1/views/rebuild: operator
GET /livez: operator auditor configure publish consume cancel recover read anonymous
GET /readyz: operator auditor configure publish consume cancel recover read anonymous
GET /metrics: operator auditor configure publish consume cancel recover read
GET /openapi.json: operator auditor configure publish consume cancel recover read
`

// Each user may call exactly the routes of its role or right. Without credentials, only the health checks are served.
func TestRolesAndRoutes_Long(t *testing.T) {
	t.Parallel()
	admin := setupUsers(t)
	sites := map[string]site{"admin": admin}
	for _, role := range []string{"operator", "auditor"} {
		sites[role] = admin.user(role, role)
	}
	for _, right := range []string{"configure", "publish", "consume", "cancel", "recover", "read"} {
		sites[right] = admin.user(right, "application", may("mine", right))
	}
	anonymous := admin
	anonymous.as = nil
	sites["anonymous"] = anonymous

	needs := httpapi.Needs()
	listed := strings.Split(strings.TrimSpace(allowed), "\n")
	require.Len(t, needs, len(listed), "the table has all routes")
	path := strings.NewReplacer("{name}", "mine", "{id}", "999999999", "{user}", "none", "{token}", "none", "{point}", "p", "{archive}", "none", "{routingKey}", "k")
	for _, line := range listed {
		route, names, found := strings.Cut(line, ":")
		require.True(t, found, line)
		require.Contains(t, needs, route)
		require.NotZero(t, needs[route], "%s needs a right", route)
		method, template, _ := strings.Cut(route, " ")
		body := ""
		if route == "PUT /v1/links" || route == "POST /v1/republishes" {
			body = `{"source":"mine","target":"other"}`
		}
		for name, s := range sites {
			status := s.call(method, path.Replace(template), body).status
			want := name == "admin" || slices.Contains(strings.Fields(names), name)
			require.Equal(t, want, status != http.StatusUnauthorized && status != http.StatusForbidden, "%s by %s: %d", route, name, status)
			if name == "anonymous" && !want {
				require.Equal(t, http.StatusUnauthorized, status, route)
			}
		}
	}
	require.Equal(t, http.StatusUnauthorized, anonymous.call("GET", "/v1/nothing", "").status)
}

// Rights are also checked for channels named in the request body.
func TestChannelsInBodies(t *testing.T) {
	t.Parallel()
	admin := setupUsers(t)
	shop := admin.user("shop", "application", may("orders.#", "configure", "publish", "consume", "recover", "read"))
	for _, name := range []string{"orders.new", "orders.old", "secret"} {
		admin.declare(name, `{}`)
	}
	mine := admin.publish("orders.new", `{"payload":1}`).String()
	theirs := admin.publish("secret", `{"payload":2}`).String()

	channels := read[api.ChannelList](shop.must(200, "GET", "/v1/channels", "")).Channels
	require.Len(t, channels, 2)
	require.EqualValues(t, 2, *read[api.ChannelList](shop.must(200, "GET", "/v1/channels?limit=1", "")).Total)
	shop.must(200, "GET", "/v1/messages/"+mine, "")
	shop.must(200, "GET", "/v1/messages/"+mine+"/history", "")
	shop.must(200, "GET", "/v1/events?channel=orders.new", "")
	shop.must(200, "GET", "/v1/stats?channel=orders.new", "")
	schedule := `{"cron":"0 3 * * *","payload":1,"channel":"`
	shop.must(201, "PUT", "/v1/schedules/mine", schedule+`orders.new"}`)
	admin.must(201, "PUT", "/v1/schedules/theirs", schedule+`secret"}`)
	require.Len(t, read[api.ScheduleList](shop.must(200, "GET", "/v1/schedules", "")).Schedules, 1)
	link := read[api.Link](shop.must(201, "PUT", "/v1/links", `{"source":"orders.new","target":"orders.old"}`)).ID.String()
	other := read[api.Link](admin.must(201, "PUT", "/v1/links", `{"source":"orders.new","target":"secret"}`)).ID.String()
	shop.must(204, "DELETE", "/v1/links/"+link, "")
	copied := admin.publish("orders.new", `{"payload":3}`).String() // also routed to the channel "secret"
	require.NotContains(t, string(shop.must(200, "GET", "/v1/messages/"+copied+"/lineage", "").body), "secret")
	for _, c := range []struct{ method, path, body string }{
		{"GET", "/v1/messages/" + theirs, ""},
		{"GET", "/v1/messages/" + theirs + "/history", ""},
		{"GET", "/v1/messages/" + theirs + "/lineage", ""},
		{"PATCH", "/v1/links/" + other, `{"enabled":false}`},
		{"DELETE", "/v1/links/" + other, ""},
		{"GET", "/v1/schedules/theirs", ""},
		{"PUT", "/v1/schedules/theirs", schedule + `orders.new"}`},
		{"PATCH", "/v1/schedules/theirs", `{"paused":"x"}`},
		{"DELETE", "/v1/schedules/theirs", ""},
		{"POST", "/v1/schedules/theirs/run", ""},
	} {
		p := shop.must(403, c.method, c.path, c.body).problem()
		require.Equal(t, api.Forbidden, p.Code)
		require.NotContains(t, p.Detail, "secret", "ids do not tell the names of channels")
	}
	for _, c := range []struct{ method, path, body string }{
		{"GET", "/v1/events?channel=secret", ""},
		{"GET", "/v1/events?messageId=" + mine, ""},
		{"GET", "/v1/events?channel=", ""},
		{"PUT", "/v1/links", `{"source":"orders.new","target":"secret"}`},
		{"PUT", "/v1/links", `{"source":"secret","target":"orders.new"}`},
		{"PATCH", "/v1/channels/orders.new", `{"policy":{"deadLetterTo":"secret"}}`},
		{"PUT", "/v1/channels/orders.more", `{"policy":{"deadLetterTo":"secret"}}`},
		{"PUT", "/v1/schedules/mine", schedule + `secret"}`},
		{"POST", "/v1/queues/orders.new/dead-letters/recover", `{"all":true,"to":"secret"}`},
	} {
		require.Equal(t, api.Forbidden, shop.must(403, c.method, c.path, c.body).problem().Code)
	}
}

// Permission patterns are matched against the URL-decoded channel name. Their only wildcards are * and #.
func TestPatternsOfPermissions(t *testing.T) {
	t.Parallel()
	admin := setupUsers(t)
	shop := admin.user("shop", "application", may("orders.*", "publish"))
	for path, want := range map[string]int{
		"orders.new":               404, // allowed, but there is no such channel
		"orders%2Enew":             404,
		"orders":                   403,
		"orders.new.more":          403,
		"Orders.new":               403,
		"secret":                   403,
		"orders.new%2F..%2Fsecret": 403,
		"..%2Forders.new":          403,
		"secret%00orders.new":      403,
		"a%22b":                    403,
		"axb":                      403,
		"x":                        403,
		"%23":                      403,
		"*":                        403,
	} {
		require.Equal(t, want, shop.call("POST", "/v1/channels/"+path+"/messages", `{"messages":[{"payload":1}]}`).status, path)
	}
	auditor := admin.user("revision", "auditor", may("orders.new", "publish"))
	require.Equal(t, 404, auditor.call("POST", "/v1/channels/orders.new/messages", `{"messages":[{"payload":1}]}`).status, "permissions add to the role")
	auditor.must(403, "POST", "/v1/channels/orders.old/messages", `{"messages":[{"payload":1}]}`)
	admin.must(422, "POST", "/v1/users", `{"name":"a/b"}`)
	for _, pattern := range []string{"", "..", "orders.* ", strings.Repeat("x", 256)} { // invalid: these patterns can match no channel name
		admin.must(422, "POST", "/v1/users", `{"name":"x","permissions":[{"channels":"`+pattern+`","rights":["read"]}]}`)
	}
	admin.must(422, "POST", "/v1/users", `{"name":"x","permissions":[{"channels":"a","rights":["write"]}]}`)
	admin.must(404, "GET", "/v1/streams/a%00b/subscribe", "")
	admin.must(404, "GET", "/v1/users/..%2fann", "")
	admin.must(404, "GET", "/v1/users/a%22b", "")
	admin.must(404, "DELETE", "/v1/users/a%00b", "")
}

// The log has the authenticated user, followed by the name that the client gives itself.
func TestActorIsAuthenticated(t *testing.T) {
	t.Parallel()
	admin := setupUsers(t)
	admin.declare("q", `{}`)
	shop := admin.user("shop", "application", may("q", "publish", "consume"))
	client := header{"Leat-Client": "ann/web"}
	shop.must(201, "POST", "/v1/channels/q/messages", `{"messages":[{"payload":1},{"payload":2}]}`, client)
	polled := read[api.PollResult](shop.must(200, "POST", "/v1/queues/q/poll", `{"max":1,"consumer":"worker"}`)).Deliveries
	shop.must(200, "POST", "/v1/queues/q/ack", `{"receipts":`+receipts(polled...)+`}`, client)
	shop.must(422, "POST", "/v1/queues/q/poll", `{}`, header{"Leat-Client": strings.Repeat("x", eventstore.MaxLabel)})

	actors := map[string]string{}
	for _, e := range read[api.EventPage](admin.must(200, "GET", "/v1/events?actor=shop", "")).Events {
		actors[e.Kind] = e.Actor
	}
	require.Equal(t, map[string]string{
		"message.published": "shop/ann/web", "message.delivered": "shop/worker", "message.acked": "shop/ann/web",
	}, actors)
	require.Empty(t, read[api.EventPage](admin.must(200, "GET", "/v1/events?actor=sho", "")).Events)
}

func TestCredentials(t *testing.T) {
	t.Parallel()
	s := setupUsers(t)
	token := strings.TrimPrefix(s.as["Authorization"], "Bearer ")
	s.must(200, "PATCH", "/v1/users/ann", `{"password":"correct horse"}`)
	made := read[api.Token](s.must(201, "POST", "/v1/users/ann/tokens", `{"ttl":"300ms"}`))
	expired := made.Token
	revoked := read[api.Token](s.must(201, "POST", "/v1/users/ann/tokens", ""))
	s.must(204, "DELETE", "/v1/tokens/"+revoked.ID, "")
	s.must(204, "DELETE", "/v1/tokens/"+revoked.ID, "")
	s.must(404, "DELETE", "/v1/tokens/none", "")

	anonymous := s
	anonymous.as = nil
	ask := func(authorization string) reply {
		return anonymous.call("GET", "/v1/session", "", header{"Authorization": authorization})
	}
	for _, good := range []string{"Bearer " + token, "bearer  " + token + " ", basic("ann", "correct horse")["Authorization"]} {
		r := ask(good)
		require.Equal(t, 200, r.status, "%s", r.body)
		require.Equal(t, "ann", read[api.Session](r).User)
	}
	require.Eventually(t, func() bool { return ask("Bearer "+expired).status == 401 }, timeout, 20*time.Millisecond)
	for authorization, says := range map[string]string{
		"Bearer " + expired:                                   "expired",
		"Bearer " + revoked.Token:                             "revoked",
		"Bearer " + token[:len(token)-1] + "x":                "wrong",
		"Bearer " + token[:len(token)-1]:                      "not a token",
		"Bearer " + strings.Replace(token, "_", "-", 1):       "not a token",
		"Bearer leat_000000000000_" + strings.Repeat("0", 64): "wrong",
		"Bearer ":             "must be Bearer",
		"":                    "must be Bearer",
		"Digest username=ann": "must be Bearer",
		"Basic ???":           "base64",
		"Basic " + base64.StdEncoding.EncodeToString([]byte("ann")): "base64",
		basic("ann", "wrong horse")["Authorization"]:                "name or the password",
		basic("bob", "correct horse")["Authorization"]:              "name or the password",
		basic("ann", token)["Authorization"]:                        "name or the password",
		"Bearer " + strings.Repeat("x", 20_000):                     "more than",
	} {
		r := ask(authorization)
		require.Equal(t, 401, r.status, authorization)
		require.Contains(t, r.problem().Detail, says, authorization)
		require.Contains(t, r.header.Get("WWW-Authenticate"), "Bearer")
		require.NotContains(t, string(r.body), "horse")
	}
	request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, s.url+"/v1/session", nil)
	require.NoError(t, err)
	request.Header["Authorization"] = []string{"Bearer " + token, "Bearer " + token}
	require.Equal(t, 401, do(t, request).status)
}

// An Authorization header of 10 MB costs the broker little, and gets a response or a closed connection.
func TestHugeAuthorization(t *testing.T) {
	t.Parallel()
	s := setupUsers(t)
	request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, s.url+"/v1/session", nil)
	require.NoError(t, err)
	request.Header.Set("Authorization", "Bearer "+strings.Repeat("x", 10<<20))
	response, err := http.DefaultClient.Do(request)
	if err == nil {
		_ = response.Body.Close()
		require.Equal(t, http.StatusRequestHeaderFieldsTooLarge, response.StatusCode)
	}
	s.must(200, "GET", "/v1/session", "")
}

// After several wrong passwords, a user is throttled. Tokens and cached passwords keep working.
func TestWrongPasswords(t *testing.T) { // not parallel: guesses must outpace the rate limit
	s := setupUsers(t)
	s.must(200, "PATCH", "/v1/users/ann", `{"password":"correct horse"}`)
	anonymous := s
	anonymous.as = nil
	anonymous.must(200, "GET", "/v1/session", "", basic("ann", "correct horse"))
	statuses := map[int]int{}
	guessUntilLocked := func() {
		require.Eventually(t, func() bool {
			r := anonymous.call("GET", "/v1/session", "", basic("ann", fmt.Sprint("wrong horse ", statuses[401])))
			statuses[r.status]++
			return r.status == 429 && r.problem().Code == api.TooManyAttempts && r.header.Get("Retry-After") >= "3"
		}, 3*time.Minute, 50*time.Millisecond)
	}
	guessUntilLocked()
	require.GreaterOrEqual(t, statuses[401], 10)
	anonymous.must(200, "GET", "/v1/session", "", basic("ann", "correct horse"))
	s.must(200, "PATCH", "/v1/users/ann", `{"password":"another horse"}`)
	require.NotEqual(t, 200, anonymous.call("GET", "/v1/session", "", basic("ann", "correct horse")).status)

	// A lockout after wrong passwords applies only to the attacker's address, which a local proxy passes in
	// X-Forwarded-For.
	guessUntilLocked()
	anonymous.must(429, "GET", "/v1/session", "", basic("ann", "another horse"))
	conn := anonymous.connect("/v1/queues/q/consume", http.Header{"Authorization": {basic("ann", "another horse")["Authorization"]}})
	require.True(t, readFrame[api.ErrorFrame](t, conn).Close.Reconnect(), "the password may be right")
	anonymous.must(200, "GET", "/v1/session", "", basic("ann", "another horse"), header{"X-Forwarded-For": "127.0.0.1, 192.0.2.1"})
}

// At least one administrator can always log in.
func TestLastAdministrator(t *testing.T) {
	t.Parallel()
	s := setup(t)
	for _, first := range []string{`{"name":"bob"}`, `{"name":"bob","token":true}`, `{"name":"bob","role":"admin"}`} {
		require.Equal(t, domain.NoAdmin, s.must(409, "POST", "/v1/users", first).problem().Code)
	}
	require.True(t, read[api.Status](s.must(200, "GET", "/v1/status", "")).Open)
	s.as = bearer(read[api.User](s.must(201, "POST", "/v1/users", `{"name":"ann","role":"admin","token":true}`)).Token)
	require.False(t, read[api.Status](s.must(200, "GET", "/v1/status", "")).Open)
	token := strings.Split(s.as["Authorization"], "_")[1]
	for _, c := range [][3]string{
		{"DELETE", "/v1/users/ann", ""},
		{"PATCH", "/v1/users/ann", `{"disabled":true}`},
		{"PATCH", "/v1/users/ann", `{"role":"operator"}`},
		{"DELETE", "/v1/tokens/" + token, ""},
	} {
		require.Equal(t, domain.NoAdmin, s.must(409, c[0], c[1], c[2]).problem().Code)
	}
	require.Equal(t, domain.UserConflict, s.must(409, "POST", "/v1/users", `{"name":"ann"}`).problem().Code)
	s.must(201, "POST", "/v1/users", `{"name":"bob","role":"admin","password":"correct horse"}`)
	s.must(204, "DELETE", "/v1/users/ann", "")
	s.must(401, "GET", "/v1/users", "")
	s.must(200, "GET", "/v1/users", "", basic("bob", "correct horse"))
}

// soon is how long a change to users may take to reach all brokers, on a loaded machine.
const soon = 5 * time.Second

// Connections and waiting polls end soon after their user has lost the right, and say why.
func TestConnectionsEnd_Long(t *testing.T) {
	t.Parallel()
	admin := setupUsers(t)
	admin.declare("q", `{}`)
	admin.declare("s", `{"kind":"stream"}`)
	for name, c := range map[string]struct {
		lose func(s site)
		code domain.Code
		ends api.CloseCode
	}{
		"revoked": {func(s site) {
			admin.must(204, "DELETE", "/v1/tokens/"+strings.Split(s.as["Authorization"], "_")[1], "")
		}, api.Unauthenticated, api.CloseNoAccess},
		"disabled": {func(site) { admin.must(200, "PATCH", "/v1/users/disabled", `{"disabled":true}`) }, api.Unauthenticated, api.CloseNoAccess},
		"deleted":  {func(site) { admin.must(204, "DELETE", "/v1/users/deleted", "") }, api.Unauthenticated, api.CloseNoAccess},
		"barred":   {func(site) { admin.must(200, "PATCH", "/v1/users/barred", `{"permissions":[]}`) }, api.Forbidden, api.CloseForbidden},
		"expired":  {func(site) {}, api.TokenExpired, api.CloseTokenExpired},
		"changed": {func(site) {
			admin.must(200, "PATCH", "/v1/users/changed", `{"password":"another horse"}`)
		}, api.Unauthenticated, api.CloseNoAccess},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			user := admin.user(name, "application", may("#", "consume"))
			user.t = t
			if name == "expired" {
				user.as = bearer(read[api.Token](admin.must(201, "POST", "/v1/users/expired/tokens", `{"ttl":"8s"}`)).Token) // the token must stay valid for three connects
			}
			if name == "changed" {
				admin.must(200, "PATCH", "/v1/users/changed", `{"password":"correct horse"}`)
				user.as = basic(name, "correct horse")
			}
			headers := http.Header{"Authorization": {user.as["Authorization"]}}
			consumer := user.connect("/v1/queues/q/consume", headers)
			readFrame[api.ConsumingFrame](t, consumer)
			subscriber := user.connect("/v1/streams/s/subscribe?point="+name, headers)
			readFrame[api.SubscribedFrame](t, subscriber)
			request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, user.url+"/v1/streams/s/subscribe", nil)
			require.NoError(t, err)
			request.Header = headers
			lines, err := http.DefaultClient.Do(request)
			require.NoError(t, err)
			defer lines.Body.Close()
			polled := make(chan reply, 1)
			go func() { polled <- user.call("POST", "/v1/queues/q/poll", `{"wait":"50s"}`) }()
			<-time.After(200 * time.Millisecond) // let the poll start waiting; if it starts later, it is rejected anyway

			c.lose(user)
			began := time.Now()
			if name == "expired" {
				began = began.Add(8 * time.Second)
			}
			for _, conn := range []*websocket.Conn{consumer, subscriber} {
				frame := readFrame[api.ErrorFrame](t, conn)
				require.Equal(t, c.code, frame.Problem.Code)
				require.Equal(t, c.ends, frame.Close)
			}
			last, err := io.ReadAll(bufio.NewReader(lines.Body))
			require.NoError(t, err)
			require.Contains(t, string(last), `"code":"`+string(c.code)+`"`)
			require.Equal(t, c.code, (<-polled).problem().Code)
			require.Less(t, time.Since(began), soon)
		})
	}
}

// Creating the first user closes all unauthenticated connections.
func TestFirstUserEndsOpenConnections(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("q", `{}`)
	conn := s.connect("/v1/queues/q/consume", nil)
	readFrame[api.ConsumingFrame](t, conn)
	s.must(201, "POST", "/v1/users", `{"name":"ann","role":"admin","token":true}`)
	require.Equal(t, api.CloseNoAccess, readFrame[api.ErrorFrame](t, conn).Close)
}

// A change made at one broker takes effect at the other. New tokens work there immediately.
func TestTwoBrokers(t *testing.T) {
	t.Parallel()
	one := setupUsers(t)
	two := setupOn(t, one.pool, slog.New(slog.DiscardHandler))
	for i := range 5 {
		user := one.user(fmt.Sprint("user", i), "auditor")
		two.as = user.as
		two.must(200, "GET", "/v1/status", "")
	}
	one.must(200, "PATCH", "/v1/users/user4", `{"disabled":true}`)
	require.Eventually(t, func() bool { return two.call("GET", "/v1/status", "").status == 401 }, soon, 10*time.Millisecond)
	one.must(200, "PATCH", "/v1/users/user4", `{"disabled":false}`)
	require.Eventually(t, func() bool { return two.call("GET", "/v1/status", "").status == 200 }, soon, 10*time.Millisecond)
}

// A browser logs in once, and then needs no token. A ticket opens one connection, at any broker.
func TestSessionsAndTickets(t *testing.T) {
	t.Parallel()
	s := setupUsers(t)
	s.declare("s", `{"kind":"stream"}`)
	two := setupOn(t, s.pool, slog.New(slog.DiscardHandler))
	logIn := func(s site) site {
		cookie := s.must(201, "POST", "/v1/session", "").header.Get("Set-Cookie")
		require.Contains(t, cookie, "HttpOnly")
		require.Contains(t, cookie, "SameSite=Strict")
		s.as = header{"Cookie": strings.Split(cookie, ";")[0]}
		return s
	}
	person := logIn(s)
	require.Equal(t, "ann", read[api.Session](person.must(200, "GET", "/v1/session", "")).User)
	person.must(403, "DELETE", "/v1/users/ann", "", header{"Sec-Fetch-Site": "cross-site"})

	ends := func(s site) *time.Time { return read[api.Session](s.must(201, "POST", "/v1/session", "")).ExpiresAt }
	first := ends(person)
	require.Equal(t, first, ends(person), "a session does not prolong itself")

	ticket := read[api.Ticket](person.must(201, "POST", "/v1/tickets", "")).Ticket
	two.as = nil
	conn := two.connect("/v1/streams/s/subscribe?ticket="+ticket, nil)
	readFrame[api.SubscribedFrame](t, conn)
	two.must(401, "GET", "/v1/streams/s/subscribe?ticket="+ticket, "")
	two.must(401, "GET", "/v1/streams/s/subscribe?ticket=x", "")
	two.must(400, "GET", "/v1/status?ticket="+ticket, "")
	late := read[api.Ticket](person.must(201, "POST", "/v1/tickets", "")).Ticket
	_, err := s.pool.Exec(t.Context(), `update leat.tickets set expires_at = clock_timestamp()`)
	require.NoError(t, err)
	two.must(401, "GET", "/v1/streams/s/subscribe?ticket="+late, "")

	person.must(204, "DELETE", "/v1/session", "")
	person.must(401, "GET", "/v1/session", "")
	require.Equal(t, api.CloseNoAccess, readFrame[api.ErrorFrame](t, conn).Close, "the connection ends with the session")

	// A session ends when it is idle for too long, or when the token that it logged in with is revoked.
	token := read[api.Token](s.must(201, "POST", "/v1/users/ann/tokens", ""))
	byToken := s
	byToken.as = bearer(token.Token)
	byToken, idle := logIn(byToken), logIn(s)
	s.must(204, "DELETE", "/v1/tokens/"+token.ID, "")
	byToken.must(401, "GET", "/v1/session", "")
	_, err = s.pool.Exec(t.Context(), `update leat.sessions set last_used_at = clock_timestamp() - interval '2 hours', idle = '1 s'; update leat.access set version = gen_random_uuid()`)
	require.NoError(t, err)
	<-time.After(1200 * time.Millisecond)
	require.Eventually(t, func() bool { return idle.call("GET", "/v1/session", "").status == 401 }, soon, 1500*time.Millisecond)

	// A user cannot fill the memory of the brokers with sessions.
	oldest := logIn(s)
	for range 100 {
		s.must(201, "POST", "/v1/session", "")
	}
	oldest.must(401, "GET", "/v1/session", "")
}

// Denied requests are recorded as events, but only up to a limit, so that an attacker cannot flood the log.
func TestDenialsAreBounded(t *testing.T) {
	t.Parallel()
	s := setupUsers(t)
	reader := s.user("reader", "application", may("q", "read"))
	reader.must(403, "POST", "/v1/channels/q/messages", `{}`, header{"Leat-Client": "web"})
	anonymous := s
	anonymous.as = nil
	for range 100 {
		anonymous.must(401, "GET", "/v1/queues/q/messages", "")
	}
	var events []api.Event
	require.Eventually(t, func() bool {
		events = read[api.EventPage](s.must(200, "GET", "/v1/events?kind=access.denied", "")).Events
		return len(events) >= 5
	}, timeout, 20*time.Millisecond)
	require.Equal(t, "reader/web", events[0].Actor)
	require.Contains(t, string(events[0].Data), `"channel": "q"`)
	require.Contains(t, string(events[0].Data), `POST /v1/channels/{name}/messages`)
	require.Contains(t, string(events[0].Data), `"forbidden"`)
	require.Empty(t, events[1].Actor)
	require.Less(t, len(events), 10)
}

// Reading an audited channel logs one event per client and request. Repeats are not logged for a while. Only
// operators can turn auditing on and off.
func TestAuditedChannels(t *testing.T) {
	t.Parallel()
	admin := setupUsers(t)
	app := admin.user("app", "application", may("#", "configure", "publish", "consume", "recover", "read"))
	app.must(403, "PUT", "/v1/channels/q", `{"policy":{"audited":true}}`)
	admin.declare("q", `{"policy":{"audited":true}}`)
	admin.declare("s", `{"kind":"stream","policy":{"audited":true}}`)
	admin.declare("plain", `{}`)
	app.must(403, "PATCH", "/v1/channels/q", `{"policy":{"audited":false}}`)
	id := admin.publish("q", `{"payload":1}`).String()
	other := admin.publish("plain", `{"payload":1}`).String()
	admin.publish("s", `{"payload":1}`)

	reads := func() (found []string) {
		rows, err := admin.pool.Query(t.Context(), `
			select c.name || ' ' || (e.data ->> 'request') || coalesce(' ' || (e.data ->> 'message'), '') || ' ' || e.actor
			from leat.events e join leat.channels c on c.id = e.channel_id where e.kind = 'access.read' order by e.position`)
		require.NoError(t, err)
		found, err = pgx.CollectRows(rows, pgx.RowTo[string])
		require.NoError(t, err)
		return found
	}
	client := header{"Leat-Client": "web"}
	app.must(200, "GET", "/v1/queues/plain/messages", "", client)
	app.must(200, "GET", "/v1/messages/"+other, "", client)
	app.must(200, "GET", "/v1/queues/q/messages", "", client)
	app.must(200, "GET", "/v1/queues/q/dead-letters", "", client)
	app.must(200, "GET", "/v1/messages/"+id, "", client)
	app.must(200, "GET", "/v1/messages/"+id+"/history", "", client)
	app.must(200, "GET", "/v1/streams/s/messages", "", client)
	conn := app.connect("/v1/streams/s/subscribe", http.Header{"Authorization": {app.as["Authorization"]}, "Leat-Client": {"web"}})
	readFrame[api.SubscribedFrame](t, conn)
	app.must(200, "GET", "/v1/events?channel=q", "", client)
	require.Equal(t, []string{
		"q peekMessages app/web", "q listDeadLetters app/web", "q getMessage " + id + " app/web", "q getHistory " + id + " app/web",
		"s readStream app/web", "s subscribe app/web", "q listEvents app/web",
	}, reads())
	app.must(200, "GET", "/v1/events", "", client)
	app.must(200, "GET", "/v1/messages/"+id, "", client)
	require.Len(t, reads(), 9, "the whole log has the messages of both channels")

	// Reading a copy's history counts as a read of the audited source channel, because the history includes the
	// lineage.
	app.must(201, "PUT", "/v1/links", `{"source":"q","target":"plain"}`)
	copied := read[api.PublishResult](app.must(201, "POST", "/v1/channels/q/messages", `{"messages":[{"payload":1}]}`)).Messages[0].MessageID + 1
	app.must(200, "GET", "/v1/messages/"+copied.String()+"/history?lineage=false", "")
	require.Len(t, reads(), 9)
	app.must(200, "GET", "/v1/messages/"+copied.String()+"/history", "")
	require.Len(t, reads(), 10)

	// The query of a page finds out itself whether the stream is audited, even if no broker has heard of the change.
	admin.declare("v", `{"kind":"stream","policy":{"versioned":true}}`)
	admin.publish("v", `{"payload":1,"routingKey":"k"}`)
	app.must(200, "GET", "/v1/streams/v/keys/k", "", client)
	app.must(200, "GET", "/v1/streams/v/messages", "", client)
	require.Len(t, reads(), 10)
	_, err := admin.pool.Exec(t.Context(), `update leat.channels set audited = true where name = 'v'`)
	require.NoError(t, err)
	app.must(200, "GET", "/v1/streams/v/keys/k", "", client)
	app.must(200, "GET", "/v1/streams/v/messages", "", client)
	app.must(200, "GET", "/v1/streams/v/keys/unknown", "", header{"Leat-Client": "empty"})
	app.must(200, "GET", "/v1/streams/v/keys/k?snapshot=7", "", header{"Leat-Client": "outdated"})
	app.must(422, "GET", "/v1/streams/v/keys/k?basis=x", "", header{"Leat-Client": "refused"})
	app.must(422, "GET", "/v1/streams/v/keys/k?limit=x", "", header{"Leat-Client": "typo"})
	app.must(422, "GET", "/v1/streams/v/messages?from=x", "", header{"Leat-Client": "typo"})
	require.Equal(t, []string{
		"v readKey app/web", "v readStream app/web", "v readKey app/empty", "v readKey app/outdated", "v readKey app/refused",
		"v readKey app/typo", "v readStream app/typo",
	}, reads()[10:])
}
