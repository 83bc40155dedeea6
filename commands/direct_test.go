package commands_test

import (
	"encoding/json"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/spec"
)

// direct reports whether a delivery was appended by the transaction that published its message.
func (b broker) direct(d commands.Delivery) (same bool) {
	b.t.Helper()
	require.NoError(b.t, b.pool.QueryRow(ctx, `select count(distinct xmin::text) = 1 from leat.events where position in ($1, $2)`,
		d.Receipt.Delivery, d.OriginMessageID).Scan(&same))
	return same
}

// deliverDirectly repeats a publish until the publishing transaction itself delivers the messages. That may take
// several tries, since the consumer may not be waiting yet.
func (b broker) deliverDirectly(c *commands.Consumer, channel string, messages ...commands.Message) []commands.Delivery {
	b.t.Helper()
	for deadline := time.Now().Add(timeout); time.Now().Before(deadline); {
		nothing(b.t, c)
		b.publish(channel, messages...)
		got := next(b.t, c)
		if b.direct(got[0]) {
			return got
		}
		b.ack(got[0].Channel, got...)
	}
	require.Fail(b.t, "every delivery took a claim")
	return nil
}

func TestDirectDeliveryEqualsAClaim_Long(t *testing.T) {
	t.Parallel()
	plain := commands.Message{RoutingKey: "a", Payload: []byte{}}
	rich := commands.Message{RoutingKey: "b", Payload: []byte("\x00text"), ContentType: "text/plain", Headers: json.RawMessage(`{"zz":1e3,"a":"é"}`)}
	urgent := commands.Message{RoutingKey: "a", Payload: []byte("1"), Priority: 7, TTL: time.Hour}
	for name, c := range map[string]struct {
		mode, channel string
		messages      []commands.Message
	}{
		"queue":            {spec.Standard, "q", []commands.Message{plain, rich}},
		"exchange":         {spec.Standard, "x", []commands.Message{rich, plain}},
		"priority":         {spec.Standard, "q", []commands.Message{urgent}},
		"copy of priority": {spec.Standard, "x", []commands.Message{urgent, urgent}},
		"fifo":             {spec.FIFO, "q", []commands.Message{plain, rich, plain}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := setup(t)
			policy := commands.PolicyPatch{}
			if c.mode == spec.Standard {
				policy.MaxPriority = new(5)
			}
			b.declare("q", c.mode, policy)
			b.exchange("x", spec.Topic)
			b.link("x", "q", topic("#"))
			consumer := b.consume(commands.ConsumeRequest{Queue: "q", Consumer: "worker", Prefetch: 1000, Lease: time.Hour})
			got := b.deliverDirectly(consumer, c.channel, c.messages...)
			require.Len(t, got, len(c.messages))
			require.Equal(t, time.Hour, got[0].LeaseUntil.Sub(got[0].PublishedAt))
			b.verify()

			_, err := consumer.ReleaseUnsent(t.Context(), receipts(got)) // so that the claim is a first delivery too
			require.NoError(t, err)
			consumer.Close()
			claimed := b.receive("q", len(got))
			for i := range claimed {
				require.Greater(t, claimed[i].Receipt.Delivery, got[i].Receipt.Delivery)
				claimed[i].Receipt.Delivery, claimed[i].LeaseUntil = got[i].Receipt.Delivery, got[i].LeaseUntil
			}
			want, err := json.Marshal(claimed)
			require.NoError(t, err)
			have, err := json.Marshal(got)
			require.NoError(t, err)
			require.JSONEq(t, string(want), string(have))
			b.verify()
		})
	}
}

func TestDirectDeliveryOvertakesNothing(t *testing.T) {
	t.Parallel()
	for _, mode := range []string{spec.Standard, spec.FIFO} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			b := setup(t)
			b.declare("q", mode, commands.PolicyPatch{})
			other := serve(t, b.pool, commands.Config{}) // a second broker, whose publishes do not wake b's consumers
			c := b.consume(commands.ConsumeRequest{Queue: "q", Prefetch: 1000})
			b.ack("q", b.deliverDirectly(c, "q", commands.Message{RoutingKey: "k", Payload: []byte("0")})...)
			nothing(t, c)
			other.publishTexts("q", "k", "1")
			b.publishTexts("q", "k", "2")
			require.Equal(t, "1", payloads(next(t, c))[0])
		})
	}
}

func TestDirectDeliveryWaitsForAResumedBacklog(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	exec(t, b.pool, `update leat.channels set paused = 'maintenance'`)
	b.publishTexts("q", "", "1")
	c := b.consume(commands.ConsumeRequest{Queue: "q", Prefetch: 1000})
	nothing(t, c)
	exec(t, b.pool, `update leat.channels set paused = ''`) // changed behind the broker's back
	b.publishTexts("q", "", "2")
	require.Equal(t, "1", payloads(next(t, c))[0])
}

func TestG4DirectDeliveryHoldsItsKey(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.FIFO, commands.PolicyPatch{})
	c := b.consume(commands.ConsumeRequest{Queue: "q", Prefetch: 1000})
	first := b.deliverDirectly(c, "q", commands.Message{RoutingKey: "k", Payload: []byte("1")})
	nothing(t, c)
	b.publishTexts("q", "k", "2")
	nothing(t, c)
	b.ack("q", first...)
	second := next(t, c)
	require.Equal(t, []string{"2"}, payloads(second))

	_, err := b.Nack(ctx, commands.NackRequest{SettleRequest: settle("q", second...), Action: commands.DeadLetterAction})
	require.NoError(t, err)
	nothing(t, c)
	b.publishTexts("q", "k", "3") // the key's circuit is now open
	nothing(t, c)
	b.verify()
}

func TestDirectDeliveryObeysTheQueue(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]string{"paused": `paused = 'maintenance'`, "key concurrency": `key_concurrency = 1`} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := setup(t)
			b.declare("q", spec.Standard, commands.PolicyPatch{})
			c := b.consume(commands.ConsumeRequest{Queue: "q", Prefetch: 1000})
			b.deliverDirectly(c, "q", commands.Message{RoutingKey: "k"})
			nothing(t, c)
			_, err := b.pool.Exec(ctx, fmt.Sprintf(`update leat.channels set %s where name = 'q'`, change)) // changed behind the broker's back
			require.NoError(t, err)
			b.waitWaiting() // let any running delivery attempt finish: it may have read the old settings
			b.publishTexts("q", "k", "held")
			nothing(t, c)
		})
	}
}

func TestDirectDeliverySkipsDuplicatesAndDelays(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	b.exchange("x", spec.Topic)
	b.link("x", "q", topic("#"))
	c := b.consume(commands.ConsumeRequest{Queue: "q", Prefetch: 1000})
	batch := make([]commands.Message, 10)
	for i := range batch {
		batch[i] = commands.Message{Payload: fmt.Append(nil, i), DedupID: fmt.Sprint(i)}
	}
	nothing(t, c)
	ids := b.publish("x", batch[:9]...)
	require.Equal(t, []string{"0", "1", "2", "3", "4", "5", "6", "7", "8"}, payloads(next(t, c)))

	nothing(t, c)
	again, err := b.Publish(ctx, commands.PublishRequest{Channel: "x", Messages: batch})
	require.NoError(t, err)
	for i, m := range again.Messages {
		require.Equal(t, []any{i < 9, []string{"q"}}, []any{m.Duplicate, m.RoutedTo})
		require.True(t, i == 9 || m.MessageID == ids[i])
	}
	require.Equal(t, []string{"9"}, payloads(next(t, c)))

	nothing(t, c)
	b.publish("x", commands.Message{DeliverAt: time.Now().Add(time.Hour)})
	nothing(t, c)
	b.verify()
}

func TestDirectDeliveryTakesTurns(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	first, second := b.consume(commands.ConsumeRequest{Queue: "q", Prefetch: 100}), b.consume(commands.ConsumeRequest{Queue: "q", Prefetch: 100})
	nothing(t, first)
	nothing(t, second)
	b.waitWaitingFor(2) // both consumers must be waiting, or the first would get all messages
	b.publishTexts("q", "", "1", "2", "3", "4")
	require.Len(t, next(t, first), 2)
	require.Len(t, next(t, second), 2)
	nothing(t, first)
	nothing(t, second)
	b.publishTexts("q", "", "5")
	require.Equal(t, []string{"5"}, payloads(next(t, first)))
	nothing(t, first)
	b.publishTexts("q", "", "6")
	require.Equal(t, []string{"6"}, payloads(next(t, second)))
}

// The queue's last claim is over a second old, but the fallback check has looked since.
func TestNoEmptyClaimAfterDirectDelivery_Long(t *testing.T) {
	t.Parallel()
	b, sent := traced(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{Lease: new(time.Hour)})
	wait := func() func() (commands.PollResult, error) {
		poll := b.pollInBackground(nil, commands.PollRequest{Queue: "q", Max: 1, Wait: timeout})
		b.waitWaitingFor(1)
		return poll
	}
	poll := wait()
	// Repeat, because a busy machine can delay the next poll until the check is too old as well.
	deadline := time.Now().Add(timeout)
	for claims := int64(-1); claims != sent.claims.Load(); {
		require.True(t, time.Now().Before(deadline), "a claim follows each delivery")
		claims = sent.claims.Load()
		looks := sent.looks.Load()
		require.Eventually(t, func() bool {
			b.execute(`select nextval('leat.position_seq')`) // an idle log needs no check
			return sent.looks.Load() >= looks+2
		}, timeout, 50*time.Millisecond)
		b.publishTexts("q", "", "q")
		requireOwnMessage(t, "q", poll)
		poll = wait()
	}

	b.execute(`select leat.publish('q', 'q')`) // without a notifier, its wake-up is lost
	looks := sent.looks.Load()
	require.Eventually(t, func() bool { return b.InLine() == 0 }, timeout/2, time.Millisecond)
	requireOwnMessage(t, "q", poll)
	require.LessOrEqual(t, sent.looks.Load(), looks+2, "the next check finds it, and one more may begin meanwhile")
}
