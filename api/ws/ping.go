package ws

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"leat/api"
	"leat/eventstore/domain"
)

// pinger periodically checks that the client still responds. It uses a timer, which needs less memory than a goroutine.
type pinger struct {
	sentSinceLastPing atomic.Bool // the session has sent messages since the last ping
	sawActivity       atomic.Bool // the client has sent or read data, other than the pong, since the last ping

	mu      sync.Mutex
	timer   *time.Timer
	stopped bool
}

var errNoPong = domain.NewError(api.NoPong, "The client did not respond to a ping in time.")

func (p *pinger) start(s *session) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.stopped {
		return
	}
	s.goroutines.Add(1)
	p.timer = time.AfterFunc(s.server.config.Ping, func() {
		defer s.goroutines.Done()
		if p.ping(s) {
			p.start(s)
		}
	})
}

// stop cancels the next ping. Call it before waiting on the session's WaitGroup, which counts the scheduled ping.
func (p *pinger) stop(s *session) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.stopped = true
	if p.timer.Stop() {
		s.goroutines.Done()
	}
}

// ping sends one ping, and reports whether to keep pinging.
func (p *pinger) ping(s *session) bool {
	if len(s.writeLock) > 0 {
		return true // skip the ping: it would queue behind a blocked write, which has its own timeout
	}
	behind := p.sentSinceLastPing.Swap(false)
	p.sawActivity.Store(false)
	// Ping returns by itself when the connection closes. ctx only limits the wait for the pong.
	config := s.server.config
	ctx, cancel := context.WithTimeout(context.Background(), max(config.Pong, config.Stuck))
	defer cancel()
	defer time.AfterFunc(config.Pong, func() {
		// Allow more time for the pong if messages were sent before the ping, because the client processes those first.
		// A concurrent write may also have got ahead of the ping.
		if !behind && !p.sentSinceLastPing.Load() && len(s.writeLock) == 0 {
			cancel()
		}
	}).Stop()
	err := s.conn.Ping(ctx)
	if err != nil && ctx.Err() != nil && !p.sawActivity.Load() {
		s.end(errNoPong)
		return false
	}
	return true
}
