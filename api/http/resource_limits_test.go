package httpapi_test

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/api"
	httpapi "leat/api/http"
	"leat/commands"
	"leat/eventstore/domain"
)

// bounded is a fake broker that delivers one message, and blocks each publish until the test lets it continue.
type bounded struct {
	polled   chan struct{} // signals that a poll is waiting
	wait     bool          // polls block until their client disconnects
	released chan commands.SettleRequest
	publish  chan struct{} // lets one publish continue
	taken    chan struct{} // signals a new publish
}

var receipt = domain.Receipt{Delivery: 7, Message: 5}

func (b bounded) Poll(ctx context.Context, _ commands.PollRequest) ([]commands.Delivery, error) {
	if b.wait {
		b.polled <- struct{}{}
		<-ctx.Done()
	}
	return []commands.Delivery{{Receipt: receipt, MessageID: 5, Payload: []byte(`{}`), ContentType: commands.JSON, Headers: []byte(`{}`)}}, nil
}

func (b bounded) Release(ctx context.Context, r commands.SettleRequest) (commands.SettleResult, error) {
	b.released <- r
	return commands.SettleResult{Settled: 1}, ctx.Err()
}

func (b bounded) Publish(_ context.Context, r commands.PublishRequest) (commands.PublishResult, error) {
	b.taken <- struct{}{}
	<-b.publish
	return commands.PublishResult{Messages: make([]commands.Published, len(r.Messages))}, nil
}

func newBounded() bounded {
	return bounded{
		polled: make(chan struct{}), released: make(chan commands.SettleRequest, 1),
		publish: make(chan struct{}), taken: make(chan struct{}, 1000),
	}
}

func (b bounded) serve(t *testing.T, config httpapi.Config) *httptest.Server {
	t.Helper()
	config.Messages, config.Logger = b, slog.New(slog.DiscardHandler)
	server := httptest.NewServer(httpapi.New(config))
	t.Cleanup(server.Close)
	return server
}

// deaf is a connection to which writes fail.
type deaf struct{ http.ResponseWriter }

func (deaf) Write([]byte) (int, error) { return 0, io.ErrClosedPipe }
func (deaf) FlushError() error         { return io.ErrClosedPipe }

// If a client does not get the messages of its poll, they are released at once.
func TestPollsThatAreCutOff(t *testing.T) {
	t.Parallel()
	const call = `{"consumer":"me"}`
	want := commands.SettleRequest{Queue: "q", Actor: "me", Receipts: []string{receipt.String()}}

	broker := newBounded()
	handler := httpapi.New(httpapi.Config{Messages: broker, Logger: slog.New(slog.DiscardHandler)})
	r := httptest.NewRequestWithContext(t.Context(), http.MethodPost, "http://localhost/v1/queues/q/poll", strings.NewReader(call))
	handler.ServeHTTP(deaf{httptest.NewRecorder()}, r)
	require.Equal(t, want, <-broker.released)

	broker.wait = true
	server := broker.serve(t, httpapi.Config{})
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error)
	go func() {
		r, err := http.NewRequestWithContext(ctx, http.MethodPost, server.URL+"/v1/queues/q/poll", strings.NewReader(call))
		if assert.NoError(t, err) {
			var response *http.Response
			if response, err = http.DefaultClient.Do(r); err == nil {
				err = errors.Join(errors.New("an answer came"), response.Body.Close())
			}
		}
		ended <- err
	}()
	<-broker.polled
	cancel()
	require.ErrorIs(t, <-ended, context.Canceled)
	require.Equal(t, want, <-broker.released)
}

// A body may arrive slowly, but some of it must arrive within the time limit.
func TestSlowBodies_Long(t *testing.T) {
	t.Parallel()
	broker := newBounded()
	close(broker.publish)
	server := broker.serve(t, httpapi.Config{Stuck: 2 * time.Second})
	send := func(pieces int) (status int, contentType string) {
		conn, err := new(net.Dialer).DialContext(t.Context(), "tcp", server.Listener.Addr().String())
		require.NoError(t, err)
		t.Cleanup(func() { _ = conn.Close() })
		_, err = io.WriteString(conn, "POST /v1/channels/q/messages HTTP/1.1\r\nHost: localhost\r\nContent-Length: 10\r\n\r\n")
		require.NoError(t, err)
		tick := time.NewTicker(300 * time.Millisecond)
		defer tick.Stop()
		for range pieces {
			<-tick.C
			_, err = io.WriteString(conn, "x")
			require.NoError(t, err)
		}
		response, err := http.ReadResponse(bufio.NewReader(conn), nil)
		require.NoError(t, err)
		defer response.Body.Close()
		return response.StatusCode, response.Header.Get("Content-Type")
	}
	status, _ := send(10)
	require.Equal(t, http.StatusCreated, status, "in 3 s, which is more than 2 s")
	status, contentType := send(1)
	require.Equal(t, http.StatusRequestTimeout, status)
	require.Equal(t, api.ContentProblem, contentType)
}

// Publishes that wait for the database use a limited part of the memory. The server refuses
// further publishes, and tells the client to try again. This test is not parallel, because
// it measures the heap.
func TestPublishesThatWait(t *testing.T) {
	broker := newBounded()
	server := broker.serve(t, httpapi.Config{Publishing: 16 << 20})
	release := sync.OnceFunc(func() { close(broker.publish) })
	t.Cleanup(release)
	payload := make([]byte, 1<<20)
	client := http.Client{Transport: &http.Transport{ExpectContinueTimeout: timeout}}
	defer client.CloseIdleConnections()
	publish := func(body io.Reader) (int, string) {
		r, err := http.NewRequestWithContext(t.Context(), http.MethodPost, server.URL+"/v1/channels/q/messages", body)
		if !assert.NoError(t, err) {
			return 0, ""
		}
		r.Header.Set("Expect", "100-continue") // the refusal comes before the client sends the body
		response, err := client.Do(r)
		if !assert.NoError(t, err) {
			return 0, ""
		}
		defer response.Body.Close()
		text, err := io.ReadAll(response.Body)
		assert.NoError(t, err)
		if response.StatusCode == http.StatusServiceUnavailable {
			assert.Equal(t, "1", response.Header.Get("Retry-After"))
		}
		return response.StatusCode, string(text)
	}
	const publishers = 200
	ended := make(chan int, publishers)
	for range publishers {
		go func() {
			status, text := publish(bytes.NewReader(payload))
			if status != http.StatusCreated {
				assert.Equal(t, http.StatusServiceUnavailable, status)
				assert.Contains(t, text, `"code":"overloaded"`)
			}
			ended <- status
		}()
	}
	for range publishers - 16 {
		require.Equal(t, http.StatusServiceUnavailable, <-ended)
	}
	var memory runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&memory)
	require.Less(t, memory.HeapAlloc>>20, uint64(100), "megabytes")

	status, text := publish(io.MultiReader(bytes.NewReader(payload))) // MultiReader hides the length, so the body is sent chunked
	require.Equal(t, http.StatusServiceUnavailable, status, text)
	release()
	for range 16 {
		require.Equal(t, http.StatusCreated, <-ended)
	}
	status, text = publish(bytes.NewReader(payload))
	require.Equal(t, http.StatusCreated, status, text)
}
