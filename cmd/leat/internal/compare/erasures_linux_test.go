package compare

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/eventstore/archive"
	"leat/eventstore/domain"
	"leat/eventstore/supervise"
)

const (
	customerQueue  = "customers"
	customerPrefix = "customer-"
)

// erasureLoad is the ERASE of make sustained. In each interval, two new customers send a message, and a random one of all
// customers is erased by routing key. So its message may be only in the log, only in the archive, or in both.
type erasureLoad struct {
	broker *client.Client
	intact []api.Delivery
	erased []api.Delivery
}

func (l *erasureLoad) run(ctx context.Context, policy api.PolicyPatch, interval, length time.Duration) error {
	if _, err := l.broker.DeclareChannel(ctx, customerQueue, api.ChannelSpec{Policy: policy}); err != nil {
		return err
	}
	random := rand.New(rand.NewPCG(1, 1))
	began := time.Now()
	for due := interval; due <= length && time.Since(began) < length; due += interval {
		for range 2 {
			if err := l.addCustomer(ctx); err != nil {
				return err
			}
		}
		supervise.Sleep(ctx, time.Until(began.Add(due)))
		i := random.IntN(len(l.intact))
		if _, err := l.broker.Erase(ctx, api.EraseRequest{RoutingKey: &l.intact[i].RoutingKey}, func(api.Erasure) {}); err != nil {
			return err
		}
		l.erased = append(l.erased, l.intact[i])
		l.intact = slices.Delete(l.intact, i, i+1)
	}
	return nil
}

// addCustomer publishes a message and acks it, so that retention can drop it.
func (l *erasureLoad) addCustomer(ctx context.Context) error {
	var message api.Message
	message.RoutingKey = fmt.Sprint(customerPrefix, len(l.intact)+len(l.erased))
	message.Payload = fmt.Appendf(nil, "%q", message.RoutingKey)
	if _, err := l.broker.PublishBatch(ctx, customerQueue, client.Batch{Messages: []api.Message{message}}); err != nil {
		return err
	}
	polled, err := l.broker.AckAndPoll(ctx, customerQueue, api.PollRequest{Max: 1, Wait: api.Duration(10 * time.Second)})
	if err != nil {
		return err
	}
	if len(polled.Deliveries) == 0 {
		return fmt.Errorf("the message of %s was not delivered", message.RoutingKey)
	}
	l.intact = append(l.intact, polled.Deliveries[0])
	_, err = l.broker.AckAndPoll(ctx, customerQueue, api.PollRequest{Max: 1, Ack: []string{polled.Deliveries[0].Receipt}})
	return err
}

// requireErasedIn waits for the pending erasures, and then reads each erased message as it is in its file.
func (l *erasureLoad) requireErasedIn(tb testing.TB, dir string) {
	tb.Helper()
	require.Eventually(tb, func() bool {
		status, err := l.broker.Status(tb.Context())
		return err == nil && status.Archive.PendingErasures == 0
	}, 10*time.Minute, time.Second, "erasures are still pending")
	for _, d := range l.erased {
		var stored string
		position := domain.Position(d.MessageID)
		require.NoError(tb, archive.Search(tb.Context(), dir, archive.Filter{From: position, To: position}, func(_ *api.Event, line []byte) (bool, error) {
			stored = string(line)
			return false, nil
		}))
		require.Contains(tb, stored, "leat-erased", d.RoutingKey)
		require.NotContains(tb, stored, customerPrefix)
	}
}
