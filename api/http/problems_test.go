package httpapi_test

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	httpapi "leat/api/http"
	"leat/commands"
	"leat/eventstore/domain"
)

// fake stands for a broker whose polls do what the test says.
type fake struct {
	httpapi.Messages
	poll   func(context.Context, commands.PollRequest) ([]commands.Delivery, error)
	checks []api.Check
}

func (f fake) Poll(ctx context.Context, r commands.PollRequest) ([]commands.Delivery, error) {
	return f.poll(ctx, r)
}

func (f fake) Ready(context.Context) []api.Check { return f.checks }

// log has the log of a server as text.
type log struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (l *log) Write(line []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(line)
}

func (l *log) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}

func serveFake(t *testing.T, f fake) (site, *log) {
	t.Helper()
	out := &log{}
	server := httptest.NewServer(httpapi.New(httpapi.Config{
		Messages: f, Readiness: f,
		Logger: slog.New(slog.NewTextHandler(out, &slog.HandlerOptions{Level: slog.LevelDebug})),
	}))
	t.Cleanup(server.Close)
	return site{t: t, url: server.URL, client: server.Client(), close: server.Close}, out
}

func TestProblems(t *testing.T) {
	t.Parallel()
	s, _ := serveFake(t, fake{})
	for _, test := range []struct {
		method, path string
		status       int
		code         domain.Code
	}{
		{"GET", "/", 404, "not_found"},
		{"GET", "/v1", 404, "not_found"},
		{"GET", "/v1/channels/", 404, "not_found"},
		{"GET", "/v1/channels/a/b", 404, "not_found"},
		{"GET", "/v1//channels", 404, "not_found"},
		{"GET", "/v1/../v1/nope", 404, "not_found"},
		{"POST", "/v1/channels", 405, "method_not_allowed"},
		{"DELETE", "/v1/events", 405, "method_not_allowed"},
		{"GET", "/v1/queues/q/poll", 405, "method_not_allowed"},
		{"OPTIONS", "/v1/channels", 405, "method_not_allowed"},
		{"TRACE", "/v1/channels", 405, "method_not_allowed"},
	} {
		r := s.call(test.method, test.path, "")
		p := r.problem()
		require.Equal(t, test.status, p.Status, "%s %s", test.method, test.path)
		require.Equal(t, test.code, p.Code)
		require.Equal(t, r.header.Get("X-Request-Id"), p.RequestID)
		if test.status == 405 {
			require.NotEmpty(t, r.header.Get("Allow"))
		}
	}
	r := s.call("HEAD", "/livez", "")
	require.Equal(t, 200, r.status)
	require.Empty(t, r.body)
	require.Equal(t, 404, s.call("HEAD", "/nope", "").status)
}

// The error for a wrong path or body suggests the correct one.
func TestHints(t *testing.T) {
	t.Parallel()
	s, _ := serveFake(t, fake{})
	const wrapped = `{"messages":[{"payload":{"order":1}}]}`
	for _, test := range []struct{ method, path, body, hint string }{
		{"GET", "/v1/queues/orders", "", "Use GET /v1/channels/orders."},
		{"PUT", "/v1/queues/a%2Fb", "", "Use PUT /v1/channels/a%2Fb."},
		{"GET", "/v1/queues", "", "Use GET /v1/channels."},
		{"POST", "/v1/channels/orders/poll", "", "Use POST /v1/queues/orders/poll."},
		{"GET", "/v1/channel/orders/subscribe", "", "Use GET /v1/streams/orders/subscribe."},
		{"POST", "/v1/queues/orders/messages", "", "Use POST /v1/channels/orders/messages."},
		{"POST", "/channels/orders/messages/", "", "Use POST /v1/channels/orders/messages."},
		{"POST", "/v1/channels", "", "Use PUT /v1/channels/{name}."},
		{"DELETE", "/v1/events", "", "takes GET, HEAD, not DELETE."},
		{"GET", "/nothing", "", "GET /openapi.json lists all addresses."},
		{"POST", "/v1/channels/q/messages", `{"order":1}`, "order is not a field here; the fields are messages, expectedVersions. Wrap each payload: " + wrapped},
		{"POST", "/v1/channels/q/messages", `[1]`, "not an array. Wrap each payload: " + wrapped},
		{"POST", "/v1/channels/q/messages", ``, wrapped},
		{"POST", "/v1/channels/q/messages", `{"messages":[{"order":1}]}`, "Item 0: order is not a field here; the fields are routingKey, payload, payloadBase64,"},
		{"POST", "/v1/erase", `{"messageId":1}`, "messageId is not a field here; did you mean messageIds?"},
		{"POST", "/v1/queues/q/poll", `{"limit":1}`, "limit is not a field here; the fields are max, wait, lease, routingKeys, consumer"},
		{"POST", "/v1/queues/q/poll", `{"wait":5}`, `wait must be a duration such as 250ms, 5s or 1h30m, not "5"`},
		{"POST", "/v1/queues/q/poll", `{"wait":0}`, "wait must be a string, not a number"},
		{"POST", "/v1/queues/q/poll", `{"wait":"5"}`, `wait must be a duration such as 250ms, 5s or 1h30m, not "5"`},
		{"GET", "/v1/events?max=1", "", "max is not a query parameter here; the parameters are "},
		{"GET", "/v1/log?x=1", "", "x is not a query parameter here; it takes none"},
	} {
		p := s.call(test.method, test.path, test.body, header{"Content-Type": "application/json"}).problem()
		require.Contains(t, p.Detail, test.hint, "%s %s %s", test.method, test.path, test.body)
	}
	for _, contentType := range []string{"", "text/plain;charset=UTF-8"} { // http.client in Python and fetch send these
		p := s.call("POST", "/v1/channels/q/messages", wrapped, header{"Content-Type": contentType}).problem()
		require.Equal(t, api.UnsupportedMediaType, p.Code)
		require.Contains(t, p.Detail, "Send Content-Type: application/json")
	}
	long := strings.Repeat("x", 1<<16)
	require.Less(t, len(s.call("POST", "/v1/queues/q/poll", `{"`+long+`":1}`).body), 1000, "an answer does not repeat what was sent")
}

func TestFailures(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		err        error
		status     int
		code       domain.Code
		retryAfter string
	}{
		"rebuilding": {&domain.Error{Code: domain.ViewsRebuilding, Message: "m", Index: -1, RetryAfter: 1500 * time.Millisecond}, 503, "views_rebuilding", "2"},
		"away":       {&domain.Error{Code: domain.DatabaseUnavailable, Message: "m", Index: -1}, 503, "database_unavailable", "1"},
		"stopping":   {context.Canceled, 503, "shutting_down", "1"},
		"refused":    {&domain.Error{Code: domain.ChannelNotFound, Message: "m", Index: -1}, 404, "channel_not_found", ""},
		"unknown":    {errors.New("secret detail"), 500, "internal", ""},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s, out := serveFake(t, fake{poll: func(context.Context, commands.PollRequest) ([]commands.Delivery, error) {
				return nil, test.err
			}})
			r := s.must(test.status, "POST", "/v1/queues/q/poll", `{}`, header{"X-Request-Id": "my-id"})
			p := r.problem()
			require.Equal(t, test.code, p.Code)
			require.Equal(t, "my-id", p.RequestID)
			require.Equal(t, test.retryAfter, r.header.Get("Retry-After"))
			require.NotContains(t, string(r.body), "secret")
			require.Equal(t, test.code == domain.DatabaseUnavailable, r.closes, "the connection is closed")
			if test.status == 500 {
				require.Contains(t, out.String(), "secret detail")
			}
		})
	}
}

func TestPanic(t *testing.T) {
	t.Parallel()
	s, out := serveFake(t, fake{})
	p := s.must(500, "POST", "/v1/queues/q/ack", `{"receipts":["1:1"]}`).problem()
	require.Equal(t, domain.Internal, p.Code)
	require.Contains(t, out.String(), "settle.go", "the stack is in the log")
	s.must(200, "GET", "/livez", "")
}

func TestCrossOrigin(t *testing.T) {
	t.Parallel()
	s, _ := serveFake(t, fake{poll: func(context.Context, commands.PollRequest) ([]commands.Delivery, error) { return nil, nil }})
	p := s.must(403, "POST", "/v1/queues/q/poll", `{}`, header{"Origin": "https://elsewhere.example"}).problem()
	require.Equal(t, api.CrossOrigin, p.Code)
	s.must(200, "POST", "/v1/queues/q/poll", `{}`, header{"Origin": s.url})
}

func TestReadiness(t *testing.T) {
	t.Parallel()
	s, _ := serveFake(t, fake{checks: []api.Check{{Name: "database", OK: true}, {Name: "views", Detail: "rebuilding"}}})
	r := s.must(503, "GET", "/readyz", "")
	require.NotEmpty(t, r.header.Get("Retry-After"))
	require.JSONEq(t, `{"status":"unavailable","checks":[{"name":"database","ok":true},{"name":"views","ok":false,"detail":"rebuilding"}]}`, string(r.body))
	s.must(200, "GET", "/livez", "")
	s.must(200, "GET", "/readyz?views=false", "")
	s, _ = serveFake(t, fake{checks: []api.Check{{Name: "database"}, {Name: "views"}}})
	s.must(503, "GET", "/readyz?views=false", "")

	s, _ = serveFake(t, fake{checks: []api.Check{{Name: "database", OK: true}}})
	require.JSONEq(t, `{"status":"ok"}`, string(s.must(200, "GET", "/readyz", "").body))
	require.JSONEq(t, `{"status":"ok","checks":[{"name":"database","ok":true}]}`, string(s.must(200, "GET", "/readyz?verbose", "").body))
}

func TestPollEndsWithClient(t *testing.T) {
	t.Parallel()
	started, ended := make(chan struct{}), make(chan error, 1)
	s, _ := serveFake(t, fake{poll: func(ctx context.Context, _ commands.PollRequest) ([]commands.Delivery, error) {
		close(started)
		<-ctx.Done()
		ended <- ctx.Err()
		return nil, ctx.Err()
	}})
	ctx, cancel := context.WithCancel(t.Context())
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, s.url+"/v1/queues/q/poll", strings.NewReader(`{"wait":"60s"}`))
	require.NoError(t, err)
	go func() {
		<-started
		cancel()
	}()
	response, err := http.DefaultClient.Do(req)
	if err == nil {
		require.NoError(t, response.Body.Close())
	}
	require.ErrorIs(t, err, context.Canceled)
	select {
	case err := <-ended:
		require.ErrorIs(t, err, context.Canceled)
	case <-time.After(timeout):
		t.Fatal("the poll goes on without its client")
	}
}

func TestRequestLog(t *testing.T) {
	t.Parallel()
	s, out := serveFake(t, fake{poll: func(context.Context, commands.PollRequest) ([]commands.Delivery, error) { return nil, nil }})
	s.must(200, "POST", "/v1/queues/q/poll", ``, header{"Leat-Client": "tester", "X-Request-Id": "bad id"})
	s.close() // wait for the handler, which logs after it has responded
	line := out.String()
	require.Contains(t, line, "level=DEBUG")
	require.Contains(t, line, "status=200")
	require.Contains(t, line, "client=tester")
	require.NotContains(t, line, "bad id")
}

// The log has a line with the request id and the reason of each refusal.
func TestRefusalsAreLogged(t *testing.T) {
	t.Parallel()
	out := &log{}
	s := setupLogged(t, slog.New(slog.NewTextHandler(out, nil)))
	s.declare("q", "")
	s.must(404, "POST", "/v1/queues/nope/poll", `{}`, header{"X-Request-Id": "poll-1", "Leat-Client": "tester"})
	s.must(422, "POST", "/v1/channels/q/messages", `{"messages":[{"payload":1,"payloadBase64":""}]}`, header{"X-Request-Id": "publish-1"})
	s.must(200, "POST", "/v1/queues/q/ack", `{"receipts":["1:1"]}`, header{"X-Request-Id": "ack-1"})
	for _, want := range []string{
		`request=poll-1 path=/v1/queues/nope/poll code=channel_not_found detail=`,
		`request=publish-1 path=/v1/channels/q/messages code=invalid_field detail="Item 0: payloadBase64`,
		`request=ack-1 path=/v1/queues/q/ack code=receipt_unknown detail=`,
	} {
		require.Contains(t, out.String(), `level=INFO msg="request refused" `+want)
	}
}

// A poll without a consumer name uses the name of its client.
func TestActor(t *testing.T) {
	t.Parallel()
	var asked commands.PollRequest
	s, _ := serveFake(t, fake{poll: func(_ context.Context, r commands.PollRequest) ([]commands.Delivery, error) {
		asked = r
		return nil, nil
	}})
	s.must(200, "POST", "/v1/queues/a%2Fb+c/poll", ``)
	require.Equal(t, "127.0.0.1", asked.Consumer)
	require.Equal(t, "a/b+c", asked.Queue)
	s.must(200, "POST", "/v1/queues/q/poll", `{}`, header{"Leat-Client": "tester"})
	require.Equal(t, "tester", asked.Consumer)
	s.must(200, "POST", "/v1/queues/q/poll", `{"consumer":"worker"}`, header{"Leat-Client": "tester"})
	require.Equal(t, "worker", asked.Consumer)
}
