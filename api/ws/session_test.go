package ws_test

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/coder/websocket"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"leat/api"
	"leat/api/ws"
	"leat/eventstore/domain"
)

// large is a payload. A few of them fill the buffers of a socket.
var large = `"` + strings.Repeat("x", 60<<10) + `"`

// over waits for the end of a session.
func (s *site) over(n int) ws.Summary {
	s.t.Helper()
	var last ws.Summary
	require.Eventually(s.t, func() bool {
		s.mu.Lock()
		defer s.mu.Unlock()
		if len(s.summaries) < n {
			return false
		}
		last = s.summaries[n-1]
		return true
	}, timeout, time.Millisecond)
	return last
}

// A client that sends an invalid frame gets the reason, and other clients are not affected.
func TestBadFrames(t *testing.T) {
	t.Parallel()
	s := setup(t, ws.Config{})
	other := s.dial("/s")
	other.expect(api.FrameSubscribed)
	for _, c := range []struct {
		name  string
		frame string
		code  domain.Code
		field string
	}{
		{"empty", ``, domain.InvalidRequest, ""},
		{"no JSON", `{"type":"ack"`, domain.InvalidRequest, ""},
		{"two values", `{"type":"heartbeat"}{}`, domain.InvalidRequest, ""},
		{"array", `[]`, domain.InvalidRequest, ""},
		{"null", `null`, domain.InvalidRequest, ""},
		{"number", `7`, domain.InvalidRequest, ""},
		{"deep", strings.Repeat(`[`, 60000), domain.InvalidRequest, ""},
		{"no type", `{"offset":1}`, domain.InvalidField, "type"},
		{"type of other case", `{"Type":"ack","offset":1}`, domain.InvalidField, "type"},
		{"type is a number", `{"type":1}`, domain.InvalidField, "type"},
		{"type is null", `{"type":null}`, domain.InvalidField, "type"},
		{"unknown type", `{"type":"nack","offset":1}`, domain.InvalidField, "type"},
		{"unknown field", `{"type":"ack","offset":1,"extra":1}`, domain.UnknownField, "extra"},
		{"field of another frame", `{"type":"ack","offset":1,"epoch":1}`, domain.UnknownField, "epoch"},
		{"heartbeat with more", `{"type":"heartbeat","next":1}`, domain.UnknownField, "next"},
		{"offset is text", `{"type":"commit","offset":"1"}`, domain.InvalidField, "offset"},
		{"offset is no whole number", `{"type":"commit","offset":1.5}`, domain.InvalidField, "offset"},
		{"offset is too large", `{"type":"commit","offset":9223372036854775808}`, domain.InvalidField, "offset"},
		{"no offset", `{"type":"commit"}`, domain.InvalidField, "offset"},
		{"negative offset", `{"type":"ack","offset":-1}`, domain.InvalidField, "offset"},
		{"negative epoch", `{"type":"commit","offset":1,"epoch":-1}`, domain.InvalidField, "epoch"},
		{"twice", `{"type":"ack","offset":1,"offset":2}`, domain.InvalidRequest, "offset"},
		{"not UTF-8", "{\"type\":\"\xff\"}", domain.InvalidRequest, ""},
		{"too large", `{"type":"heartbeat"` + strings.Repeat(" ", api.MaxClientFrame) + `}`, domain.PayloadTooLarge, ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			client := s.in(t).dial("/s")
			client.expect(api.FrameSubscribed)
			client.send(c.frame)
			p := client.closed(api.CloseBadRequest, c.code).Problem
			if c.field == "" {
				require.Empty(t, p.Errors)
			} else {
				require.Equal(t, c.field, p.Errors[0].Field)
			}
		})
	}
	client := s.dial("/s")
	client.expect(api.FrameSubscribed)
	require.NoError(t, client.conn.Write(t.Context(), websocket.MessageBinary, []byte(`{"type":"heartbeat"}`)))
	client.closed(api.CloseBadRequest, domain.InvalidRequest)

	other.send(`{"type":"heartbeat"}`)
	s.stream.Publish(`1`)
	other.messages(1)
}

// When a subscription ends, the client gets the reason, and the close code says whether to reconnect.
func TestEndsAreTold(t *testing.T) {
	t.Parallel()
	for code, want := range map[domain.Code]api.CloseCode{
		domain.ChannelNotFound: api.CloseNotFound, domain.EpochChanged: api.CloseEpochChanged,
		domain.OffsetGone: api.CloseOffsetGone, domain.PointNotFound: api.ClosePointDeleted,
		domain.PointTaken: api.ClosePointTaken, domain.ShuttingDown: api.CloseGoingAway,
		domain.DatabaseUnavailable: api.CloseNotReady,
	} {
		t.Run(string(code), func(t *testing.T) {
			t.Parallel()
			s := setup(t, ws.Config{})
			c := s.dial("/s")
			c.expect(api.FrameSubscribed)
			e := domain.NewError(code, "It is over.")
			e.Resume = &domain.StreamPosition{Epoch: 8, Offset: 3}
			s.stream.End(e)
			require.Equal(t, &api.StreamPosition{Epoch: 8, Offset: 3}, c.closed(want, code).Problem.Resume)
			summary := s.over(1)
			require.Equal(t, want, summary.Close)
			require.Equal(t, string(code), summary.Reason)
		})
	}
	t.Run("fault", func(t *testing.T) {
		t.Parallel()
		s := setup(t, ws.Config{})
		c := s.dial("/s")
		c.expect(api.FrameSubscribed)
		s.stream.End(errors.New("a deadline of ours"))
		require.NotContains(t, c.closed(api.CloseInternal, domain.Internal).Problem.Detail, "deadline")
	})
}

// A newer subscriber takes a point over.
func TestTakeover(t *testing.T) {
	t.Parallel()
	s := setup(t, ws.Config{})
	older := s.dial("/s?point=p")
	older.expect(api.FrameSubscribed)
	newer := s.dial("/s?point=p")
	require.True(t, newer.expect(api.FrameSubscribed).Resumed)
	older.closed(api.ClosePointTaken, domain.PointTaken)
}

// An invalid handshake gets a normal HTTP response.
func TestHandshake(t *testing.T) {
	t.Parallel()
	s := setup(t, ws.Config{})
	good := map[string]string{
		"Upgrade": "websocket", "Connection": "keep-alive, Upgrade", "Sec-WebSocket-Version": "13",
		"Sec-WebSocket-Key": "AAAAAAAAAAAAAAAAAAAAAA==",
	}
	for _, c := range []struct {
		header, value string
		status        int
	}{
		{"Sec-WebSocket-Version", "13", 101},
		{"Sec-WebSocket-Version", "8", 400},
		{"Sec-WebSocket-Key", "short", 400},
		{"Connection", "close", 400},
	} {
		req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, s.url+"/s", nil)
		require.NoError(t, err)
		for name, value := range good {
			req.Header.Set(name, value)
		}
		req.Header.Set(c.header, c.value)
		response, err := http.DefaultTransport.RoundTrip(req)
		require.NoError(t, err)
		require.NoError(t, response.Body.Close())
		require.Equal(t, c.status, response.StatusCode, "%+v", c)
	}
	http.DefaultTransport.(*http.Transport).CloseIdleConnections()
}

// Pings keep an idle connection open. The server closes a connection whose client does not respond to them.
func TestPings(t *testing.T) {
	t.Parallel()
	s := setup(t, ws.Config{Ping: 50 * time.Millisecond, Pong: 5 * time.Second, Heartbeat: time.Hour})
	mute := s.dialRaw("/s")
	alive := s.dialRaw("/s")
	for range 10 {
		alive.send(opPong, string(alive.until(opPing)))
	}
	closed := make(chan []byte, 1)
	go func() { closed <- mute.until(opClose) }() // this client never sends a pong
	for len(closed) == 0 {
		alive.send(opPong, string(alive.until(opPing)))
	}
	end := <-closed
	require.Equal(t, uint16(api.CloseNoPong), binary.BigEndian.Uint16(end))
	require.Equal(t, string(api.NoPong), string(end[2:]))
	alive.send(opPing, "back")
	for string(alive.until(opPong)) != "back" {
		t.Log("a pong of another ping")
	}
	s.stream.Publish(`1`)
	require.Contains(t, string(alive.until(opText)), "messages")
}

// Any frame from a client counts as a sign of life, even without a pong, because the client may still be reading data
// that was sent before the ping.
func TestPingsHeard(t *testing.T) {
	t.Parallel()
	s := setup(t, ws.Config{Ping: 20 * time.Millisecond, Pong: 2 * time.Second, Heartbeat: time.Hour})
	c := s.dialRaw("/s")
	for pings := 0; pings < 2; { // the second ping comes only after the first has timed out
		c.send(opText, `{"type":"heartbeat"}`)
		require.NoError(t, c.conn.SetReadDeadline(time.Now().Add(200*time.Millisecond)))
		if opcode, _, err := c.next(); err == nil {
			require.NotEqual(t, byte(opClose), opcode)
			if opcode == opPing {
				pings++
			}
		}
	}
}

// A pong may be late if the server sent messages at the same time, because they may arrive before the ping.
func TestPingBehindMessages(t *testing.T) {
	t.Parallel()
	s := setup(t, ws.Config{Ping: 50 * time.Millisecond, Pong: time.Second, Heartbeat: time.Hour})
	c := s.dialRaw("/s")
	ping := c.until(opPing)
	s.stream.Publish(`1`)
	frame := string(c.until(opText))
	if strings.Contains(frame, `"subscribed"`) { // the ping has overtaken the first frame
		frame = string(c.until(opText))
	}
	require.Contains(t, frame, "messages")
	<-time.After(2 * time.Second)
	c.send(opPong, string(ping))
	c.until(opPing)
}

// Half-open: the client has disappeared without closing the connection.
func TestHalfOpenConnectionIsClosed(t *testing.T) {
	t.Parallel()
	s := setup(t, ws.Config{Ping: 100 * time.Millisecond, Pong: 2 * time.Second})
	c := s.dialRaw("/s?point=p")
	c.until(opText)
	// The client neither reads nor writes, but leaves its connection open. The server must end the session.
	summary := s.over(1)
	require.Equal(t, api.CloseNoPong, summary.Close)
	require.Zero(t, s.stream.Subscribers())
}

// The server closes the connection of a subscriber that never reads, and the subscriber can
// resume later. Other subscribers are not affected, and the broker needs little memory for
// it.
func TestSubscriberThatNeverReads_Long(t *testing.T) {
	t.Parallel()
	s := setup(t, ws.Config{Stuck: 3 * time.Second})
	lazy := s.dialRaw("/s?point=lazy")
	lazy.until(opText)
	reader := s.dial("/s")
	reader.expect(api.FrameSubscribed)
	const count = 30
	go func() {
		for range count { // more than the socket buffers hold
			s.stream.Publish(large)
		}
	}()
	reader.messages(count)
	summary := s.over(1)
	require.Equal(t, api.CloseTooSlow, summary.Close)
	require.Equal(t, string(api.TooSlow), summary.Reason)
	require.Less(t, summary.Messages, int64(count))

	back := s.dial("/s?point=lazy")
	require.Equal(t, int64(0), back.expect(api.FrameSubscribed).Next)
	back.messages(count)
}

// The server accepts a slow subscriber as long as it reads.
func TestSubscriberThatReadsSlowly_Long(t *testing.T) {
	t.Parallel()
	s := setup(t, ws.Config{Stuck: timeout, Ping: 100 * time.Millisecond, Pong: 2 * time.Second})
	slow := s.dial("/s")
	slow.expect(api.FrameSubscribed)
	for range 60 {
		s.stream.Publish(large)
	}
	// Read so slowly that the ping, which is queued behind the messages, is not reached within the pong timeout. The
	// connection must stay open anyway.
	for n := 0; n < 60; {
		<-time.After(400 * time.Millisecond)
		for _, m := range slow.expect(api.FrameMessages).Messages {
			require.Equal(t, domain.Offset(n), m.Offset)
			n++
		}
	}
}

// A thousand subscribers that connect at once all get their messages, and leave nothing
// behind. The test is not parallel, because it would slow down other tests by seconds.
func TestThousandConnectionsAtOnce_Long(t *testing.T) {
	s := setup(t, ws.Config{})
	s.stream.Publish(`1`, `2`)
	const count = 1000
	before := runtime.NumGoroutine()
	var group errgroup.Group
	clients := make([]*websocket.Conn, count)
	for i := range clients {
		group.Go(func() error {
			ctx, cancel := context.WithTimeout(context.Background(), 2*timeout)
			defer cancel()
			conn, _, err := websocket.Dial(ctx, s.url+"/s", nil) //nolint:bodyclose // the library closes it
			if err != nil {
				return err
			}
			clients[i] = conn
			for _, want := range []string{"subscribed", "messages"} {
				_, data, err := conn.Read(ctx)
				if err != nil {
					return err
				}
				if !strings.Contains(string(data), want) {
					return fmt.Errorf("%s instead of %s", data, want)
				}
			}
			return nil
		})
	}
	require.NoError(t, group.Wait())
	for _, c := range clients {
		_ = c.CloseNow()
	}
	require.Eventually(t, func() bool { return s.stream.Subscribers() == 0 }, timeout, 10*time.Millisecond)
	require.Equal(t, api.CloseCode(0), s.over(count).Close, "the client went")
	require.Eventually(t, func() bool { return runtime.NumGoroutine() < before+100 }, timeout, 10*time.Millisecond)
}

// Shutdown closes all connections at once, and does not wait for unresponsive clients.
func TestShutdown(t *testing.T) {
	t.Parallel()
	s := setup(t, ws.Config{})
	for range 20 {
		s.dialRaw("/s").until(opText) // this client does not respond
	}
	lazy := s.dialRaw("/s")
	lazy.until(opText)
	for range 24 {
		s.stream.Publish(large) // fill the socket, which the client does not read either
	}
	require.Eventually(t, func() bool { return s.stream.Subscribers() == 21 }, timeout, time.Millisecond)
	responding := s.dial("/s?from=24")
	responding.expect(api.FrameSubscribed)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	began, stopped := time.Now(), make(chan error, 1)
	go func() { stopped <- s.server.Shutdown(ctx) }()
	responding.closed(api.CloseGoingAway, domain.ShuttingDown)
	cancel()
	require.ErrorIs(t, <-stopped, context.Canceled)
	require.Less(t, time.Since(began), timeout/2)
	s.dial("/s").closed(api.CloseGoingAway, domain.ShuttingDown)
}

// If a client connects while the server is stopping, it gets the reason. The stop waits for
// its session.
func TestConnectAtShutdown(t *testing.T) {
	t.Parallel()
	for range 20 {
		s := setup(t, ws.Config{})
		var clients errgroup.Group
		for range 8 {
			clients.Go(func() error {
				conn, _, err := websocket.Dial(t.Context(), s.url+"/s", nil) //nolint:bodyclose // the library closes it
				for err == nil {
					_, _, err = conn.Read(t.Context())
				}
				if websocket.CloseStatus(err) == websocket.StatusGoingAway {
					return nil
				}
				return err
			})
		}
		require.Eventually(t, func() bool { return s.stream.Subscribers() > 0 }, timeout, time.Microsecond)
		require.NoError(t, s.server.Shutdown(t.Context()))
		require.NoError(t, clients.Wait())
	}
}

// panicking is an api.Streams that panics.
type panicking struct{ api.Streams }

func (panicking) Subscribe(context.Context, domain.SubscribeRequest) (api.Subscription, error) {
	panic("a fault")
}

// A panic ends one session, but not the broker.
func TestPanic(t *testing.T) {
	t.Parallel()
	server := ws.New(ws.Config{Streams: panicking{}, Logger: slog.New(slog.DiscardHandler)})
	serving := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		assert.NoError(t, server.Subscribe(context.Background(), w, r, domain.SubscribeRequest{}, func(ws.Summary) {}))
	}))
	t.Cleanup(func() {
		require.NoError(t, server.Shutdown(context.Background()))
		serving.Close()
	})
	s := site{t: t, url: serving.URL}
	p := s.dial("/").closed(api.CloseInternal, domain.Internal).Problem
	require.NotContains(t, p.Detail, "fault")
}
