package amqp

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"sync"
	"time"

	"leat/api"
	"leat/api/access"
	"leat/api/internal/budget"
	"leat/commands"
	"leat/eventstore/domain"
	"leat/queries"
)

// Config holds the dependencies of a Server. All fields but Logger, Budget, Readiness and Version are required.
type Config struct {
	Commands *commands.Broker
	Queries  *queries.Queries
	Access   *access.Guard
	Streams  api.Streams
	Logger   *slog.Logger // default: slog.Default()
	Budget   *budget.Pool // memory for messages not stored yet; default: a private pool
	ID       string       // the broker's id in leat.brokers
	LogID    domain.LogID // the log that message IDs and offsets belong to; default: unknown
	Version  string       // the broker's version
	// Readiness backs the health checks of the management API. Default: no checks.
	Readiness interface {
		Ready(ctx context.Context) []api.Check
	}
}

// Server serves AMQP connections until Shutdown.
type Server struct {
	Config

	defaultExchanges defaultExchangeCounts

	mu              sync.Mutex
	listener        net.Listener
	connections     map[*connection]struct{}
	stopping        bool
	connectionsDone sync.WaitGroup
}

// New returns a server.
func New(config Config) *Server {
	if config.Logger == nil {
		config.Logger = slog.Default()
	}
	if config.Budget == nil {
		config.Budget = budget.New(0)
	}
	return &Server{Config: config, connections: map[*connection]struct{}{}}
}

// Serve accepts connections until Shutdown. It closes the listener.
func (s *Server) Serve(listener net.Listener) error {
	s.mu.Lock()
	s.listener = listener
	stopping := s.stopping
	s.mu.Unlock()
	if stopping {
		return listener.Close()
	}
	ended := make(chan struct{})
	defer close(ended)
	go s.heartbeatLoop(ended)
	for {
		conn, err := listener.Accept()
		switch {
		case err == nil:
			s.startConnection(conn)
		case errors.Is(err, net.ErrClosed):
			return nil
		default: // too many open files, for example
			s.Logger.Warn("accept an AMQP connection", "error", err)
			time.Sleep(100 * time.Millisecond) //nolint:forbidigo // a closed listener ends the next turn
		}
	}
}

func (s *Server) startConnection(conn net.Conn) {
	c := newConnection(s, conn)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stopping {
		_ = conn.Close()
		return
	}
	s.connections[c] = struct{}{}
	s.connectionsDone.Go(func() {
		c.serve()
		s.mu.Lock()
		delete(s.connections, c)
		s.mu.Unlock()
	})
}

// listConnections returns a snapshot of the open connections.
func (s *Server) listConnections() []*connection {
	s.mu.Lock()
	defer s.mu.Unlock()
	list := make([]*connection, 0, len(s.connections))
	for c := range s.connections {
		list = append(list, c)
	}
	return list
}

// heartbeatLoop sends heartbeats and closes connections that miss theirs. One goroutine serves all connections.
func (s *Server) heartbeatLoop(ended <-chan struct{}) {
	ticks := time.NewTicker(time.Second)
	defer ticks.Stop()
	for {
		select {
		case now := <-ticks.C:
			for _, c := range s.listConnections() {
				c.runPeriodicTasks(now)
			}
		case <-ended:
			return
		}
	}
}

// Shutdown closes all connections and requeues their unsettled messages. It stops waiting when ctx ends.
func (s *Server) Shutdown(ctx context.Context) error {
	s.mu.Lock()
	s.stopping = true
	listener := s.listener
	s.mu.Unlock()
	if listener != nil {
		_ = listener.Close()
	}
	for _, c := range s.listConnections() {
		go c.sendClose(newFault(connectionForced, "the broker stops; connect again"))
	}
	gone := make(chan struct{})
	go func() {
		s.connectionsDone.Wait()
		close(gone)
	}()
	select {
	case <-gone:
		brief, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		_ = s.StoreCounts(brief) // the counts of the last second are not worth a failed shutdown
		return nil
	case <-ctx.Done():
		for _, c := range s.listConnections() {
			c.interruptIO()
			c.cancelWork()
		}
		return ctx.Err()
	}
}
