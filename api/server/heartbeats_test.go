package server

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	httpapi "leat/api/http"
	"leat/api/internal/heartbeat"
	"leat/eventstore/domain"
	"leat/eventstore/progress"
)

// slowLog is a broker with frequent heartbeats, whose statements can be made to wait.
type slowLog struct {
	*smallBroker
	url    string
	client *client.Client
}

func newSlowLog(t *testing.T) slowLog {
	t.Helper()
	b := newSmallBroker(t, "")
	url := b.serveWith(httpapi.Config{Heartbeat: 6 * time.Millisecond, Views: b.views})
	leat, err := client.New(url, client.Options{})
	require.NoError(t, err)
	t.Cleanup(leat.Close)
	t.Cleanup(http.DefaultClient.CloseIdleConnections)
	return slowLog{b, url, leat}
}

// lock makes all statements on a table wait until release is called.
func (b slowLog) lock(table string) (release func()) {
	b.t.Helper()
	tx, err := b.admin.Begin(b.t.Context())
	require.NoError(b.t, err)
	release = sync.OnceFunc(func() { assert.NoError(b.t, tx.Rollback(context.Background())) })
	b.t.Cleanup(release)
	_, err = tx.Exec(b.t.Context(), "lock table "+table)
	require.NoError(b.t, err)
	return release
}

// atThirdHeartbeat returns a context that calls then at the third heartbeat of a step.
func (b slowLog) atThirdHeartbeat(step string, then func()) context.Context {
	ctx, cancel := context.WithTimeout(b.t.Context(), time.Minute)
	b.t.Cleanup(cancel)
	beats := 0
	return progress.With(ctx, func(s progress.Step) {
		if s.Name != step {
			return
		}
		if beats++; beats == 3 {
			then()
		}
	})
}

// do sends a request that is written as "METHOD PATH BODY", and returns its response without heartbeats.
func (b slowLog) do(ctx context.Context, request, accept string, heartbeats bool) (status int, contentType, body string) {
	b.t.Helper()
	method, rest, _ := strings.Cut(request, " ")
	path, text, _ := strings.Cut(rest, " ")
	r, err := http.NewRequestWithContext(ctx, method, b.url+path, strings.NewReader(text))
	require.NoError(b.t, err)
	r.Header = http.Header{"Content-Type": {"application/json"}, "Accept": {accept}, "X-Request-Id": {"same"}}
	if heartbeats {
		r.Header.Set(heartbeat.Header, "true")
	}
	response, err := http.DefaultClient.Do(r)
	require.NoError(b.t, err, request)
	defer func() { require.NoError(b.t, response.Body.Close()) }()
	if heartbeats {
		require.NoError(b.t, heartbeat.Unwrap(response, func(s progress.Step) { progress.Report(ctx, s) }), request)
	}
	data, err := io.ReadAll(response.Body)
	require.NoError(b.t, err, request)
	return response.StatusCode, response.Header.Get("Content-Type"), blankLine.ReplaceAllString(string(data), "")
}

// blankLine is the heartbeat of NDJSON itself, which a slow response has with or without frames.
var blankLine = regexp.MustCompile(`(?m)^\n`)

// Each request waits for a lock that only its heartbeats release.
func TestHeartbeats(t *testing.T) {
	t.Parallel()
	b := newSlowLog(t)
	for _, c := range []struct {
		request, accept, table, step string
		status                       int
	}{
		{"POST /v1/views/verify", "*/*", "leat.queue_runs", "comparing the queues with the log", 200},
		{"GET /v1/config/history", "*/*", "leat.events", "", 200},
		{`POST /v1/find {"text":"word","from":1}`, "text/csv", "leat.queue_runs", "searching", 200},
		{`POST /v1/find {"text":"word","from":1}`, "application/x-ndjson", "leat.queue_runs", "searching", 200},
		{"GET /v1/events", "application/x-ndjson", "leat.events", "", 200},
		{"GET /v1/channels/unknown", "*/*", "leat.channels", "", 404},
	} {
		status, contentType, body := b.do(b.atThirdHeartbeat(c.step, b.lock(c.table)), c.request, c.accept, true)
		require.Equal(t, c.status, status, "%s: %s", c.request, body)
		plainStatus, plainType, plainBody := b.do(t.Context(), c.request, c.accept, false)
		require.Equal(t, []any{plainStatus, plainType, plainBody}, []any{status, contentType, body}, c.request)
	}
}

func TestHeartbeatsInTheClient(t *testing.T) {
	t.Parallel()
	b := newSlowLog(t)
	_, err := b.client.Channel(b.atThirdHeartbeat("", b.lock("leat.channels")), "unknown")
	var problem *api.Problem
	require.ErrorAs(t, err, &problem)
	require.Equal(t, domain.ChannelNotFound, problem.Code)
	require.Equal(t, http.StatusNotFound, problem.Status)
	metrics := b.send("GET /metrics").Body.String()
	require.Regexp(t, `(?m)^leat_http.*(404|4xx).* 1$`, metrics, "the broker counts the real status")

	require.NoError(t, b.client.DeletePoint(b.atThirdHeartbeat("", b.lock("leat.points")), "s", "p"), "a response without a body")

	rebuilt, err := b.client.Rebuild(b.atThirdHeartbeat("checking the catalog and the checkpoint", b.lock("leat.events")), 0)
	require.NoError(t, err)
	require.EqualValues(t, 1, rebuilt.Messages)
}

func TestClientWithoutHeartbeatsWaitsForTheStatus(t *testing.T) {
	t.Parallel()
	b := newSlowLog(t)
	release := b.lock("leat.channels")
	var plain sync.WaitGroup
	plain.Go(func() {
		status, contentType, _ := b.do(t.Context(), "GET /v1/channels/unknown", "*/*", false)
		assert.Equal(t, http.StatusNotFound, status)
		assert.Equal(t, api.ContentProblem, contentType)
	})
	eventually(t, b.admin, "exists (select from pg_stat_activity where datname = current_database() and wait_event_type = 'Lock')")
	_, err := b.client.Channel(b.atThirdHeartbeat("", release), "q") // meanwhile the other request would have got heartbeats too
	require.NoError(t, err)
	plain.Wait()
}

// statusRecorder is a program's own transport, such as one that retries or counts by status.
type statusRecorder struct{ status int }

func (s *statusRecorder) RoundTrip(r *http.Request) (*http.Response, error) {
	response, err := http.DefaultTransport.RoundTrip(r)
	if err == nil {
		s.status = response.StatusCode
	}
	return response, err
}

func TestOwnTransportsGetRealResponses(t *testing.T) {
	t.Parallel()
	b := newSlowLog(t)
	lookUp := func(ctx context.Context, options client.Options) error {
		leat, err := client.New(b.url, options)
		if err != nil {
			return err
		}
		defer leat.Close()
		_, err = leat.Channel(ctx, "unknown")
		return err
	}
	notFound := func(err error) {
		problem := new(api.Problem)
		if assert.ErrorAs(t, err, &problem) {
			assert.Equal(t, domain.ChannelNotFound, problem.Code)
		}
	}
	release := b.lock("leat.channels")
	var (
		byDefault, onRequest statusRecorder
		waiting              sync.WaitGroup
	)
	waiting.Go(func() { notFound(lookUp(t.Context(), client.Options{HTTP: &http.Client{Transport: &byDefault}})) })
	eventually(t, b.admin, "exists (select from pg_stat_activity where datname = current_database() and wait_event_type = 'Lock')")

	impatient := &http.Client{Transport: &http.Transport{ResponseHeaderTimeout: 50 * time.Millisecond}}
	err := lookUp(b.atThirdHeartbeat("", release), client.Options{HTTP: impatient})
	assert.ErrorContains(t, err, "timeout awaiting response headers")

	notFound(lookUp(b.atThirdHeartbeat("", release), client.Options{HTTP: &http.Client{Transport: &onRequest}, Heartbeats: true}))
	waiting.Wait()
	require.Equal(t, http.StatusNotFound, byDefault.status)
	require.Equal(t, http.StatusOK, onRequest.status)

	// A client without a transport of its own cannot tell, so it gets heartbeats.
	notFound(lookUp(b.atThirdHeartbeat("", b.lock("leat.channels")), client.Options{HTTP: &http.Client{Timeout: time.Minute}}))
}

func TestCutAfterHeartbeatsIsAnError(t *testing.T) {
	t.Parallel()
	b := newSlowLog(t)
	server := httptest.NewServer(b.api)
	defer server.Close()
	leat, err := client.New(server.URL, client.Options{})
	require.NoError(t, err)
	defer b.lock("leat.queue_runs")()
	_, err = leat.Verify(b.atThirdHeartbeat("comparing the queues with the log", server.CloseClientConnections), false, 0)
	require.ErrorIs(t, err, io.ErrUnexpectedEOF)
}

func TestHeartbeatsWaitForTheBody(t *testing.T) {
	t.Parallel()
	b := newSlowLog(t)
	body, upload := io.Pipe()
	go func() {
		_, _ = io.WriteString(upload, `{"text":`) // the response shows whether the body has arrived
		_, err := b.client.Channel(b.atThirdHeartbeat("", b.lock("leat.channels")), "q")
		assert.NoError(t, err)
		_, _ = io.WriteString(upload, `"word"}`)
		assert.NoError(t, upload.Close())
	}()
	r, err := http.NewRequestWithContext(t.Context(), http.MethodPost, b.url+"/v1/find", body)
	require.NoError(t, err)
	r.Header = http.Header{"Content-Type": {"application/json"}, heartbeat.Header: {"true"}}
	response, err := http.DefaultClient.Do(r)
	require.NoError(t, err)
	defer func() { require.NoError(t, response.Body.Close()) }()
	require.NoError(t, heartbeat.Unwrap(response, func(progress.Step) {}))
	require.Equal(t, http.StatusOK, response.StatusCode)
}
