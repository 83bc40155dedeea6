package ws

import (
	"context"
	"log/slog"
	"net/http"
	"sync"
	"time"

	"leat/api"
	"leat/api/internal/budget"
	"leat/api/internal/refusals"
	"leat/eventstore/domain"
)

// Config configures a Server. Fields without a default are required. The caller must check
// the Origin header, as package httpapi does.
type Config struct {
	Streams   api.Streams
	Queues    Queues
	LogID     domain.LogID  // which the first frame names; default: none
	Logger    *slog.Logger  // default: slog.Default()
	Ping      time.Duration // time between two pings; default: 20 s
	Pong      time.Duration // time limit for the response to a ping; default: 10 s
	Stuck     time.Duration // time limit for writing a frame; default: 60 s
	Heartbeat time.Duration // time without messages until the server sends a heartbeat; default: 15 s
	Budget    *budget.Pool  // memory for frames being read; default: a private pool
}

// Server serves WebSocket connections until Shutdown.
type Server struct {
	config         Config
	refusals       *refusals.Log
	poisonSuspects poisonSuspects

	mu         sync.Mutex
	sessions   map[*session]struct{}
	stopping   bool
	noSessions sync.Cond // uses mu; signals the end of the last session
}

// New returns a server.
func New(config Config) *Server {
	if config.Logger == nil {
		config.Logger = slog.Default()
	}
	if config.Budget == nil {
		config.Budget = budget.New(0)
	}
	for _, d := range []struct {
		value     *time.Duration
		otherwise time.Duration
	}{
		{&config.Ping, 20 * time.Second},
		{&config.Pong, 10 * time.Second},
		{&config.Stuck, time.Minute},
		{&config.Heartbeat, 15 * time.Second},
	} {
		if *d.value == 0 {
			*d.value = d.otherwise
		}
	}
	s := &Server{config: config, refusals: refusals.New(config.Logger), sessions: map[*session]struct{}{}}
	s.noSessions.L = &s.mu
	return s
}

var errShuttingDown = domain.NewError(domain.ShuttingDown, "The broker stops; connect again.")

// Shutdown closes all connections, and refuses new ones. It returns when the last
// connection has ended. If ctx ends before, it interrupts the remaining connections.
func (s *Server) Shutdown(ctx context.Context) error {
	s.mu.Lock()
	s.stopping = true
	for session := range s.sessions {
		session.end(errShuttingDown)
	}
	s.mu.Unlock()

	gone := make(chan struct{})
	go func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		for len(s.sessions) > 0 {
			s.noSessions.Wait()
		}
		close(gone)
	}()
	select {
	case <-gone:
		return nil
	case <-ctx.Done():
	}
	s.mu.Lock()
	for session := range s.sessions {
		session.interrupt()
	}
	s.mu.Unlock()
	<-gone
	return ctx.Err()
}

// Dismiss closes the connections whose clients can reconnect without a loss, and returns their number. It spares a consumer
// with an unexpired lease, whose prefetched messages would lose an attempt if the broker cannot release them.
func (s *Server) Dismiss(cause error) (closed int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for session := range s.sessions {
		if consuming, ok := session.handler.(*consumeHandler); ok && consuming.holdsLeases() {
			continue
		}
		if session.end(cause) {
			closed++
		}
	}
	return closed
}

// add registers a session. After Shutdown, it ends the session at once.
func (s *Server) add(session *session) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.sessions[session] = struct{}{}
	if s.stopping {
		session.end(errShuttingDown)
	}
}

func (s *Server) remove(session *session) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.sessions, session)
	if len(s.sessions) == 0 {
		s.noSessions.Broadcast()
	}
}

// Refuse accepts a connection only to send an error, because browsers cannot read the response to a rejected handshake.
// It calls done when the connection closes. If it returns an error instead, the caller must send that to the client,
// and done is not called.
func (s *Server) Refuse(life context.Context, w http.ResponseWriter, r *http.Request, refusal error, done func(Summary)) error {
	return s.serve(life, w, r, refusalHandler{refusal}, done)
}

type refusalHandler struct{ err error }

func (h refusalHandler) run(context.Context, *session) error { return h.err }

func (h refusalHandler) receive(context.Context, *session, string, []byte) error { return nil }
