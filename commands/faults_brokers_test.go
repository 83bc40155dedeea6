package commands_test

import (
	"context"
	"fmt"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/migrations/dbtest"
)

// When one broker publishes, another broker delivers at once, because its notifier tells
// it.
func TestTwoBrokersTellEachOther(t *testing.T) {
	t.Parallel()
	_, url := dbtest.NewURL(t)
	one, two := wired(t, url), wired(t, url)
	one.declare("q", spec.Standard, commands.PolicyPatch{})
	require.Less(t, two.quickest(func() { one.publishTexts("q", "", "x") }), 900*time.Millisecond, "the fallback is no wake-up")
}

// Two brokers on one database, each with publishers, consumers and sweepers. No message is
// delivered twice within its lease. FIFO keys keep their order, no message is lost, and the
// views equal the log.
func TestTwoBrokersShareQueues_Long(t *testing.T) {
	t.Parallel()
	_, url := dbtest.NewURL(t)
	both := []broker{wired(t, url), wired(t, url)}
	const publishers = 4 // per queue, each with its own FIFO key
	each := dbtest.Rounds(60, 150)
	total := publishers * each
	for _, mode := range []string{spec.Standard, spec.FIFO} {
		both[0].declare(mode, mode, commands.PolicyPatch{
			Lease: new(time.Minute), Retry: commands.RetryPatch{BaseDelay: new(5 * time.Millisecond)}, MaxDeliveries: new(1000),
		})
	}
	running, cancel := context.WithTimeout(ctx, forgiving)
	defer cancel()
	var (
		wg     sync.WaitGroup
		mu     sync.Mutex
		acked  = map[domain.MessageID]int{}
		flying = map[domain.MessageID]bool{}
		next   = map[string]int{} // next expected message, by queue and key
	)
	// The helper take records delivered messages, and give records settled ones.
	take := func(queue string, got []commands.Delivery) {
		mu.Lock()
		defer mu.Unlock()
		expect := map[string]int{}
		for _, d := range got {
			assert.False(t, flying[d.MessageID], "message %d is in flight twice", d.MessageID)
			flying[d.MessageID] = true
			if queue == spec.FIFO {
				if _, ok := expect[d.RoutingKey]; !ok {
					expect[d.RoutingKey] = next[queue+d.RoutingKey]
				}
				assert.Equal(t, fmt.Sprint(expect[d.RoutingKey]), string(d.Payload), "of key %s", d.RoutingKey)
				expect[d.RoutingKey]++
			}
		}
	}
	consume := func(b broker, queue string, turn int) {
		for running.Err() == nil {
			got, err := b.Poll(running, commands.PollRequest{Queue: queue, Max: 5, Wait: 10 * time.Second})
			if err != nil {
				assert.ErrorIs(t, err, context.Canceled)
				return
			}
			take(queue, got)
			for i, d := range got {
				turn++
				nack := turn%7 == 0
				mu.Lock()
				delete(flying, d.MessageID)
				if !nack {
					acked[d.MessageID]++
					next[queue+d.RoutingKey]++
				}
				mu.Unlock()
				if nack { // the consumer nacks all its messages, in order
					for _, rest := range got[i+1:] {
						mu.Lock()
						delete(flying, rest.MessageID)
						mu.Unlock()
					}
					res, err := b.Nack(ctx, commands.NackRequest{SettleRequest: settle(queue, got[i:]...)})
					assert.NoError(t, err)
					assert.Equal(t, len(got)-i, res.Settled)
					break
				}
				res, err := b.Ack(ctx, settle(queue, d))
				assert.NoError(t, err)
				assert.Equal(t, 1, res.Settled)
			}
			mu.Lock()
			if len(acked) == 2*total {
				cancel()
			}
			mu.Unlock()
		}
	}
	for i, b := range both {
		for _, queue := range []string{spec.Standard, spec.FIFO} {
			for c := range 3 {
				wg.Go(func() { consume(b, queue, c) })
			}
			for p := range publishers / 2 {
				wg.Go(func() {
					key := fmt.Sprint("k", p*2+i)
					for n := range each {
						b.publishTexts(queue, key, fmt.Sprint(n))
					}
				})
			}
		}
	}
	finished(t, &wg)
	require.Len(t, acked, 2*total)
	for id, n := range acked {
		require.Equal(t, 1, n, "message %d", id)
	}
	require.Empty(t, both[0].states(spec.Standard)+both[0].states(spec.FIFO))
	both[1].verify()
}

// Five sweepers at once cause no deadlock. They count each ended lease and each expiry
// once.
func TestManySweepersDoNotDeadlock_Long(t *testing.T) {
	t.Parallel()
	periodic(t)
	b := setup(t)
	for range 4 {
		serve(t, b.pool, commands.Config{})
	}
	const messages, keys = 600, 100
	var firstOfKeys []domain.MessageID
	for _, mode := range []string{spec.Standard, spec.FIFO} {
		b.declare(mode, mode, commands.PolicyPatch{MaxDeliveries: new(3), Retry: commands.RetryPatch{BaseDelay: new(10 * time.Millisecond)}})
		batch := make([]commands.Message, messages)
		for i := range batch {
			batch[i].RoutingKey = fmt.Sprint("k", i%keys)
		}
		if ids := b.publish(mode, batch...); mode == spec.FIFO {
			firstOfKeys = ids[:keys]
		}
		for i := range batch {
			batch[i] = commands.Message{RoutingKey: fmt.Sprint("gone", i), TTL: 50 * time.Millisecond}
		}
		b.publish(mode, batch...)
	}
	for _, queue := range []string{spec.Standard, spec.FIFO} {
		deadline := time.Now().Add(forgiving)
		for b.states(queue) != fmt.Sprint("dead:", messages) {
			require.True(t, time.Now().Before(deadline), b.states(queue))
			b.poll(commands.PollRequest{Queue: queue, Max: 1000, Lease: 100 * time.Millisecond, Wait: 100 * time.Millisecond})
		}
	}
	// Two sweepers may each end a part of a FIFO key's leases. If the later messages then have the longer backoff, the
	// earlier ones can use up their attempts first, and open the key's circuit. That dead-letters the later ones.
	histories := texts(t, b.pool, `
		select case when m.id = any ($1) then 'first' else c.name end || ':'
			|| string_agg(concat_ws(' ', substr(e.kind::text, 9), e.data ->> 'reason'), ', ' order by e.position)
		from leat.events e
		join leat.channels c on c.id = e.channel_id
		cross join lateral (
			select unnest(e.message_ids)
			union all
			select generate_series(lower(r), upper(r) - 1) from unnest(e.message_ranges) r
		) m (id)
		where e.kind in ('message.delivered', 'message.lease_expired', 'message.dead_lettered', 'message.expired')
		group by c.name, m.id`, firstOfKeys)
	const attempt = "delivered, lease_expired, "
	blocked := regexp.MustCompile("^fifo:(" + attempt + "){1,2}dead_lettered circuit_open$")
	exhausted := strings.Repeat(attempt, 3) + "dead_lettered retries_exhausted"
	counts := map[string]int{}
	for _, history := range histories {
		counts[blocked.ReplaceAllString(history, "fifo:"+exhausted)]++
	}
	require.Equal(t, map[string]int{
		"standard:" + exhausted: messages, "first:" + exhausted: keys, "fifo:" + exhausted: messages - keys,
		"standard:expired": messages, "fifo:expired": messages,
	}, counts)
	b.verify()
}
