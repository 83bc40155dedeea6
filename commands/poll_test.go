package commands_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/migrations/dbtest"
)

func TestG8BadPolls(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	cases := map[string]struct {
		req   commands.PollRequest
		code  domain.Code
		field string
	}{
		"no max":        {commands.PollRequest{Queue: "q"}, domain.InvalidField, "max"},
		"max":           {commands.PollRequest{Queue: "q", Max: 1001}, domain.InvalidField, "max"},
		"wait":          {commands.PollRequest{Queue: "q", Max: 1, Wait: 61 * time.Second}, domain.InvalidField, "wait"},
		"negative wait": {commands.PollRequest{Queue: "q", Max: 1, Wait: -1}, domain.InvalidField, "wait"},
		"short lease":   {commands.PollRequest{Queue: "q", Max: 1, Lease: 1}, domain.InvalidField, "lease"},
		"long lease":    {commands.PollRequest{Queue: "q", Max: 1, Lease: 25 * time.Hour}, domain.InvalidField, "lease"},
		"many keys":     {commands.PollRequest{Queue: "q", Max: 1, RoutingKeys: make([]string, 101)}, domain.InvalidField, "routingKeys"},
		"bad key":       {commands.PollRequest{Queue: "q", Max: 1, RoutingKeys: []string{"\x00"}}, domain.InvalidField, "routingKeys"},
		"consumer":      {commands.PollRequest{Queue: "q", Max: 1, Consumer: "\xff"}, domain.InvalidField, "consumer"},
		"no such queue": {commands.PollRequest{Queue: "nope", Max: 1}, domain.ChannelNotFound, ""},
	}
	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			_, err := b.Poll(ctx, c.req)
			e := refusal(t, err)
			require.Equal(t, c.code, e.Code)
			require.Equal(t, c.field, e.Field)
		})
	}
}

// The first delivery is attempt 1, and has all fields of the publish.
func TestFirstDeliveryIsAttemptOne(t *testing.T) {
	t.Parallel()
	periodic(t)
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	before := time.Now().Add(-time.Minute)
	ids := b.publish("q", commands.Message{RoutingKey: "k", Payload: []byte("x"), Priority: 3})
	got := b.poll(commands.PollRequest{Queue: "q", Consumer: "c", Lease: time.Hour})
	require.Len(t, got, 1)
	d := got[0]
	require.WithinRange(t, d.PublishedAt, before, time.Now().Add(time.Minute))
	require.WithinRange(t, d.LeaseUntil, time.Now().Add(59*time.Minute), time.Now().Add(61*time.Minute))
	require.Equal(t, ids[0], d.Receipt.Message)
	require.Positive(t, d.Receipt.Delivery)
	d.PublishedAt, d.LeaseUntil, d.Receipt = time.Time{}, time.Time{}, domain.Receipt{}
	require.Equal(t, commands.Delivery{
		MessageID: ids[0], OriginMessageID: ids[0], Channel: "q", PublishedTo: "q", RoutingKey: "k", Payload: []byte("x"),
		ContentType: commands.JSON, Headers: []byte(`{}`), Priority: 3, Attempt: 1,
	}, d)
}

func TestPollWaitsAndIsWoken(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	start := time.Now()
	require.Empty(t, b.poll(commands.PollRequest{Queue: "q", Wait: 50 * time.Millisecond}))
	require.GreaterOrEqual(t, time.Since(start), 50*time.Millisecond)

	require.Less(t, b.quickest(func() { b.publishTexts("q", "", "x") }), 900*time.Millisecond, "the fallback is no wake-up")
}

// quickest publishes to a waiting poll several times, and returns the shortest latency. On a busy machine, any single
// attempt may be slow.
func (b broker) quickest(publish func()) time.Duration {
	b.t.Helper()
	quickest := timeout
	for range 10 { // a broker takes up to five seconds to learn of a newer broker
		got := make(chan time.Time)
		go func() {
			b.receive("q", 1)
			got <- time.Now()
		}()
		b.waitWaiting()
		start := time.Now()
		publish()
		quickest = min(quickest, (<-got).Sub(start))
	}
	return quickest
}

// waitWaiting waits until one poll has found no message and waits.
func (b broker) waitWaiting() {
	b.t.Helper()
	require.Eventually(b.t, func() bool { return b.Waiting() == 1 }, timeout, time.Millisecond)
}

// Without any wake-up a waiting poll finds the message within a second.
func TestFallbackPollFindsMessages(t *testing.T) {
	t.Parallel()
	periodic(t)
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	quickest := timeout // of several, because one of them may include a stall of the machine
	for range 3 {
		got := make(chan []commands.Delivery)
		go func() { got <- b.receive("q", 1) }()
		b.waitWaiting()
		exec(t, b.pool, `select leat.publish('q', 'x')`) // no wake-up for the broker
		start := time.Now()
		require.Len(t, <-got, 1)
		quickest = min(quickest, time.Since(start))
	}
	require.Less(t, quickest, 3*time.Second)
}

// A waiting poll wakes up both on a notification for its own queue and on one for all channels.
func TestWake(t *testing.T) {
	t.Parallel()
	notifier := eventstore.NewNotifier(eventstore.NotifierConfig{})
	b := serve(t, dbtest.Borrow(t), commands.Config{Notifier: notifier})
	c := b.declare("q", spec.Standard, commands.PolicyPatch{})
	for name, wake := range map[string]func(){
		"channel": func() { notifier.Heard(c.ID, 999) },
		"all":     func() { notifier.Heard(eventstore.AnyChannel) },
	} {
		t.Run(name, func(t *testing.T) {
			require.Less(t, b.quickest(func() {
				exec(t, b.pool, `select leat.publish('q', 'x')`)
				wake()
			}), 900*time.Millisecond)
		})
	}
}

// The notifier learns of every change that may have made messages ready.
func TestNotifierHears(t *testing.T) {
	t.Parallel()
	announced := make(chan domain.ChannelID, 100)
	notifier := eventstore.NewNotifier(eventstore.NotifierConfig{})
	notifier.Subscribe(func(channels ...domain.ChannelID) {
		for _, c := range channels {
			announced <- c
		}
	})
	b := serve(t, dbtest.Borrow(t), commands.Config{Notifier: notifier})
	c := b.declare("q", spec.Standard, commands.PolicyPatch{})
	heard := func() {
		t.Helper()
		select {
		case id := <-announced:
			require.Equal(t, c.ID, id)
		case <-time.After(timeout):
			t.Fatal("nobody was told")
		}
	}
	b.publishTexts("q", "", "x")
	heard()
	_, err := b.Release(ctx, settle("q", b.receive("q", 1)...))
	require.NoError(t, err)
	heard()
	_, err = b.Nack(ctx, commands.NackRequest{SettleRequest: settle("q", b.receive("q", 1)...), Delay: new(time.Duration(0))})
	require.NoError(t, err)
	heard()
}

func TestPollFilters(t *testing.T) {
	t.Parallel()
	for _, mode := range []string{spec.Standard, spec.FIFO} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			b := setup(t)
			b.declare("q", mode, commands.PolicyPatch{})
			for _, key := range []string{"", "a", "A", "ключ.🔑", "\u00e9", "e\u0301"} {
				b.publishTexts("q", key, "of "+key)
			}
			for _, key := range []string{"\u00e9", "A", ""} {
				require.Equal(t, []string{"of " + key}, payloads(b.poll(commands.PollRequest{Queue: "q", RoutingKeys: []string{key, key}})))
				require.Empty(t, b.poll(commands.PollRequest{Queue: "q", RoutingKeys: []string{key}}))
			}
			got := make(chan []commands.Delivery)
			go func() {
				got <- b.poll(commands.PollRequest{Queue: "q", RoutingKeys: []string{"new", "newer"}, Wait: timeout})
			}()
			b.waitWaiting()
			b.publishTexts("q", "unrelated", "x")
			b.publishTexts("q", "newer", "y")
			require.Equal(t, []string{"y"}, payloads(<-got))
			require.Len(t, b.poll(commands.PollRequest{Queue: "q"}), 4)
		})
	}
}

// Polls that wait together are served in the order of arrival. Each message goes to one of
// them.
func TestPollsShareClaims(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	var (
		wg   sync.WaitGroup
		mu   sync.Mutex
		seen = map[domain.MessageID]int{}
	)
	const total = 2000
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	for c := range 30 {
		wg.Go(func() {
			for ctx.Err() == nil {
				got, err := b.Poll(ctx, commands.PollRequest{Queue: "q", Max: 1 + c, Wait: timeout, Consumer: fmt.Sprint(c)})
				if err != nil {
					assert.ErrorIs(t, err, context.Canceled)
					return
				}
				mu.Lock()
				for _, d := range got {
					seen[d.MessageID]++
				}
				if len(seen) == total {
					cancel()
				}
				mu.Unlock()
			}
		})
	}
	for range total / 20 {
		b.publishTexts("q", "", numbered(20)...)
	}
	wg.Wait()
	require.Len(t, seen, total)
	for id, n := range seen {
		require.Equal(t, 1, n, id)
	}
	b.verify()
}

// If a poll is cancelled while the broker is leasing messages for it, none of them stays leased to it.
func TestPollAbandoned(t *testing.T) {
	t.Parallel()
	for _, mode := range []string{spec.Standard, spec.FIFO} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			b := setup(t)
			b.declare("q", mode, commands.PolicyPatch{})
			for i := range 40 {
				b.publishTexts("q", fmt.Sprint("k", i%4), fmt.Sprint(i))
				gone, cancel := context.WithCancel(ctx)
				time.AfterFunc(time.Duration(i)*100*time.Microsecond, cancel)
				deliveries, err := b.Poll(gone, commands.PollRequest{Queue: "q", Max: 100})
				if err != nil {
					require.ErrorIs(t, err, context.Canceled)
				}
				_, err = b.Release(ctx, settleSome(deliveries))
				require.True(t, len(deliveries) == 0 || err == nil)
				cancel()
			}
			b.waitStates("q", "ready:40")
			for _, d := range b.receive("q", 40) {
				require.Equal(t, 1, d.Attempt)
			}
			b.verify()
		})
	}
}

func settleSome(deliveries []commands.Delivery) commands.SettleRequest {
	return settle("q", deliveries...)
}

// Higher priorities come first. With ageing, no message waits for ever.
func TestHigherPrioritiesComeFirst(t *testing.T) {
	t.Parallel()
	periodic(t)
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	for _, p := range []int{0, 5, 9, 3} {
		b.publish("q", commands.Message{Payload: fmt.Append(nil, p, "a"), Priority: p}, commands.Message{Payload: fmt.Append(nil, p, "b"), Priority: p})
	}
	require.Equal(t, []string{"9a", "9b", "5a"}, payloads(b.poll(commands.PollRequest{Queue: "q", Max: 3})))
	require.Equal(t, []string{"5b", "3a", "3b", "0a", "0b"}, payloads(b.poll(commands.PollRequest{Queue: "q"})))

	b.declare("aged", spec.Standard, commands.PolicyPatch{PriorityAgeing: new(10 * time.Millisecond)})
	low := b.publish("aged", commands.Message{Payload: []byte("low")})
	require.Eventually(t, func() bool {
		b.publish("aged", commands.Message{Payload: []byte("high"), Priority: 9})
		got := b.poll(commands.PollRequest{Queue: "aged", Max: 1})
		return got[0].MessageID == low[0]
	}, timeout, 10*time.Millisecond, "the low one starves")
}

// Priority ageing also applies to messages copied through a link, even if they are the oldest of their priority.
func TestPriorityAgeingAppliesToCopies(t *testing.T) {
	t.Parallel()
	periodic(t)
	b := setup(t)
	b.declare("from", spec.Standard, commands.PolicyPatch{})
	b.declare("aged", spec.Standard, commands.PolicyPatch{PriorityAgeing: new(10 * time.Millisecond)})
	_, _, err := b.DeclareLink(ctx, "test", spec.LinkSpec{Source: "from", Target: "aged"})
	require.NoError(t, err)
	b.publish("from", commands.Message{Payload: []byte("low")}, commands.Message{Payload: []byte("low too")})
	require.Eventually(t, func() bool {
		b.publish("aged", commands.Message{Payload: []byte("high"), Priority: 9})
		return payloads(b.poll(commands.PollRequest{Queue: "aged", Max: 1}))[0] == "low"
	}, timeout, 10*time.Millisecond, "a copy starves")
}

// Messages are published, and given back out of order. Polls scan only a bounded range of the queue, which must never
// exclude a ready message.
func TestPollBoundsForgetNothing_Long(t *testing.T) {
	t.Parallel()
	periodic(t)
	for _, mode := range []string{spec.Standard, spec.FIFO} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			b := setup(t)
			b.declare("q", mode, commands.PolicyPatch{Lease: new(time.Hour)})
			const total = 600
			var wg sync.WaitGroup
			wg.Go(func() {
				for i := range total / 4 {
					b.publish("q", commands.Message{RoutingKey: fmt.Sprint(i % 7)}, commands.Message{RoutingKey: fmt.Sprint(i % 3)},
						commands.Message{RoutingKey: "late", Delay: 20 * time.Millisecond}, commands.Message{RoutingKey: "k"})
				}
			})
			acked := 0
			for deadline := time.Now().Add(timeout); acked < total && time.Now().Before(deadline); {
				for i, d := range b.poll(commands.PollRequest{Queue: "q", Max: 7, Wait: time.Second}) {
					if d.Attempt == 1 && i%3 == 0 {
						_, err := b.Nack(ctx, commands.NackRequest{SettleRequest: settle("q", d), Delay: new(time.Duration(0))})
						require.NoError(t, err)
						continue
					}
					acked += b.ack("q", d).Settled
				}
			}
			wg.Wait()
			require.Equal(t, total, acked)
			require.Empty(t, b.states("q"))
		})
	}
}

// A rollback undoes everything that the transaction has declared, published, polled and
// settled. The broker keeps no trace of it.
func TestRolledBack(t *testing.T) {
	t.Parallel()
	b := setup(t)
	rollback := func(f func(tx pgx.Tx)) {
		t.Helper()
		tx, err := b.pool.Begin(ctx)
		require.NoError(t, err)
		f(tx)
		require.NoError(t, tx.Rollback(ctx))
	}
	rollback(func(tx pgx.Tx) {
		_, err := tx.Exec(ctx, `select leat_core.declare_channel('q', 'queue', 'standard', '{}', 'me')`)
		require.NoError(t, err)
		_, err = b.PublishTx(ctx, tx, commands.PublishRequest{Channel: "q", Messages: make([]commands.Message, 3)})
		require.NoError(t, err)
		var polled int
		require.NoError(t, tx.QueryRow(ctx, "select count(*) from leat.poll('q')").Scan(&polled))
		require.Equal(t, 3, polled)
		var mode string
		require.NoError(t, tx.QueryRow(ctx, "show synchronous_commit").Scan(&mode))
		require.Equal(t, "on", mode)
	})
	_, err := b.Poll(ctx, commands.PollRequest{Queue: "q", Max: 1})
	require.Equal(t, domain.ChannelNotFound, refusal(t, err).Code)

	b.declare("q", spec.Standard, commands.PolicyPatch{})
	b.publishTexts("q", "", "1", "2", "3", "4", "5")
	got := b.poll(commands.PollRequest{Queue: "q"})
	rollback(func(tx pgx.Tx) {
		for i, s := range [][2]string{
			{"ack('q', $1)", "acked"},
			{"nack('q', $1)", "nacked"},
			{"release('q', $1)", "released"},
			{"extend('q', $1, '1 min')", "extended"},
		} {
			var result string
			err := tx.QueryRow(ctx, "select s.result from leat."+s[0]+" s", receipts(got[i:i+1])).Scan(&result)
			require.NoError(t, err, s[0])
			require.Equal(t, s[1], result)
		}
	})
	require.Equal(t, "in_flight:5", b.states("q"))
	require.Equal(t, 5, b.ack("q", got...).Settled)
}
