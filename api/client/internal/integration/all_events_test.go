package integration_test

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/eventstore/domain"
)

// CopyEvents writes complete lines without heartbeats, whatever parts the response arrives
// in. With Follow, it continues after the last line when a connection breaks.
func TestCopyEvents(t *testing.T) {
	t.Parallel()
	line := func(n string) string {
		return `{"position":` + n + `,"pad":"` + strings.Repeat("x", 300<<10) + `"}` + "\n"
	}
	var queries []string
	responses := []func(w http.ResponseWriter){
		func(w http.ResponseWriter) {
			_, _ = w.Write([]byte("\n" + line("1") + "\n\n" + line("5") + line("9")[:1000]))
			panic(http.ErrAbortHandler)
		},
		func(w http.ResponseWriter) { w.WriteHeader(http.StatusServiceUnavailable) },
		func(w http.ResponseWriter) {
			_, _ = w.Write([]byte(line("9") + `{"error":{"status":503,"code":"shutting_down","detail":"stops"}}` + "\n"))
		},
		func(w http.ResponseWriter) { _, _ = w.Write([]byte(line("10"))) },
	}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		queries = append(queries, r.URL.RawQuery)
		responses[len(queries)-1](w)
	}))
	t.Cleanup(server.Close)
	c, err := client.New(server.URL, client.Options{})
	require.NoError(t, err)
	t.Cleanup(c.Close)

	var text strings.Builder
	lost := 0
	last, err := c.CopyEvents(t.Context(), &text, client.EventsFilter{Follow: true, Cursor: "x", Limit: 7}, client.CopyConfig{
		OnLost: func(error, time.Duration) { lost++ },
	})
	require.NoError(t, err)
	require.EqualValues(t, 10, last)
	require.Equal(t, line("1")+line("5")+line("9")+line("10"), text.String())
	require.Equal(t, 3, lost)
	require.Equal(t, []string{
		"cursor=x&follow=true&limit=7", "follow=true&from=6&limit=5", "follow=true&from=6&limit=5", "follow=true&from=10&limit=4",
	}, queries)
}

// If the broker stops right after the last event of the limit, there is nothing left to ask for.
func TestCopyEventsKeepsItsLimit(t *testing.T) {
	t.Parallel()
	const event = `{"position":1,"at":""}` + "\n"
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, _ = w.Write([]byte(event))
		if r.URL.Query().Has("limit") {
			_, _ = w.Write([]byte(`{"error":{"status":503,"code":"shutting_down","detail":"stops"}}` + "\n"))
		}
	}))
	t.Cleanup(server.Close)
	var text strings.Builder
	_, err := connect(t, server.URL).CopyEvents(t.Context(), &text, client.EventsFilter{Follow: true, Limit: 1}, client.CopyConfig{})
	require.NoError(t, err)
	require.Equal(t, 1, strings.Count(text.String(), "\n"))
}

// Without Follow, a broken response that has brought no event is an error, and the returned position is that of the last line.
func TestCopyEventsBreaksOff(t *testing.T) {
	t.Parallel()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !r.URL.Query().Has("from") {
			_, _ = w.Write([]byte(`{"position":3,"at":""}` + "\n"))
		}
		_, _ = w.Write([]byte(`{"position":4,`))
		_ = http.NewResponseController(w).Flush()
		panic(http.ErrAbortHandler)
	}))
	t.Cleanup(server.Close)
	var text strings.Builder
	last, err := connect(t, server.URL).CopyEvents(t.Context(), &text, client.EventsFilter{}, client.CopyConfig{})
	require.ErrorIs(t, err, io.ErrUnexpectedEOF)
	require.ErrorContains(t, err, "a proxy may limit")
	require.EqualValues(t, 3, last)
	require.True(t, strings.HasSuffix(text.String(), "}\n") && strings.Count(text.String(), "\n") == 1)
}

// A copy goes on after a restart, but not in another database, whose positions mean something else.
func TestCopyEventsStaysInItsLog(t *testing.T) {
	t.Parallel()
	var requests atomic.Int32
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch requests.Add(1) {
		case 1:
			w.Header().Set(api.LogHeader, "first")
			_, _ = w.Write([]byte(`{"position":3,"at":""}` + "\n" + `{"error":{"status":503,"code":"shutting_down","detail":"stops"}}` + "\n"))
		case 2:
			w.WriteHeader(http.StatusBadGateway)
		default:
			assert.Equal(t, "first", r.Header.Get(api.LogHeader))
			w.WriteHeader(http.StatusConflict)
		}
	}))
	t.Cleanup(server.Close)
	_, err := connect(t, server.URL).CopyEvents(t.Context(), io.Discard, client.EventsFilter{To: 9}, client.CopyConfig{})
	require.ErrorContains(t, err, "409")
}

// Retention drops the oldest events while a copy reads towards them, so only the second response says that they are missing.
func TestCopyEventsReportsLaterOmissions(t *testing.T) {
	t.Parallel()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Query().Get("to") == "9" {
			w.Header().Set("Leat-Omitted", `[{"reason":"gap"}]`)
			_, _ = w.Write([]byte(`{"position":9,"at":""}` + "\n" + `{"posi`))
			return
		}
		w.Header().Set("Leat-Omitted", `[{"reason":"retention"},{"reason":"gap"}]`)
	}))
	t.Cleanup(server.Close)
	var reasons []string
	filter := client.EventsFilter{To: 9, Backwards: true, OnOmitted: func(o api.Omission) { reasons = append(reasons, o.Reason) }}
	_, err := connect(t, server.URL).CopyEvents(t.Context(), io.Discard, filter, client.CopyConfig{})
	require.NoError(t, err)
	require.Equal(t, []string{"gap", "retention"}, reasons)
}

// With a real broker, CopyEvents writes the existing events and then new ones, until its
// context ends.
func TestCopyEventsFollows(t *testing.T) {
	t.Parallel()
	c := setup(t)
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	_, err := c.DeclareChannel(ctx, "a", api.ChannelSpec{})
	require.NoError(t, err)
	seen := make(chan domain.Position)
	done := make(chan error, 1)
	go func() {
		for e, err := range c.StreamEvents(ctx, client.EventsFilter{Follow: true}) {
			if err != nil {
				done <- err
				return
			}
			seen <- e.Position
		}
	}()
	first := <-seen
	_, err = c.DeclareChannel(ctx, "b", api.ChannelSpec{})
	require.NoError(t, err)
	require.Greater(t, <-seen, first)
	cancel()
	require.ErrorIs(t, <-done, context.Canceled)
}
