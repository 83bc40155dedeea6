package ws_test

import (
	"context"
	"encoding/json"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/coder/websocket"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/internal/streamfake"
	"leat/api/ws"
	"leat/commands"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/migrations/dbtest"
	"leat/projections"
	"leat/replication"
)

func TestMain(m *testing.M) {
	if url := os.Getenv(consumerEnv); url != "" {
		consumeForEver(url)
		return
	}
	os.Exit(dbtest.Main(m, eventstore.SQL, projections.SQL, commands.SQL, replication.SQL))
}

// timeout is the timeout for an expected event.
const timeout = time.Minute

const epoch = 7

// site serves one stream, "s", at any path.
type site struct {
	t      testing.TB
	stream *streamfake.Stream
	server *ws.Server
	url    string

	mu        sync.Mutex
	summaries []ws.Summary
}

func setup(t testing.TB, config ws.Config) *site {
	t.Helper()
	s := &site{t: t, stream: streamfake.New("s", epoch)}
	config.Streams = s.stream
	config.Logger = slog.New(slog.DiscardHandler)
	s.server = ws.New(config)
	server := httptest.NewUnstartedServer(http.HandlerFunc(s.serve))
	server.Config.ConnContext = func(ctx context.Context, c net.Conn) context.Context {
		_ = c.(*net.TCPConn).SetWriteBuffer(16 << 10) // small, so that the server soon notices a client that does not read
		return ctx
	}
	server.Start()
	s.url = server.URL
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), timeout)
		defer cancel()
		require.NoError(t, s.server.Shutdown(ctx))
		server.Close()
		require.Zero(t, s.stream.Subscribers(), "all subscriptions are closed")
	})
	return s
}

// in returns the same site for a subtest.
func (s *site) in(t testing.TB) *site {
	t.Helper()
	return &site{t: t, stream: s.stream, server: s.server, url: s.url}
}

// serve reads the few parameters that the tests need.
func (s *site) serve(w http.ResponseWriter, r *http.Request) {
	query := r.URL.Query()
	request := domain.SubscribeRequest{
		Stream: strings.TrimPrefix(r.URL.Path, "/"),
		Point:  query.Get("point"),
		Start:  domain.Start{Kind: domain.StartEarliest},
	}
	request.Window, _ = strconv.Atoi(query.Get("window"))
	if query.Has("from") {
		n, _ := strconv.Atoi(query.Get("from"))
		request.Start = domain.Start{Kind: domain.StartOffset, Offset: domain.Offset(n)}
	}
	if query.Has("epoch") {
		n, _ := strconv.Atoi(query.Get("epoch"))
		request.Start.Epoch = domain.Position(n)
	}
	w.Header().Set("X-Request-Id", "the-id")
	done := func(summary ws.Summary) {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.summaries = append(s.summaries, summary)
	}
	var err error
	if query.Has("bad") {
		bad := &domain.Error{Code: domain.InvalidField, Field: "bad", Message: "is bad", Index: -1}
		err = s.server.Refuse(context.Background(), w, r, bad, done)
	} else {
		err = s.server.Subscribe(context.Background(), w, r, request, done)
	}
	if err != nil {
		p, _ := api.ProblemOf(err)
		http.Error(w, string(p.Code), p.Status)
	}
}

// client is a connection that reads frames.
type client struct {
	t    testing.TB
	conn *websocket.Conn
}

func (s *site) dial(path string) *client {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	conn, _, err := websocket.Dial(ctx, s.url+path, nil) //nolint:bodyclose // the library closes it
	require.NoError(s.t, err)
	conn.SetReadLimit(-1)
	s.t.Cleanup(func() { _ = conn.CloseNow() })
	return &client{s.t, conn}
}

// frame can contain any frame.
type frame struct {
	Type     string
	Stream   string
	Epoch    int64
	Next     int64
	End      int64
	Offset   *int64
	Resumed  bool
	Point    string
	Member   string
	Leases   []domain.Lease
	Lease    domain.Lease
	Messages []api.StreamMessage
	Problem  *api.Problem
	Close    api.CloseCode
}

func (c *client) read() (f frame) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	_, data, err := c.conn.Read(ctx)
	require.NoError(c.t, err)
	require.NoError(c.t, json.Unmarshal(data, &f), "%s", data)
	return f
}

// expect reads a frame of a type, and ignores heartbeats.
func (c *client) expect(kind string) frame {
	c.t.Helper()
	for {
		f := c.read()
		if f.Type == api.FrameHeartbeat && kind != api.FrameHeartbeat {
			continue
		}
		require.Equal(c.t, kind, f.Type, "%+v", f)
		return f
	}
}

// messages reads n messages.
func (c *client) messages(n int) (list []api.StreamMessage) {
	c.t.Helper()
	for len(list) < n {
		f := c.expect(api.FrameMessages)
		list = append(list, f.Messages...)
		require.Equal(c.t, int64(list[len(list)-1].Offset)+1, f.Next)
	}
	require.Len(c.t, list, n)
	return list
}

func (c *client) send(text string) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	require.NoError(c.t, c.conn.Write(ctx, websocket.MessageText, []byte(text)))
}

// closed reads the error frame, if the close code has one, and then the close code.
func (c *client) closed(code api.CloseCode, reason domain.Code) (last frame) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()

	for {
		_, data, err := c.conn.Read(ctx)
		if err != nil {
			var end websocket.CloseError
			require.ErrorAs(c.t, err, &end)
			require.Equal(c.t, code, api.CloseCode(end.Code))
			require.Equal(c.t, string(reason), end.Reason)
			return last
		}
		var f frame
		require.NoError(c.t, json.Unmarshal(data, &f))
		if f.Type == api.FrameError {
			require.Equal(c.t, code, f.Close)
			require.Equal(c.t, reason, f.Problem.Code)
			last = f
		}
	}
}
