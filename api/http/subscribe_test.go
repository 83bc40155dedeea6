package httpapi_test

import (
	"bufio"
	"context"
	"encoding/json"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	httpapi "leat/api/http"
	"leat/api/internal/chunked"
	"leat/api/internal/streamfake"
	"leat/eventstore/domain"
)

// faked is a test server for the HTTP API, backed by a fake in-memory stream.
type faked struct {
	site
	stream  *streamfake.Stream
	handler *httpapi.Handler
}

const fakeEpoch = 7

func setupFake(t *testing.T, config httpapi.Config) faked {
	t.Helper()
	stream := streamfake.New("s", fakeEpoch)
	config.Streams = stream
	if config.Logger == nil {
		config.Logger = slog.New(slog.DiscardHandler)
	}
	handler := httpapi.New(config)
	server := httptest.NewUnstartedServer(handler)
	server.Config.ConnContext = chunked.WithConn
	server.Start()
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), timeout)
		defer cancel()
		require.NoError(t, handler.Shutdown(ctx))
		server.Close()
		http.DefaultTransport.(*http.Transport).CloseIdleConnections()
		// Poll, because a WebSocket handshake that races with the shutdown closes its subscription slightly later.
		require.Eventually(t, func() bool { return stream.Subscribers() == 0 }, timeout, time.Millisecond, "all subscriptions are closed")
	})
	return faked{site{t: t, url: server.URL, client: server.Client(), close: server.Close}, stream, handler}
}

// lines reads a streaming response, line by line.
type lines struct {
	t        *testing.T
	response *http.Response
	scanner  *bufio.Scanner
	deadline *time.Timer // ends the response
}

func (s faked) open(path, accept string, headers ...header) *lines {
	s.t.Helper()
	ctx, cancel := context.WithCancel(s.t.Context())
	s.t.Cleanup(cancel)
	deadline := time.AfterFunc(timeout, cancel)
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, s.url+path, nil)
	require.NoError(s.t, err)
	if accept != "" {
		req.Header.Set("Accept", accept)
	}
	for _, h := range headers {
		for name, value := range h {
			req.Header.Set(name, value)
		}
	}
	response, err := http.DefaultClient.Do(req)
	require.NoError(s.t, err)
	s.t.Cleanup(func() { _ = response.Body.Close() })
	require.Equal(s.t, http.StatusOK, response.StatusCode)
	return &lines{s.t.(*testing.T), response, bufio.NewScanner(response.Body), deadline}
}

// line returns the next line.
func (l *lines) line() string {
	l.t.Helper()
	require.True(l.t, l.scanner.Scan(), "the answer ended: %v", l.scanner.Err())
	return l.scanner.Text()
}

// block reads lines up to an empty line.
func (l *lines) block() string {
	l.t.Helper()
	var b strings.Builder
	for {
		line := l.line()
		if line == "" {
			return b.String()
		}
		b.WriteString(line + "\n")
	}
}

func (l *lines) ended() {
	l.t.Helper()
	require.False(l.t, l.scanner.Scan(), "%q", l.scanner.Text())
	require.NoError(l.t, l.scanner.Err())
}

func TestSubscribeNDJSON(t *testing.T) {
	t.Parallel()
	s := setupFake(t, httpapi.Config{Heartbeat: 100 * time.Millisecond})
	s.stream.Publish(`{"n":1e400}`, "{\n}")
	for _, accept := range []string{"", "*/*", "application/x-ndjson", "text/html,application/xhtml+xml,*/*;q=0.8", "text/event-stream;q=0.1, application/*"} {
		l := s.open("/v1/streams/s/subscribe?from=earliest", accept)
		require.Equal(t, "application/x-ndjson", l.response.Header.Get("Content-Type"))
		require.Equal(t, "7", l.response.Header.Get("Leat-Stream-Epoch"))
		require.Equal(t, "0", l.response.Header.Get("Leat-Stream-Next"))
		require.Contains(t, l.line(), `"payload":{"n":1e400}`)
		var m api.StreamMessage
		require.NoError(t, json.Unmarshal([]byte(l.line()), &m))
		require.Equal(t, "{\n}", string(m.Bytes()))
		require.Empty(t, l.line(), "a sign of life")
	}
	l := s.open("/v1/streams/s/subscribe", "")
	require.Equal(t, "2", l.response.Header.Get("Leat-Stream-Next"), "latest is the default")
	require.Empty(t, l.line())
	s.stream.Publish(`{"n":3}`)
	for line := l.line(); !strings.Contains(line, `{"n":3}`); line = l.line() {
		require.Empty(t, line)
	}
	s.stream.End(domain.NewError(domain.ChannelNotFound, "It was deleted."))
	for line := l.line(); !strings.HasPrefix(line, `{"error":{`); line = l.line() {
		require.Empty(t, line)
	}
	require.Contains(t, l.scanner.Text(), `"code":"channel_not_found"`)
	l.ended()
}

func TestSubscribeSSE(t *testing.T) {
	t.Parallel()
	s := setupFake(t, httpapi.Config{Heartbeat: 100 * time.Millisecond})
	s.stream.Publish(`1`, `2`, `3`)
	event := func(next func() string) (block string) { // a heartbeat may come at any time
		for block = next(); block == ": heartbeat\n"; {
			block = next()
		}
		return block
	}
	l := s.open("/v1/streams/s/subscribe?from=1", "text/event-stream")
	require.Equal(t, "text/event-stream", l.response.Header.Get("Content-Type"))
	require.Equal(t, "no-store", l.response.Header.Get("Cache-Control"))
	require.Regexp(t, `^retry: 2000\nid: 7:0\nevent: subscribed\ndata: \{"type":"subscribed","stream":"s","epoch":7,"next":1,.*\}\n$`, l.block())
	require.Regexp(t, `^id: 7:1\nevent: message\ndata: \{"offset":1,.*\}\n$`, event(l.block))
	require.Regexp(t, `^id: 7:2\n`, event(l.block))
	require.Equal(t, ": heartbeat\n", l.block())

	// The first event has an ID even at the beginning of the stream.
	l = s.open("/v1/streams/s/subscribe", "text/event-stream", header{"Last-Event-ID": "7:-1"})
	require.Contains(t, l.block(), "\nid: 7:-1\n")
	require.Regexp(t, `^id: 7:0\n`, event(l.block))

	// A browser resumes after its last event.
	l = s.open("/v1/streams/s/subscribe?from=earliest", "text/event-stream", header{"Last-Event-ID": "7:1"})
	l.block()
	require.Regexp(t, `^id: 7:2\n`, event(l.block))
	s.stream.Assign(domain.Lease{Partition: 1, Generation: 17})
	require.Equal(t, "event: assigned\ndata: {\"type\":\"assigned\",\"leases\":[\"1:17\"]}\n", event(l.block))

	// With a filter, heartbeats contain the position.
	filtered := s.open("/v1/streams/s/subscribe?key=a.%23", "text/event-stream")
	filtered.block()
	require.Equal(t, ": heartbeat\nid: 7:2\n", filtered.block())

	// A browser always reconnects to an SSE stream, so after a permanent error the server sets a retry delay of a day.
	s.stream.End(domain.NewError(domain.PointTaken, "Another one reads."))
	last := event(l.block)
	require.Regexp(t, `^retry: 86400000\nevent: error\ndata: \{.*"code":"point_taken".*\}\n$`, last)
	l.ended()
}

// When the broker stops, subscriptions end with the reason.
func TestSubscribeEndsAtStop(t *testing.T) {
	t.Parallel()
	s := setupFake(t, httpapi.Config{})
	ndjson := s.open("/v1/streams/s/subscribe", "")
	sse := s.open("/v1/streams/s/subscribe", "text/event-stream")
	sse.block()
	require.NoError(t, s.handler.Shutdown(t.Context()))
	require.Contains(t, ndjson.line(), `"code":"shutting_down"`)
	ndjson.ended()
	require.Regexp(t, `^retry: 2000\nevent: error\n`, sse.block())
	sse.ended()
	p := s.call(http.MethodGet, "/v1/streams/s/subscribe", "").problem()
	require.Equal(t, domain.ShuttingDown, p.Code)
}

// A client that does not read delays neither other clients nor a shutdown.
func TestUnreadLinesDelayNobody(t *testing.T) {
	t.Parallel()
	s := setupFake(t, httpapi.Config{})
	s.open("/v1/streams/s/subscribe?from=earliest", "text/event-stream")
	reader := s.open("/v1/streams/s/subscribe?from=earliest", "")
	large := `"` + strings.Repeat("x", 1<<20) + `"`
	for range 24 { // more than the socket buffers hold
		s.stream.Publish(large)
	}
	reader.scanner.Buffer(nil, 2<<20)
	for range 24 {
		reader.deadline.Reset(timeout) // with the race detector on a busy machine, all lines together may take longer
		require.Contains(t, reader.line(), "xxx")
	}
	began := time.Now()
	require.NoError(t, s.handler.Shutdown(t.Context()))
	s.close() // waits for the handlers
	require.Less(t, time.Since(began), timeout)
}

func TestSubscribeBadInput(t *testing.T) {
	t.Parallel()
	s := setupFake(t, httpapi.Config{})
	const at = "/v1/streams/s/subscribe"
	for _, c := range []struct {
		path, accept, lastEventID string
		status                    int
		field                     string
	}{
		{path: "/v1/streams/none/subscribe", status: 404},
		{path: at + "?from=9", status: 409},
		{path: at + "?epoch=6&from=0", status: 409},
		{path: at + "?from=-1", status: 422, field: "from"},
		{path: at + "?from=yesterday", status: 422, field: "from"},
		{path: at + "?from=", status: 422, field: "from"},
		{path: at + "?epoch=0", status: 422, field: "epoch"},
		{path: at + "?point=", status: 422, field: "point"},
		{path: at + "?partitions=2", status: 422, field: "partitions"},
		{path: at + "?point=p&partitions=65", status: 422, field: "partitions"},
		{path: at + "?member=m", status: 422, field: "member"},
		{path: at + "?point=p&member=" + strings.Repeat("m", 256), status: 422, field: "member"},
		{path: at + "?point=p&member=a%0ab", status: 422, field: "member"},
		{path: at + "?point=p&member=%1b", status: 422, field: "member"},
		{path: at + "?key=" + strings.Repeat("k", 256), status: 422, field: "key"},
		{path: at + "?key=%ff", status: 422, field: "key"},
		{path: at + "?window=0", status: 422, field: "window"},
		{path: at + "?window=5", status: 422, field: "window"},
		{path: at + "?offset=5", status: 400, field: "offset"},
		{path: at + "?from=1&from=2", status: 422, field: "from"},
		{path: at, accept: "application/json", status: 406},
		{path: at, accept: "text/event-stream;q=0", status: 406},
		{path: at, lastEventID: "x", status: 422, field: "Last-Event-ID"},
		{path: at, lastEventID: "7:-2", status: 422, field: "Last-Event-ID"},
		{path: at, lastEventID: "1", status: 422, field: "Last-Event-ID"},
		{path: at, lastEventID: "6:0", status: 409}, // from an earlier stream with the same name
	} {
		headers := header{}
		if c.accept != "" {
			headers["Accept"] = c.accept
		}
		if c.lastEventID != "" {
			headers["Last-Event-ID"] = c.lastEventID
		}
		p := s.must(c.status, http.MethodGet, c.path, "", headers).problem()
		if c.field != "" {
			require.Equal(t, c.field, p.Errors[0].Field, "%+v", c)
		}
	}
	s.must(422, http.MethodHead, at+"?from=x", "")
}

// A script learns from heartbeats how far its subscription has skipped the messages of other keys.
func TestSubscribeWithHeartbeatFrames(t *testing.T) {
	t.Parallel()
	s := setupFake(t, httpapi.Config{Heartbeat: 100 * time.Millisecond})
	s.stream.Publish(`1`, `2`, `3`)
	const (
		at    = "/v1/streams/s/subscribe?key=a.%23&heartbeatFrames=true"
		frame = `{"type":"heartbeat","next":3,"end":3}`
	)
	events := s.open(at, "text/event-stream")
	events.block()
	require.Equal(t, "id: 7:2\nevent: heartbeat\ndata: "+frame+"\n", events.block())

	lines := s.open(at, "application/x-ndjson")
	require.True(t, lines.scanner.Scan())
	require.JSONEq(t, frame, lines.scanner.Text())
}

// Before a fetch with Last-Event-ID, a browser asks for permission, and sends no credentials with that question.
func TestPreflightOfASubscription(t *testing.T) {
	t.Parallel()
	origins, err := httpapi.ParseOrigins([]string{"https://shop.example"})
	require.NoError(t, err)
	s := setupFake(t, httpapi.Config{Origins: origins})
	preflight := func(path, origin string) reply {
		return s.call(http.MethodOptions, path, "", header{"Origin": origin, "Access-Control-Request-Method": "GET", "Access-Control-Request-Headers": "last-event-id"})
	}
	r := preflight("/v1/streams/s/subscribe?key=a&ticket=unused", "https://shop.example")
	require.Equal(t, http.StatusNoContent, r.status)
	require.Equal(t, "https://shop.example", r.header.Get("Access-Control-Allow-Origin"))
	require.Contains(t, r.header.Get("Access-Control-Allow-Headers"), "Last-Event-ID")
	require.Equal(t, "GET, HEAD", r.header.Get("Access-Control-Allow-Methods"))

	require.Empty(t, preflight("/v1/streams/s/subscribe", "https://other.example").header.Get("Access-Control-Allow-Origin"))
	require.Equal(t, http.StatusMethodNotAllowed, preflight("/v1/channels", "https://shop.example").status)
}

// Pages of other hosts may read streams if the operator allows it, and nothing else.
func TestSubscribeOrigins(t *testing.T) {
	t.Parallel()
	origins, err := httpapi.ParseOrigins([]string{"https://shop.example", "http://localhost:*"})
	require.NoError(t, err)
	s := setupFake(t, httpapi.Config{Origins: origins})
	s.stream.Publish(`1`)
	const at = "/v1/streams/s/subscribe?from=earliest"
	for origin, allowed := range map[string]bool{
		"https://shop.example": true, "http://localhost:3000": true, s.url: true, "": true,
		"https://evil.example": false, "null": false, "http://shop.example": false,
	} {
		headers := header{"Accept": "text/event-stream"}
		if origin != "" {
			headers["Origin"] = origin
		}
		if !allowed {
			r := s.must(403, http.MethodGet, at, "", headers)
			require.Equal(t, api.CrossOrigin, r.problem().Code)
			require.Empty(t, r.header.Get("Access-Control-Allow-Origin"))
			continue
		}
		l := s.open(at, "", headers)
		require.Contains(t, l.response.Header.Values("Vary"), "Origin")
		if origin != "" && origin != s.url {
			require.Equal(t, origin, l.response.Header.Get("Access-Control-Allow-Origin"))
		} else {
			require.Empty(t, l.response.Header.Get("Access-Control-Allow-Origin"))
		}
	}
	// A cross-site request without an Origin is rejected too. Its page cannot read the response, but the request could
	// still take over a replication point.
	s.must(403, http.MethodGet, at, "", header{"Sec-Fetch-Site": "cross-site"})
	// The page can read refusals, too.
	r := s.must(404, http.MethodGet, "/v1/streams/none/subscribe", "", header{"Origin": "https://shop.example"})
	require.Equal(t, "https://shop.example", r.header.Get("Access-Control-Allow-Origin"))
	// Other routes are closed to foreign pages.
	r = s.call(http.MethodGet, "/livez", "", header{"Origin": "https://shop.example"})
	require.Empty(t, r.header.Get("Access-Control-Allow-Origin"))
}

// The log has a line for each ended subscription.
func TestSubscribeIsLogged(t *testing.T) {
	t.Parallel()
	read, write := io.Pipe()
	logged := bufio.NewScanner(read)
	s := setupFake(t, httpapi.Config{Logger: slog.New(slog.NewJSONHandler(write, &slog.HandlerOptions{Level: slog.LevelDebug}))})
	s.stream.Publish(`1`, `2`)
	l := s.open("/v1/streams/s/subscribe?from=earliest", "")
	l.line()
	l.line()
	require.NoError(t, l.response.Body.Close())
	require.True(t, logged.Scan())
	require.Contains(t, logged.Text(), `"messages":2`)
	require.Contains(t, logged.Text(), `"end":"client went"`)
	require.NoError(t, read.Close())
}
