package server

import (
	"context"
	"net/http"
	"time"

	"go.opentelemetry.io/otel/propagation"

	"leat/api"
	"leat/commands"
	"leat/eventstore/domain"
)

// traceMiddleware extracts the trace context from a request's headers into its context.
func (t *telemetry) traceMiddleware(next http.Handler) http.Handler {
	if t.traces == nil {
		return next
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		next.ServeHTTP(w, r.WithContext(t.traces.Propagator.Extract(r.Context(), propagation.HeaderCarrier(r.Header))))
	})
}

// tracedSubscription makes spans for the messages and commits of a stream's subscriber.
type tracedSubscription struct {
	api.Subscription
	traces *commands.Traces
	stream string
}

// Next also makes a span for the messages.
func (s tracedSubscription) Next(ctx context.Context, idle time.Duration) (domain.StreamBatch, error) {
	began := time.Now()
	batch, err := s.Subscription.Next(ctx, idle)
	messages := make([]commands.Received, len(batch.Messages))
	for i, m := range batch.Messages {
		messages[i] = commands.Received{MessageID: m.MessageID, Origin: m.OriginMessageID, Headers: m.Headers}
	}
	s.traces.Receive(ctx, s.stream, began, messages)
	return batch, err
}

// Commit also makes a span for the commit.
func (s tracedSubscription) Commit(ctx context.Context, by domain.Lease, last domain.StreamPosition) error {
	began := time.Now()
	err := s.Subscription.Commit(ctx, by, last)
	s.traces.Settle(ctx, "commit", s.stream, began, nil, err)
	return err
}
