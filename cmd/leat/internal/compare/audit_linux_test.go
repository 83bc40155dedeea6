package compare

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/cmd/leat/internal/bench"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
)

const (
	auditOrders = 100_000 // orders in the smaller of the two logs; the other has ten times as many
	auditBatch  = 1000
	auditFlow   = 20 // messages in a chain of causes
)

// auditSample is the last order of a batch. When it was published, that whole batch was in the queue.
type auditSample struct {
	id  domain.MessageID
	key string
}

// startAudited runs a broker with a history of acked orders, each with its own routing key. The last order of each
// batch starts a chain of caused messages.
func (a *arena) startAudited(program string, orders int) *contestant {
	b, ctx, on := a.b, a.b.Context(), a.startLeat(program)
	_, err := on.http.DeclareChannel(ctx, "orders", api.ChannelSpec{})
	require.NoError(b, err)
	_, err = on.http.DeclareChannel(ctx, "steps", api.ChannelSpec{Kind: spec.Stream})
	require.NoError(b, err)
	var end domain.Position
	publish := func(channel string, messages ...api.Message) domain.MessageID {
		result, err := on.http.PublishBatch(ctx, channel, client.Batch{Messages: messages})
		require.NoError(b, err)
		end = result.Position
		return result.Messages[len(messages)-1].MessageID
	}
	messages, receipts, payload := make([]api.Message, auditBatch), make([]string, auditBatch), bench.Payload(time.Now(), 256)
	for first := 0; first < orders; first += auditBatch {
		for i := range messages {
			messages[i] = api.Message{RoutingKey: fmt.Sprint("order-", first+i), Payload: payload}
		}
		last := publish("orders", messages...)
		on.samples = append(on.samples, auditSample{last, messages[auditBatch-1].RoutingKey})
		for range auditFlow - 1 {
			last = publish("steps", api.Message{Payload: payload, CausedBy: []domain.MessageID{last}})
		}
		deliveries, err := on.http.Poll(ctx, "orders", api.PollRequest{Max: auditBatch})
		require.NoError(b, expectMessages(auditBatch, len(deliveries), err))
		for i := range deliveries {
			receipts[i] = deliveries[i].Receipt
		}
		_, err = on.http.Ack(ctx, "orders", receipts...)
		require.NoError(b, err)
	}
	a.awaitIndexes(on, end)
	return on
}

// awaitIndexes waits until a broker has indexed its log up to a position.
func (a *arena) awaitIndexes(on *contestant, end domain.Position) {
	ctx := a.b.Context()
	require.Eventually(a.b, func() bool {
		if status, err := on.http.Status(ctx); err != nil || len(status.Backfills) > 0 {
			return false
		}
		list, err := on.http.Projections(ctx)
		return err == nil && !slices.ContainsFunc(list.Projections, func(p api.Projection) bool { return p.Position < end })
	}, 3*time.Minute, time.Second, "the indexes do not catch up with the log")
}

// auditQuery returns a function for the load generator to call instead of publishing. Each call runs a history query
// about a randomly chosen message in the log.
func auditQuery(on *contestant, workload string) bench.PublishFunc {
	return func(ctx context.Context, _ []api.Message) error {
		sample := on.samples[rand.IntN(len(on.samples))]
		switch workload {
		case "audit-queue":
			page, err := on.http.AsOf(fmt.Sprint(sample.id)).Messages(ctx, "orders", client.MessagesFilter{Limit: 100})
			return expectMessages(100, len(page.Messages), err)
		case "audit-key":
			found, err := on.http.Find(ctx, api.FindRequest{RoutingKey: &sample.key}, func(api.Found) {})
			return expectMessages(1, len(found.Messages), err)
		default:
			flow, err := on.http.Flow(ctx, sample.id, client.FlowFilter{})
			return expectMessages(auditFlow, len(flow.Messages), err)
		}
	}
}
