package integration_test

import (
	"bytes"
	"context"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
)

// The contract's scenarios in python/tests/test_resilience.py cover the rules that all clients share.

// A program's own HTTP client cannot turn a write into a read either, but its redirect policy may keep the method.
func TestRedirectWithOwnHTTPClient(t *testing.T) {
	t.Parallel()
	var arrived atomic.Value
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !strings.HasPrefix(r.URL.Path, "/new/") {
			http.Redirect(w, r, "/new"+r.URL.Path, http.StatusMovedPermanently)
			return
		}
		arrived.Store(r.Method)
		w.WriteHeader(http.StatusNoContent)
	}))
	t.Cleanup(server.Close)
	own := server.Client()
	c, err := client.New(strings.Replace(server.URL, "//", "//ann:secret@", 1), client.Options{HTTP: own})
	require.NoError(t, err)
	require.ErrorContains(t, c.DeleteChannel(t.Context(), "q", false), "the new address is "+server.URL+"/new/v1/channels/q")
	require.Nil(t, arrived.Load())

	own.CheckRedirect = func(next *http.Request, via []*http.Request) error {
		next.Method = via[0].Method
		return nil
	}
	require.NoError(t, c.DeleteChannel(t.Context(), "q", false))
	require.Equal(t, http.MethodDelete, arrived.Load())
}

// A follower of the log outlasts a proxy's 404 and one refusal of its token, as consumers do.
func TestCopyEventsOutlastsRefusals(t *testing.T) {
	t.Parallel()
	var requests atomic.Int32
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch requests.Add(1) {
		case 1:
			_, _ = w.Write([]byte(`{"position":`))
		case 2:
			http.NotFound(w, r)
		default:
			problem, _ := api.Marshal(api.NewProblem(api.Unauthenticated, "The token was revoked."))
			w.Header().Set("Content-Type", api.ContentProblem)
			w.WriteHeader(http.StatusUnauthorized)
			_, _ = w.Write(problem)
		}
	}))
	t.Cleanup(server.Close)
	_, err := connect(t, server.URL).CopyEvents(t.Context(), new(bytes.Buffer), client.EventsFilter{Follow: true}, client.CopyConfig{})
	require.ErrorContains(t, err, "revoked")
	require.EqualValues(t, 4, requests.Load())
}

// After a reconnect, more uncommitted messages come again than the window holds. The client acks them, although no
// handler gets them.
func TestRepeatedMessagesDoNotBlockTheWindow(t *testing.T) {
	t.Parallel()
	r := newRiver(t)
	r.publish(0, 50)
	var got seen
	r.subscribe(t, client.SubscribeConfig{From: "earliest", Point: "p", NoCommit: true, Window: 8}, func(_ context.Context, m client.Message) error {
		got.add(m)
		return nil
	})
	require.Eventually(t, func() bool { return got.len() == 50 }, timeout, time.Millisecond)
	r.proxy.cut()
	r.publish(50, 60)
	require.Eventually(t, func() bool { return got.len() >= 60 }, timeout, time.Millisecond)
	got.each(t, 60)
}

// A subscription without a point reconnects although a few messages wait for a slow handler.
func TestSlowHandlerDoesNotDelayReconnect(t *testing.T) {
	t.Parallel()
	r := newRiver(t)
	r.publish(0, 5)
	var got seen
	reconnected, connections := make(chan struct{}), 0
	config := client.SubscribeConfig{From: "earliest", Concurrency: 2, OnSubscribed: func(api.SubscribedFrame) {
		if connections++; connections == 2 {
			close(reconnected)
		}
	}}
	r.subscribe(t, config, func(ctx context.Context, m client.Message) error {
		got.add(m)
		select {
		case <-reconnected:
		case <-ctx.Done():
		}
		return nil
	})
	require.Eventually(t, func() bool { return got.len() > 0 }, timeout, time.Millisecond)
	r.proxy.cut()
	require.Eventually(t, func() bool { return got.len() == 5 }, timeout, time.Millisecond)
}
