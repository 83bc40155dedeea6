package commands_test

import (
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/migrations/dbtest"
)

// books records the responses that clients got for one queue.
type books struct {
	mu        sync.Mutex
	published map[domain.MessageID]bool
	acked     map[domain.MessageID]int
}

func (b *books) publish(ids ...domain.MessageID) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, id := range ids {
		b.published[id] = true
	}
}

func (b *books) ack(deliveries []commands.Delivery, failed []commands.FailedReceipt) {
	b.mu.Lock()
	defer b.mu.Unlock()
	lost := map[string]bool{}
	for _, f := range failed {
		lost[f.Receipt] = true
	}
	for _, d := range deliveries {
		if !lost[d.Receipt.String()] {
			b.acked[d.MessageID]++
		}
	}
}

// changed reports whether an error only says that the queue was changed or deleted
// meanwhile.
func changed(err error) bool {
	e := new(domain.Error)
	return errors.As(err, &e) && (e.Code == domain.ChannelNotFound || e.Code == domain.Busy)
}

// unlessBusy repeats a call while publishes hold its locks.
func unlessBusy(t *testing.T, do func() error) {
	t.Helper()
	var err error
	require.Eventually(t, func() bool {
		err = do()
		e := new(domain.Error)
		return !errors.As(err, &e) || e.Code != domain.Busy
	}, timeout, time.Millisecond)
	require.NoError(t, err)
}

// Two brokers publish, deliver and ack plain messages, which take the fast path. Meanwhile the queue gains links,
// circuits and messages with a TTL, and is recreated in another mode. Each message accepted since the queue was last
// created is acked exactly once.
func TestPlainWaysMeetChanges_Long(t *testing.T) {
	t.Parallel()
	random := dbtest.Random(t)
	periodic(t)
	b := setup(t)
	brokers := []broker{b, serve(t, b.pool, commands.Config{})}
	b.declare("copies", spec.Standard, commands.PolicyPatch{})

	for round := range dbtest.Rounds(4, 40) {
		mode := []string{spec.Standard, spec.FIFO}[round%2]
		b.declare("q", mode, commands.PolicyPatch{Lease: new(time.Hour)})
		said := &books{published: map[domain.MessageID]bool{}, acked: map[domain.MessageID]int{}}
		var (
			stop atomic.Bool
			wg   sync.WaitGroup
		)
		for _, to := range brokers {
			for _, n := range []int{1, 7} {
				wg.Go(func() {
					for !stop.Load() {
						messages := make([]commands.Message, n)
						for i := range messages {
							messages[i].RoutingKey = []string{"a", "b"}[random.IntN(2)]
						}
						if random.IntN(8) == 0 {
							messages[0].TTL = time.Hour
						}
						res, err := to.Publish(ctx, commands.PublishRequest{Channel: "q", Messages: messages})
						if err != nil {
							if !changed(err) {
								t.Errorf("publish: %v", err)
							}
							continue
						}
						for _, m := range res.Messages {
							said.publish(m.MessageID)
						}
					}
				})
				wg.Go(func() {
					for !stop.Load() {
						got, err := to.Poll(ctx, commands.PollRequest{Queue: "q", Max: n, Wait: 20 * time.Millisecond})
						if err != nil || len(got) == 0 {
							continue
						}
						res, err := to.Ack(ctx, settle("q", got...))
						if err != nil {
							t.Errorf("ack: %v", err)
							continue
						}
						said.ack(got, res.Failed)
					}
				})
			}
		}

		for i := range 3 {
			link, _, err := b.DeclareLink(ctx, "", spec.LinkSpec{Source: "q", Target: "copies"})
			require.NoError(t, err)
			if mode == spec.FIFO {
				unlessBusy(t, func() error {
					_, err := brokers[1].OpenCircuit(ctx, commands.CircuitRequest{Queue: "q", RoutingKey: "a"})
					return err
				})
			}
			_, err = brokers[i%2].AlterChannel(ctx, "", "q", commands.PolicyPatch{MaxDeliveries: new(i + 5)})
			require.NoError(t, err)
			require.NoError(t, brokers[1].DeleteLink(ctx, "", link.ID))
			if mode == spec.FIFO {
				unlessBusy(t, func() error {
					_, err := b.CloseCircuit(ctx, commands.CircuitRequest{Queue: "q", RoutingKey: "a"}, true)
					return err
				})
			}
		}
		stop.Store(true)
		wg.Wait()
		for b.states("q") != "" {
			got := b.receive("q", 1)
			said.ack(got, b.ack("q", got...).Failed)
		}
		for id := range said.published {
			require.Equal(t, 1, said.acked[id], "message %d of a %s queue", id, mode)
		}
		b.verify()
		require.NoError(t, b.DeleteChannel(ctx, "", "q", true))
	}
}
