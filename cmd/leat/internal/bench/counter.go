package bench

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"sync"
	"time"

	"github.com/DataDog/sketches-go/ddsketch"

	"leat/api"
)

// Stats holds the combined results of all publishers, or of all consumers.
type Stats struct {
	Side               string        `json:"side"` // publish or consume
	Messages           int64         `json:"messages"`
	Seconds            api.Seconds   `json:"seconds"`
	PerSecond          float64       `json:"perSecond"`
	MegabytesPerSecond float64       `json:"megabytesPerSecond"`
	LatencyFrom        string        `json:"latencyFrom,omitempty"` // describes the interval that the latency covers
	Latency            api.Latencies `json:"latency"`
	Errors             int           `json:"errors"`
}

// Stats returns the results of the publishers and of the consumers, omitting an idle side.
func (l *Run) Stats() []Stats {
	figures := []Stats{}
	if l.Subcommand != Consume {
		figures = append(figures, l.PublishCounter.Stats(l.Began, l.PayloadSize))
	}
	if l.Subcommand != Publish {
		figures = append(figures, l.ConsumeCounter.Stats(l.Began, l.PayloadSize))
	}
	return figures
}

// FailedRequestsError returns an error if any request has failed.
func (l *Run) FailedRequestsError() error {
	for _, s := range []*Counter{l.PublishCounter, l.ConsumeCounter} {
		if s.errors > 0 {
			return fmt.Errorf("%s: %d errors, the first one: %w", s.name, s.errors, s.firstErr)
		}
	}
	return nil
}

// Counter counts the work of all publishers, or of all consumers.
type Counter struct {
	name, latencyLabel string

	mu            sync.Mutex
	messages      int64
	lastMessageAt time.Time          // time of the last message
	latencies     *ddsketch.DDSketch // latencies in microseconds
	errors        int
	firstErr      error
	failingSince  time.Time // time of the first error since the last success; zero if the last request succeeded
}

func newBenchCounter(name, from string) *Counter {
	took, _ := ddsketch.NewDefaultDDSketch(0.001) // fails only for a relative accuracy outside (0, 1)
	return &Counter{name: name, latencyLabel: from, latencies: took}
}

// RecordSuccess counts the messages of a successful request or delivery.
func (s *Counter) RecordSuccess(messages int, took ...time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.failingSince = time.Time{}
	if messages == 0 {
		return
	}
	s.messages += int64(messages)
	s.lastMessageAt = time.Now()
	for _, t := range took {
		_ = s.latencies.Add(float64(max(t.Microseconds(), 1))) // the value is always in range
	}
}

// RecordFailure counts an error. It returns true if the worker has to end: because ctx has ended,
// the broker refuses the request, or no request has succeeded for a long time. Otherwise it
// waits a moment.
func (s *Counter) RecordFailure(ctx context.Context, err error) (end bool) {
	if err == nil || ctx.Err() != nil {
		return true
	}
	s.mu.Lock()
	s.errors++
	if s.firstErr == nil {
		s.firstErr = err
	}
	if s.failingSince.IsZero() {
		s.failingSince = time.Now()
	}
	long := time.Since(s.failingSince) > IdleTimeout
	s.mu.Unlock()
	p, refused := errors.AsType[*api.Problem](err)
	return long || refused && p.Status < http.StatusInternalServerError || !sleep(ctx, benchErrorBackoff)
}

// Count returns the number of messages so far.
func (s *Counter) Count() int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.messages
}

// Stats returns the results since began, for payloads of this size.
func (s *Counter) Stats(began time.Time, size int) Stats {
	f := Stats{Side: s.name, Messages: s.messages, LatencyFrom: s.latencyLabel, Errors: s.errors}
	if s.messages > 0 {
		took := s.lastMessageAt.Sub(began)
		f.Seconds = api.SecondsOf(took)
		f.PerSecond = float64(s.messages) / took.Seconds()
		f.MegabytesPerSecond = f.PerSecond * float64(size) / 1e6
	}
	at := func(percent float64) api.Seconds {
		micros, err := s.latencies.GetValueAtQuantile(percent / 100)
		if err != nil {
			return 0 // nothing was measured
		}
		return api.SecondsOf(time.Duration(micros+0.5) * time.Microsecond)
	}
	f.Latency = api.Latencies{Count: int64(s.latencies.GetCount()), P50: at(50), P90: at(90), P99: at(99), Max: at(100)}
	return f
}
