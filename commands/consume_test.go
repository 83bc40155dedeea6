package commands_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
)

// consume begins to consume until the end of the test.
func (b broker) consume(req commands.ConsumeRequest) *commands.Consumer {
	b.t.Helper()
	c, err := b.Consume(ctx, req)
	require.NoError(b.t, err)
	b.t.Cleanup(c.Close)
	return c
}

// next waits for messages.
func next(t testing.TB, c *commands.Consumer) []commands.Delivery {
	t.Helper()
	got, err := c.Next(ctx, timeout)
	require.NoError(t, err)
	require.NotEmpty(t, got)
	return got
}

// nothing asserts that the consumer receives no message, even though its queue has some.
func nothing(t testing.TB, c *commands.Consumer) {
	t.Helper()
	got, err := c.Next(ctx, 100*time.Millisecond)
	require.NoError(t, err)
	require.Empty(t, got)
}

func TestG8BadConsumers(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	_, _, err := b.DeclareChannel(ctx, "", commands.ChannelSpec{Name: "e", Kind: spec.Exchange, Type: spec.Fanout})
	require.NoError(t, err)
	for field, req := range map[string]commands.ConsumeRequest{
		"prefetch":    {Queue: "q"},
		"lease":       {Queue: "q", Prefetch: 1, Lease: 1},
		"consumer":    {Queue: "q", Prefetch: 1, Consumer: "\xff"},
		"routingKeys": {Queue: "q", Prefetch: 1, RoutingKeys: []string{"\x00"}},
	} {
		_, err := b.Consume(ctx, req)
		require.Equal(t, field, refusal(t, err).Field)
	}
	_, err = b.Consume(ctx, commands.ConsumeRequest{Queue: "q", Prefetch: 65536})
	require.Equal(t, "prefetch", refusal(t, err).Field)
	for _, name := range []string{"nope", "e", "a\x00"} {
		_, err := b.Consume(ctx, commands.ConsumeRequest{Queue: name, Prefetch: 1})
		require.Equal(t, domain.ChannelNotFound, refusal(t, err).Code)
	}
	c := b.consume(commands.ConsumeRequest{Queue: "q", Prefetch: 1})
	_, err = c.Ack(ctx, []string{"x"})
	require.Equal(t, domain.ReceiptMalformed, refusal(t, err).Code)
	_, err = c.Nack(ctx, commands.NackRequest{SettleRequest: commands.SettleRequest{Receipts: []string{"1:1"}}, Action: "x"})
	require.Equal(t, "action", refusal(t, err).Field)
	_, _, err = c.Extend(ctx, []string{"1:1"}, 1)
	require.Equal(t, "lease", refusal(t, err).Field)
	_, err = c.Release(ctx, nil)
	require.Equal(t, domain.BatchEmpty, refusal(t, err).Code)
}

// With a prefetch of 1, the consumer never has more than one message.
func TestPrefetchIsNeverExceeded(t *testing.T) {
	t.Parallel()
	periodic(t)
	for _, mode := range []string{spec.Standard, spec.FIFO} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			b := setup(t)
			b.declare("q", mode, commands.PolicyPatch{Lease: new(time.Hour)})
			b.publishTexts("q", "k", numbered(10)...)
			c := b.consume(commands.ConsumeRequest{Queue: "q", Prefetch: 1, Consumer: "one"})
			require.Equal(t, time.Hour, c.Lease())
			for i := range 10 {
				got := next(t, c)
				require.Equal(t, []string{fmt.Sprint(i)}, payloads(got))
				if i == 0 {
					nothing(t, c)
				}
				require.Equal(t, []string{"1"}, texts(t, b.pool, `select count(*)::text from leat.queue_messages where state = 'in_flight'`))
				result, err := c.Ack(ctx, receipts(got))
				require.NoError(t, err)
				require.Equal(t, 1, result.Settled)
			}
			require.Empty(t, b.states("q"))
		})
	}
}

// Every kind of settlement makes room for the next message.
func TestConsumerSettles(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{Lease: new(time.Hour)})
	c := b.consume(commands.ConsumeRequest{Queue: "q", Prefetch: 2})
	b.publishTexts("q", "", numbered(5)...)
	got := next(t, c)
	require.Len(t, got, 2)
	nothing(t, c)

	discard := commands.NackRequest{SettleRequest: settle("q", got[0]), Action: commands.DiscardAction}
	result, err := c.Nack(ctx, discard)
	require.NoError(t, err)
	require.Equal(t, 1, result.Settled)
	again, err := c.Nack(ctx, discard)
	require.NoError(t, err)
	require.Equal(t, 1, again.AlreadySettled)
	third := next(t, c)
	require.Equal(t, []string{"2"}, payloads(third))

	result, err = c.Release(ctx, receipts(got[1:]))
	require.NoError(t, err)
	require.Equal(t, 1, result.Settled)
	back := next(t, c)
	require.Len(t, back, 1)
	require.Equal(t, 1, back[0].Attempt)

	// The consumer learns of settlements by other clients when it settles the message
	// itself.
	b.ack("q", back...)
	result, err = c.Ack(ctx, receipts(back))
	require.NoError(t, err)
	require.Equal(t, 1, result.AlreadySettled)
	require.Len(t, next(t, c), 1)
	b.verify()
}

// An idle consumer's ack is delayed to share a commit with other acks, but never if that could delay a message or
// outlast a lease.
func TestOnlyIdleConsumersLinger(t *testing.T) {
	t.Parallel()
	b := setup(t)
	for queue, test := range map[string]struct {
		mode     string
		prefetch int
		lease    time.Duration
		lingers  bool
	}{
		"idle":  {spec.Standard, 3, 2 * time.Hour, true},
		"full":  {spec.Standard, 1, 2 * time.Hour, false},
		"fifo":  {spec.FIFO, 3, 2 * time.Hour, false},
		"short": {spec.Standard, 3, time.Hour / 2, false},
	} {
		b.declare(queue, test.mode, commands.PolicyPatch{})
		c := b.consume(commands.ConsumeRequest{Queue: queue, Prefetch: test.prefetch, Lease: test.lease})
		state := b.HoldIdleAcks(c)
		var acking sync.WaitGroup
		ack := func(deliveries []commands.Delivery) {
			blocking, cancel := context.WithTimeout(ctx, timeout)
			defer cancel()
			result, err := c.Ack(blocking, receipts(deliveries))
			assert.NoError(t, err, queue)
			assert.Equal(t, len(deliveries), result.Settled, queue)
		}
		b.publishTexts(queue, "k", "1")
		ack(next(t, c)) // not delayed, because the consumer is not waiting in Next

		b.publishTexts(queue, "k", "2", "3")
		held := next(t, c)
		acking.Go(func() { _, _ = c.Next(ctx, 2*timeout) }) // long enough that a wrongly delayed ack times out first
		require.Eventually(t, func() bool { inNext, _ := state(); return inNext }, timeout, time.Millisecond)
		if test.lingers {
			ack(held[:1]) // this ack is not deferred, because the consumer still holds another message
			acking.Go(func() { ack(held[1:]) })
			require.Eventually(t, func() bool { _, lingers := state(); return lingers }, timeout, time.Millisecond)
			require.Equal(t, "in_flight:1", b.states(queue))
		} else {
			ack(held)
		}
		b.publishTexts(queue, "k", "4")
		acking.Wait()
	}
}

// An expired lease frees its prefetch slot, whatever the consumer does. A late ack changes nothing.
func TestConsumerDoesNotStarve(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{MaxDeliveries: new(1)})
	b.publishTexts("q", "", numbered(4)...)
	c := b.consume(commands.ConsumeRequest{Queue: "q", Prefetch: 2, Lease: 300 * time.Millisecond})
	require.Equal(t, 300*time.Millisecond, c.Lease())
	began := time.Now()
	first := next(t, c)
	require.Equal(t, []string{"0", "1"}, payloads(first))
	ends := first[0].LeaseUntil
	if took := time.Since(began); took >= 500*time.Millisecond {
		ends = ends.Add(-took) // after a slow commit, the broker counts the lease from before the statement that restarts it
	}
	second := next(t, c)
	require.Equal(t, []string{"2", "3"}, payloads(second))
	require.False(t, time.Now().Before(ends), "not before the leases ended")
	exec(t, b.pool, `select pg_sleep_until($1)`, first[0].LeaseUntil)
	result, err := c.Ack(ctx, receipts(first))
	require.NoError(t, err)
	require.Len(t, result.Failed, 2)
	for _, failed := range result.Failed {
		require.Contains(t, []domain.Code{domain.LeaseLost, domain.AlreadySettled}, failed.Code)
	}
	b.waitStates("q", "dead:4")
}

// A message whose lease was extended keeps its prefetch slot. One whose extension failed frees it.
func TestConsumerExtends(t *testing.T) {
	t.Parallel()
	periodic(t)
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	b.publishTexts("q", "", numbered(2)...)
	c := b.consume(commands.ConsumeRequest{Queue: "q", Prefetch: 1, Lease: brief})
	got := next(t, c)
	result, until, err := c.Extend(ctx, receipts(got), time.Hour)
	require.NoError(t, err)
	require.Equal(t, 1, result.Settled)
	require.WithinRange(t, until, time.Now().Add(59*time.Minute), time.Now().Add(61*time.Minute))
	quiet, err := c.Next(ctx, brief+500*time.Millisecond)
	require.NoError(t, err)
	require.Empty(t, quiet)

	b.ack("q", got...)
	result, _, err = c.Extend(ctx, receipts(got), 0)
	require.NoError(t, err)
	require.Len(t, result.Failed, 1)
	second := next(t, c)
	_, until, err = c.Extend(ctx, receipts(second), 0)
	require.NoError(t, err)
	require.WithinRange(t, until, second[0].LeaseUntil, time.Now().Add(brief+time.Second), "the consumer's lease")
}

// When a consumer closes, other consumers get its messages at once. This is still
// the first attempt.
func TestCloseReleases(t *testing.T) {
	t.Parallel()
	periodic(t)
	for _, mode := range []string{spec.Standard, spec.FIFO} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			b := setup(t)
			b.declare("q", mode, commands.PolicyPatch{Lease: new(time.Hour)})
			b.publishTexts("q", "k", numbered(10)...)
			c := b.consume(commands.ConsumeRequest{Queue: "q", Prefetch: 100, Consumer: "first"})
			got := next(t, c)
			require.Len(t, got, 10)
			_, err := c.Ack(ctx, receipts(got[:3]))
			require.NoError(t, err)
			other := b.consume(commands.ConsumeRequest{Queue: "q", Prefetch: 100, Consumer: "second"})
			c.Close()
			c.Close()
			again := next(t, other)
			require.Equal(t, payloads(got[3:]), payloads(again))
			for _, d := range again {
				require.Equal(t, 1, d.Attempt)
			}
			require.Equal(t, []string{"first"}, texts(t, b.pool, `select distinct actor from leat.events where kind = 'message.released'`))
			result, err := other.Ack(ctx, receipts(got[3:]))
			require.NoError(t, err)
			require.Len(t, result.Failed, 7, "the old receipts")
			b.verify()
		})
	}
}

// Consumers that close while messages arrive leave no message behind.
func TestConsumersComeAndGo(t *testing.T) {
	t.Parallel()
	periodic(t)
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{Lease: new(time.Hour)})
	for i := range 60 {
		c := b.consume(commands.ConsumeRequest{Queue: "q", Prefetch: 1 + i%5})
		gone, cancel := context.WithTimeout(ctx, time.Duration(i%20)*200*time.Microsecond)
		go b.publishTexts("q", "", "x")
		_, err := c.Next(gone, timeout)
		if err != nil {
			require.ErrorIs(t, err, context.DeadlineExceeded)
		}
		c.Close()
		cancel()
	}
	b.waitStates("q", "ready:60")
	b.stop() // the broker may still be leasing messages for the last consumer
	require.Equal(t, "ready:60", b.states("q"))
	require.Equal(t, []string{"0"}, texts(t, b.pool, `select max(attempts)::text from leat.queue_messages`))
	b.verify()
}

// Deleting a queue ends its consumers, even if another queue already has the name.
func TestConsumerOfDeletedQueue(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	c := b.consume(commands.ConsumeRequest{Queue: "q", Prefetch: 10})
	nothing(t, c)
	require.NoError(t, b.DeleteChannel(ctx, "", "q", true))
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	_, err := c.Next(ctx, timeout)
	require.Equal(t, domain.ChannelNotFound, refusal(t, err).Code)
	c.Close()
	b.publishTexts("q", "", "x")
	require.Len(t, next(t, b.consume(commands.ConsumeRequest{Queue: "q", Prefetch: 10})), 1)
}

// While the queue views await a rebuild, a consumer gets the error only once. Afterwards it resumes by itself.
func TestConsumerOutlastsLostViews(t *testing.T) {
	t.Parallel()
	periodic(t)
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	c := b.consume(commands.ConsumeRequest{Queue: "q", Prefetch: 10})
	nothing(t, c)
	exec(t, b.pool, `select leat_core.lose_views()`)
	_, err := c.Next(ctx, timeout)
	require.Equal(t, domain.ViewsRebuilding, refusal(t, err).Code)
	b.publishTexts("q", "", "x")
	quiet, err := c.Next(ctx, 600*time.Millisecond)
	require.NoError(t, err)
	require.Empty(t, quiet)
	exec(t, b.pool, `select leat_core.rebuild_views()`)
	require.Len(t, next(t, c), 1)
}

// A stop ends consumers and waits until they are closed. After that, their messages are
// ready.
func TestStopReleasesConsumers(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{Lease: new(time.Hour)})
	b.publishTexts("q", "", numbered(50)...)
	for range 5 {
		c := b.consume(commands.ConsumeRequest{Queue: "q", Prefetch: 10})
		require.Len(t, next(t, c), 10)
		go func() {
			defer c.Close()
			_, err := c.Next(ctx, timeout)
			assert.ErrorIs(t, err, &domain.Error{Code: domain.ShuttingDown})
		}()
	}
	b.stop()
	require.Equal(t, "ready:50", b.states("q"))
	b.verify()
	_, err := b.Consume(ctx, commands.ConsumeRequest{Queue: "q", Prefetch: 10})
	require.Equal(t, domain.ShuttingDown, refusal(t, err).Code)
}

// Two brokers: messages that a consumer releases at one broker go to the consumer at the
// other.
func TestConsumersOfTwoBrokers(t *testing.T) {
	t.Parallel()
	a := setup(t)
	b := serve(t, a.pool, commands.Config{})
	a.declare("q", spec.Standard, commands.PolicyPatch{Lease: new(time.Hour)})
	a.publishTexts("q", "", numbered(10)...)
	first := a.consume(commands.ConsumeRequest{Queue: "q", Prefetch: 10})
	require.Len(t, next(t, first), 10)
	second := b.consume(commands.ConsumeRequest{Queue: "q", Prefetch: 10})
	nothing(t, second)
	first.Close()
	require.Len(t, next(t, second), 10, "after a second, though nobody tells")
}
