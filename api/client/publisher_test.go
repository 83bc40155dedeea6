package client_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/eventstore/domain"
)

// publishServer stores messages in memory, and behaves as the test requires.
type publishServer struct {
	*httptest.Server
	requests atomic.Int64
	messages atomic.Int64
	// before may handle the request itself, and then returns true.
	before func(w http.ResponseWriter, request int64, body api.PublishRequest) bool
}

func newPublishServer(t *testing.T, before func(w http.ResponseWriter, request int64, body api.PublishRequest) bool) *publishServer {
	t.Helper()
	s := &publishServer{before: before}
	s.Server = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var body api.PublishRequest
		if err := json.NewDecoder(r.Body).Decode(&body); err != nil {
			t.Errorf("read request: %v", err)
		}
		n := s.requests.Add(1)
		if s.before != nil && s.before(w, n, body) {
			return
		}
		result := api.PublishResult{Messages: make([]api.Published, len(body.Messages))}
		for i := range result.Messages {
			result.Messages[i].MessageID = domain.MessageID(s.messages.Add(1))
		}
		writeJSON(w, http.StatusCreated, result)
	}))
	t.Cleanup(s.Close)
	return s
}

func writeJSON(w http.ResponseWriter, status int, v any) {
	w.Header().Set("Content-Type", api.ContentJSON)
	if _, problem := v.(*api.Problem); problem {
		w.Header().Set("Content-Type", api.ContentProblem)
	}
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(v) // a write error surfaces in the client
}

func refuse(w http.ResponseWriter, problem *api.Problem) bool {
	w.Header().Set("Retry-After", "0")
	writeJSON(w, problem.Status, problem)
	return true
}

func publisher(t *testing.T, url string, config client.PublisherConfig) *client.Publisher {
	t.Helper()
	p := client.NewPublisher(connect(t, url), "q", config)
	t.Cleanup(func() { _ = p.Close(context.Background()) })
	return p
}

// timeout is the longest wait for an expected event, on a machine with other load.
const timeout = time.Minute

func message(n int) api.Message { return api.Message{Payload: fmt.Appendf(nil, "%d", n)} }

// Messages published while the first request is in flight are batched.
func TestPublisherGathers(t *testing.T) {
	t.Parallel()
	first := make(chan struct{})
	server := newPublishServer(t, func(_ http.ResponseWriter, request int64, _ api.PublishRequest) bool {
		if request == 1 {
			<-first
		}
		return false
	})
	p := publisher(t, server.URL, client.PublisherConfig{Flights: 1})
	var group sync.WaitGroup
	publish := func(n int) {
		group.Go(func() {
			published, err := p.Publish(t.Context(), message(n))
			if err != nil || published.MessageID == 0 {
				t.Errorf("publish: %v %v", published, err)
			}
		})
	}
	publish(0)
	require.Eventually(t, func() bool { return server.requests.Load() == 1 }, timeout, time.Millisecond)
	for n := range 500 {
		publish(n)
	}
	require.Eventually(t, func() bool { return client.Waiting(p) == 500 }, timeout, time.Millisecond)
	close(first)
	group.Wait()
	require.EqualValues(t, 2, server.requests.Load())
	require.EqualValues(t, 501, server.messages.Load())
	require.NoError(t, p.Close(t.Context()))
	_, err := p.Publish(t.Context(), message(1))
	require.ErrorIs(t, err, client.ErrClosed)
}

// A request has a limited number of messages and bytes. A larger message gets its own
// request.
func TestPublisherBounds(t *testing.T) {
	t.Parallel()
	var largest atomic.Int64
	server := newPublishServer(t, func(_ http.ResponseWriter, _ int64, body api.PublishRequest) bool {
		bytes := 0
		for _, m := range body.Messages {
			bytes += len(m.Payload)
		}
		if len(body.Messages) > 10 || (len(body.Messages) > 1 && bytes > 1000) {
			t.Errorf("%d messages, %d bytes", len(body.Messages), bytes)
		}
		largest.Store(max(largest.Load(), int64(bytes)))
		return false
	})
	p := publisher(t, server.URL, client.PublisherConfig{BatchMessages: 10, BatchBytes: 1000, PendingBytes: 5000})
	var group sync.WaitGroup
	for n := range 200 {
		group.Go(func() {
			size := 50
			if n%20 == 0 {
				size = 20_000 // more than PendingBytes
			}
			_, err := p.Publish(t.Context(), api.Message{Payload: []byte(`"` + strings.Repeat("x", size) + `"`)})
			if err != nil {
				t.Error(err)
			}
		})
	}
	group.Wait()
	require.EqualValues(t, 200, server.messages.Load())
	require.EqualValues(t, 20_002, largest.Load())
}

// The publisher repeats a message if it was certainly not stored. If it may have been
// stored, the publisher repeats it only with a dedupId, which it generates by default.
func TestPublisherRetries(t *testing.T) {
	t.Parallel()
	cut := func(w http.ResponseWriter) bool {
		conn, _, err := http.NewResponseController(w).Hijack()
		if err == nil {
			_ = conn.Close()
		}
		return true
	}
	busy := api.NewProblem(domain.Busy, "busy")
	uncertain := api.NewProblem(domain.DatabaseUnavailable, "the connection was lost")
	uncertain.Uncertain = true
	for name, test := range map[string]struct {
		fail     func(w http.ResponseWriter) bool
		dedup    string // "": NoDedupIDs; "new": a generated one
		requests int64  // 2 means that the publisher tried again
	}{
		"busy":                         {func(w http.ResponseWriter) bool { return refuse(w, busy) }, "", 2},
		"too many":                     {func(w http.ResponseWriter) bool { return refuse(w, &api.Problem{Status: 429}) }, "", 2},
		"nothing was stored":           {func(w http.ResponseWriter) bool { return refuse(w, api.NewProblem(domain.DatabaseUnavailable, "")) }, "", 2},
		"uncertain":                    {func(w http.ResponseWriter) bool { return refuse(w, uncertain) }, "", 1},
		"uncertain, with dedupId":      {func(w http.ResponseWriter) bool { return refuse(w, uncertain) }, "d", 2},
		"cut":                          {cut, "", 1},
		"cut, with dedupId":            {cut, "d", 2},
		"cut, by default":              {cut, "new", 2},
		"bad gateway":                  {func(w http.ResponseWriter) bool { http.Error(w, "", http.StatusBadGateway); return true }, "", 1},
		"bad gateway, with dedupId":    {func(w http.ResponseWriter) bool { http.Error(w, "", http.StatusBadGateway); return true }, "d", 2},
		"failure, even with dedupId":   {func(w http.ResponseWriter) bool { return refuse(w, api.NewProblem(domain.Internal, "")) }, "d", 1},
		"no channel, with a dedupId":   {func(w http.ResponseWriter) bool { return refuse(w, api.NewProblem(domain.ChannelNotFound, "")) }, "d", 1},
		"unavailable somewhere before": {func(w http.ResponseWriter) bool { http.Error(w, "", http.StatusServiceUnavailable); return true }, "", 1},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			server := newPublishServer(t, func(w http.ResponseWriter, request int64, _ api.PublishRequest) bool {
				return request == 1 && test.fail(w)
			})
			p := publisher(t, server.URL, client.PublisherConfig{NoDedupIDs: test.dedup == ""})
			_, err := p.Publish(t.Context(), api.Message{Payload: []byte("1"), DedupID: strings.TrimPrefix(test.dedup, "new")})
			require.Equal(t, test.requests, server.requests.Load())
			if test.requests == 2 {
				require.NoError(t, err)
				return
			}
			_, unconfirmed := errors.AsType[*client.UnansweredError](err)
			require.Equal(t, !strings.HasPrefix(name, "no channel"), unconfirmed, "%v", err)
		})
	}
	t.Run("nobody answers", func(t *testing.T) {
		t.Parallel()
		p := publisher(t, "http://127.0.0.1:1", client.PublisherConfig{RetryFor: -1})
		_, err := p.Publish(t.Context(), message(1))
		require.Error(t, err)
		_, unconfirmed := errors.AsType[*client.UnansweredError](err)
		require.False(t, unconfirmed, "it never left")
	})
}

// Each way to publish repeats a request with the same dedup IDs, of which no two are equal, and leaves its arguments alone.
func TestGeneratedDedupIDs(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	sent := make(chan string, 20)
	server := newPublishServer(t, func(w http.ResponseWriter, request int64, body api.PublishRequest) bool {
		for _, m := range body.Messages {
			sent <- m.DedupID
		}
		if request%2 == 1 {
			http.Error(w, "", http.StatusBadGateway)
		}
		return request%2 == 1
	})
	p := publisher(t, server.URL, client.PublisherConfig{})
	messages := []api.Message{message(1), {Payload: []byte("2"), DedupID: "own"}, message(3)}
	require.NoError(t, errorOf(p.Publish(ctx, messages[0])))
	require.NoError(t, errorOf(p.PublishAll(ctx, messages)))
	require.NoError(t, errorOf(connect(t, server.URL).PublishValue(ctx, "q", "", 1)))
	require.Empty(t, messages[0].DedupID)
	require.Error(t, errorOf(connect(t, server.URL).Publish(ctx, "q", messages[0])))
	close(sent)
	attempts := map[string]int{}
	for id := range sent {
		attempts[id]++
		require.Regexp(t, `^(|own|leat:.+)$`, id)
	}
	require.Equal(t, [2]int{2, 1}, [2]int{attempts["own"], attempts[""]})
	require.ElementsMatch(t, []int{2, 2, 2, 2, 2, 1}, slices.Collect(maps.Values(attempts)))
}

// When a caller's context ends, the error from Publish tells it whether its message may have been stored.
func TestPublisherContext(t *testing.T) {
	t.Parallel()
	release := make(chan struct{})
	server := newPublishServer(t, func(http.ResponseWriter, int64, api.PublishRequest) bool {
		<-release
		return false
	})
	p := publisher(t, server.URL, client.PublisherConfig{Flights: 1})
	ctx, cancel := context.WithCancel(t.Context())
	errs := make([]error, 2)
	var group sync.WaitGroup
	for i := range errs {
		group.Go(func() { _, errs[i] = p.Publish(ctx, message(i)) })
		require.Eventually(t, func() bool { return server.requests.Load() == 1 && client.Waiting(p) == i }, timeout, time.Millisecond)
	}
	cancel()
	group.Wait()
	_, unconfirmed := errors.AsType[*client.UnansweredError](errs[0])
	require.True(t, unconfirmed, "%v", errs[0])
	_, unconfirmed = errors.AsType[*client.UnansweredError](errs[1])
	require.False(t, unconfirmed, "%v", errs[1])
	require.ErrorIs(t, errs[1], context.Canceled)

	// Close gives up when its context ends.
	closing, stop := context.WithTimeout(t.Context(), 10*time.Millisecond)
	defer stop()
	require.ErrorIs(t, p.Close(closing), context.DeadlineExceeded)
	close(release)
}

// PublishAll makes a single request, and repeats it like other requests.
func TestPublishAll(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	busy := api.NewProblem(domain.Busy, "later")
	var messages []api.Message
	server := newPublishServer(t, func(w http.ResponseWriter, request int64, body api.PublishRequest) bool {
		if len(body.Messages) != len(messages) {
			t.Errorf("%d messages", len(body.Messages))
		}
		return request <= 2 && refuse(w, busy)
	})
	p := publisher(t, server.URL, client.PublisherConfig{})
	messages = []api.Message{message(1), message(2), message(3)}
	published, err := p.PublishAll(ctx, messages)
	require.NoError(t, err)
	require.Len(t, published, 3)
	require.EqualValues(t, 3, server.requests.Load())
	_, err = p.PublishAll(ctx, []api.Message{message(1), {Payload: []byte("{")}})
	require.ErrorContains(t, err, "message 1: invalid_field")

	var lost atomic.Bool
	uncertain := api.NewProblem(domain.DatabaseUnavailable, "away")
	uncertain.Uncertain = true
	server = newPublishServer(t, func(w http.ResponseWriter, _ int64, _ api.PublishRequest) bool {
		return !lost.Swap(true) && refuse(w, uncertain)
	})
	p = publisher(t, server.URL, client.PublisherConfig{NoDedupIDs: true})
	_, err = p.PublishAll(ctx, messages)
	var unconfirmed *client.UnansweredError
	require.ErrorAs(t, err, &unconfirmed)
	lost.Store(false)
	for i := range messages {
		messages[i].DedupID = fmt.Sprint(i)
	}
	_, err = p.PublishAll(ctx, messages)
	require.NoError(t, err)

	require.NoError(t, p.Close(ctx))
	_, err = p.PublishAll(ctx, messages)
	require.ErrorIs(t, err, client.ErrClosed)
}
