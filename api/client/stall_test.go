package client_test

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
)

// pipeNetwork connects a client to an HTTP server in memory, so that synctest's clock applies.
type pipeNetwork struct {
	net.Listener
	accepted chan net.Conn
	dialled  atomic.Int64
	lostUpTo atomic.Int64 // the connections up to this number drop what the client writes
}

func (n *pipeNetwork) Accept() (net.Conn, error) {
	if conn, ok := <-n.accepted; ok {
		return conn, nil
	}
	return nil, net.ErrClosed
}

func (n *pipeNetwork) Close() error {
	close(n.accepted)
	return nil
}

func (n *pipeNetwork) dial(context.Context, string, string) (net.Conn, error) {
	near, far := net.Pipe()
	n.accepted <- far
	return &losableConn{near, n, n.dialled.Add(1)}, nil
}

// vanish silences the open connections. New ones work.
func (n *pipeNetwork) vanish() {
	synctest.Wait()
	n.lostUpTo.Store(n.dialled.Load())
}

type losableConn struct {
	net.Conn
	network *pipeNetwork
	number  int64
}

func (c *losableConn) Write(p []byte) (int, error) {
	if c.number <= c.network.lostUpTo.Load() {
		return len(p), nil
	}
	return c.Conn.Write(p)
}

// connectFunc makes a client whose connections use the given network and protocols.
type connectFunc func(*pipeNetwork, *http.Protocols) (*client.Client, error)

// withCallersTransport hides CloseIdleConnections, as most wrappers do.
func withCallersTransport(network *pipeNetwork, protocols *http.Protocols) (*client.Client, error) {
	transport := struct{ http.RoundTripper }{&http.Transport{Protocols: protocols, DialContext: network.dial}}
	return client.New("http://broker", client.Options{HTTP: &http.Client{Transport: transport}})
}

func withDefaultTransport(network *pipeNetwork, protocols *http.Protocols) (*client.Client, error) {
	c, err := client.New("http://broker", client.Options{})
	if err != nil {
		return nil, err
	}
	transport := client.TransportOf(c)
	transport.Protocols = protocols
	transport.DialContext = network.dial
	transport.Proxy = nil
	return c, nil
}

// overPipes runs a test with HTTP/1 and with HTTP/2. The server calls handle, and then confirms one message.
func overPipes(t *testing.T, connect connectFunc, handle func(*http.Request), test func(*testing.T, *pipeNetwork, *client.Client)) {
	t.Helper()
	for _, version := range []int{1, 2} {
		t.Run(fmt.Sprint("HTTP", version), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				protocols := &http.Protocols{}
				protocols.SetHTTP1(version == 1)
				protocols.SetUnencryptedHTTP2(version == 2)
				network := &pipeNetwork{accepted: make(chan net.Conn)}
				server := &http.Server{Protocols: protocols, Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
					handle(r)
					_, _ = io.Copy(io.Discard, r.Body)
					writeJSON(w, http.StatusCreated, api.PublishResult{Messages: make([]api.Published, 1)})
				})}
				server.HTTP2 = &http.HTTP2Config{MaxReceiveBufferPerStream: 64 << 10}
				go func() { _ = server.Serve(network) }()
				defer server.Close()
				c, err := connect(network, protocols)
				require.NoError(t, err)
				test(t, network, c)
			})
		})
	}
}

func takeTime(r *http.Request, d time.Duration) {
	select {
	case <-time.After(d):
	case <-r.Context().Done():
	}
}

func respondSoon(r *http.Request) { takeTime(r, time.Millisecond) }

// A service gives each call 5 s. With HTTP/2, that does not end the connection.
func TestCallsLeaveASilentConnection(t *testing.T) {
	t.Parallel()
	overPipes(t, withDefaultTransport, respondSoon, func(t *testing.T, network *pipeNetwork, c *client.Client) {
		publish := func() error {
			ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
			defer cancel()
			return errorOf(c.Publish(ctx, "q", message(0)))
		}
		require.NoError(t, publish())
		network.vanish()
		began := time.Now()
		require.Error(t, publish())
		for publish() != nil {
			require.LessOrEqual(t, time.Since(began), 50*time.Second)
		}
	})
}

// A broker that takes minutes to respond is not silent, because the connection still responds to pings.
func TestSlowCallKeepsItsConnection(t *testing.T) {
	t.Parallel()
	respondLate := func(r *http.Request) { takeTime(r, 10*time.Minute) }
	overPipes(t, withDefaultTransport, respondLate, func(t *testing.T, network *pipeNetwork, c *client.Client) {
		require.NoError(t, errorOf(c.Publish(t.Context(), "q", message(0))))
		require.EqualValues(t, 1, network.dialled.Load())
	})
}

func TestPublisherLeavesAVanishedBroker(t *testing.T) {
	t.Parallel()
	overPipes(t, withCallersTransport, respondSoon, func(t *testing.T, network *pipeNetwork, c *client.Client) {
		ctx := t.Context()
		p := client.NewPublisher(c, "q", client.PublisherConfig{NoDedupIDs: true})
		defer p.Close(ctx)
		repeatable := api.Message{Payload: []byte("1"), DedupID: "d"}
		stall := func(publish func() error) error {
			var calls sync.WaitGroup // with HTTP/1, they leave two idle connections
			for range 2 {
				calls.Go(func() { _, _ = c.Publish(ctx, "q", message(0)) })
			}
			calls.Wait()
			network.vanish()
			began := time.Now()
			err := publish()
			require.WithinRange(t, time.Now(), began.Add(45*time.Second), began.Add(50*time.Second))
			return err
		}
		require.NoError(t, stall(func() error { return errorOf(p.Publish(ctx, repeatable)) }))
		require.NoError(t, stall(func() error { return errorOf(p.PublishAll(ctx, []api.Message{repeatable})) }))
		require.NoError(t, stall(func() error { return errorOf(c.PublishValue(ctx, "q", "", 1)) }))
		require.NoError(t, stall(func() error { return errorOf(c.Append(ctx, "s", "ann", 0, message(1))) }))

		var unanswered *client.UnansweredError
		require.ErrorAs(t, stall(func() error { return errorOf(p.Publish(ctx, message(1))) }), &unanswered)
		require.ErrorContains(t, unanswered, "no progress for 45 s")
		require.NoError(t, errorOf(p.Publish(ctx, message(2))))
	})
}

func errorOf[T any](_ T, err error) error { return err }

// An upload takes minutes, and the broker then waits 30 s for a lock.
func TestPublisherWaitsForASlowLink(t *testing.T) {
	t.Parallel()
	readSlowly := func(r *http.Request) {
		for errorOf(io.CopyN(io.Discard, r.Body, 8192)) == nil {
			takeTime(r, time.Second)
		}
		takeTime(r, 30*time.Second)
	}
	for _, connect := range []connectFunc{withCallersTransport, withDefaultTransport} {
		overPipes(t, connect, readSlowly, func(t *testing.T, _ *pipeNetwork, c *client.Client) {
			p := client.NewPublisher(c, "q", client.PublisherConfig{})
			defer p.Close(t.Context())
			_, err := p.Publish(t.Context(), api.Message{Payload: []byte(`"` + strings.Repeat("x", 1<<20) + `"`)})
			require.NoError(t, err)
		})
	}
}

// A stalled publish does not end the calls that share its HTTP/2 connection, although its retry takes a new one.
func TestStalledPublishSparesOtherCalls(t *testing.T) {
	t.Parallel()
	hang := func(r *http.Request) {
		if r.Method == http.MethodPost {
			_, _ = io.Copy(io.Discard, r.Body) // only then does the server notice that the client has left
			takeTime(r, time.Hour)
		}
	}
	overPipes(t, withCallersTransport, hang, func(t *testing.T, network *pipeNetwork, c *client.Client) {
		other := make(chan error)
		go func() { other <- errorOf(c.Publish(t.Context(), "q", message(0))) }()
		synctest.Wait()
		p := client.NewPublisher(c, "q", client.PublisherConfig{})
		defer p.Close(t.Context())
		var unanswered *client.UnansweredError
		require.ErrorAs(t, errorOf(p.Publish(t.Context(), api.Message{Payload: []byte("1"), DedupID: "d"})), &unanswered)
		require.Greater(t, network.dialled.Load(), int64(1))
		require.NoError(t, <-other)
	})
}
