package integration_test

import (
	"context"
	"encoding/json"
	"strconv"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/sdk/trace"

	"leat/api"
	"leat/api/client"
)

func TestATraceRunsFromTheCallerToTheHandler(t *testing.T) {
	t.Parallel()
	tracer, propagator := trace.NewTracerProvider().Tracer("shop"), propagation.TraceContext{}
	leat := setup(t).WithTracing(func(ctx context.Context, headers map[string]string) {
		propagator.Inject(ctx, propagation.MapCarrier(headers))
		headers["vendor-trace"] = headers["traceparent"] // would make a repeated publish a conflict
	})
	_, err := leat.DeclareChannel(t.Context(), "orders", api.ChannelSpec{Kind: "queue"})
	require.NoError(t, err)
	publisher := client.NewPublisher(leat, "orders", client.PublisherConfig{})
	request := func() (context.Context, api.Message) {
		ctx, span := tracer.Start(t.Context(), "order")
		defer span.End()
		id := span.SpanContext().TraceID().String()
		return ctx, api.Message{Payload: []byte(strconv.Quote(id)), DedupID: id, Headers: []byte(`{"n":1}`)}
	}
	for range 20 {
		publisher.PublishAsync(request())
	}
	first, direct := request()
	second, earlier := request()
	leat.AddTrace(second, &earlier)
	publisher.PublishAsync(first, earlier)
	require.NoError(t, publisher.Close(t.Context()))
	for i, ctx := range []context.Context{first, second} {
		stored, err := leat.Publish(ctx, "orders", direct)
		require.NoError(t, err)
		require.Equal(t, i > 0, stored.Duplicate)
	}

	var handled atomic.Int32
	require.NoError(t, leat.Consume(t.Context(), "orders", client.ConsumeConfig{}, func(ctx context.Context, d api.Delivery) error {
		var headers propagation.MapCarrier
		_ = json.Unmarshal(d.Headers, &headers)
		_, span := tracer.Start(propagator.Extract(ctx, headers), "bill")
		defer span.End()
		assert.Equal(t, string(d.Payload), strconv.Quote(span.SpanContext().TraceID().String()))
		if handled.Add(1) == 22 {
			return client.ErrStop
		}
		return nil
	}))
}
