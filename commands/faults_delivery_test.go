package commands_test

import (
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
)

// Expired leases are detected no matter how many unexpired leases precede them.
func TestShortLeasesExpireBehindLongOnes(t *testing.T) {
	t.Parallel()
	periodic(t)
	b := setup(t)
	for _, q := range []string{"long", "short"} {
		b.declare(q, spec.Standard, commands.PolicyPatch{Retry: commands.RetryPatch{BaseDelay: new(time.Duration(0))}})
	}
	const many = 2000
	messages := make([]commands.Message, many)
	for i := range messages {
		messages[i].RoutingKey = fmt.Sprint(i) // distinct keys give each message its own run
	}
	b.publish("long", messages...)
	held := 0
	for held < many {
		held += len(b.poll(commands.PollRequest{Queue: "long", Max: 1000, Lease: 24 * time.Hour}))
	}
	b.publishTexts("short", "", numbered(10)...)
	require.Len(t, b.poll(commands.PollRequest{Queue: "short", Lease: time.Second}), 10)
	for _, d := range b.receive("short", 10) {
		require.Equal(t, 2, d.Attempt)
	}
	require.Equal(t, fmt.Sprint("in_flight:", many), b.states("long"))
}

// G5: the connection of the last nack is lost. The lease ends and the message is
// dead-lettered. Its circuit opens, or, if circuits are off, the key continues.
func TestG5ConnectionLostAtNack(t *testing.T) {
	t.Parallel()
	for _, circuit := range []bool{true, false} {
		t.Run(fmt.Sprint(circuit), func(t *testing.T) {
			t.Parallel()
			b := setup(t)
			b.declare("f", spec.FIFO, commands.PolicyPatch{MaxDeliveries: new(1), Circuit: commands.CircuitPatch{Enabled: &circuit}})
			loseConnectionAtNack(t, b)
			if circuit {
				b.waitStates("f", "dead:3")
				require.Equal(t, []string{"1 retries_exhausted", "2 circuit_open", "3 circuit_open"}, b.causes())
				require.Equal(t, []string{"k open"}, b.circuit())
				require.EqualValues(t, 3, b.shut("k", true).Messages)
				require.Equal(t, []string{"1", "2", "3"}, b.drain("f", "k", 3))
			} else {
				require.Equal(t, []string{"2", "3"}, payloads(b.receive("f", 2)))
				require.Equal(t, "dead:1 in_flight:2", b.states("f"))
				require.Equal(t, []string{"1 retries_exhausted"}, b.causes())
			}
			b.verify()
		})
	}
}

func loseConnectionAtNack(t *testing.T, b broker) {
	t.Helper()
	b.publishTexts("f", "k", "1", "2", "3")
	first := b.poll(commands.PollRequest{Queue: "f", Max: 1, Lease: time.Hour})

	nacking, err := b.pool.Begin(ctx)
	require.NoError(t, err)
	_, err = nacking.Exec(ctx, `select leat.nack('f', $1)`, receipts(first))
	require.NoError(t, err)
	exec(t, b.pool, `select pg_terminate_backend($1, 60000)`, nacking.Conn().PgConn().PID())
	require.Error(t, nacking.Commit(ctx))
	b.endLeases("f", first...)
}

// No key, number of keys or payload can make a publish fail because of NOTIFY, neither
// through the broker nor from SQL.
func TestPublishAndNotify(t *testing.T) {
	t.Parallel()
	periodic(t)
	b := setup(t)
	for _, mode := range []string{spec.Standard, spec.FIFO} {
		b.declare(mode, mode, commands.PolicyPatch{})
		messages := make([]commands.Message, 1000)
		for i := range messages {
			messages[i].RoutingKey = fmt.Sprintf("%03d", i) + strings.Repeat("🔑", 63) // 255 bytes
		}
		messages[0].Payload = make([]byte, 1<<20)
		b.publish(mode, messages...)
		exec(t, b.pool, `
			select leat.publish_batch($1, array_agg('x'::bytea), array_agg(lpad(n::text, 3, '0') || repeat('🔑', 63)))
			from generate_series(0, 999) n`, mode)
		exec(t, b.pool, `select leat.publish($1, convert_to(repeat('x', 1048576), 'UTF8'))`, mode)
		for _, n := range []int{1000, 1000, 1} {
			require.Len(t, b.receive(mode, n), n)
		}
	}
}

// Messages that are nacked at once come back after growing delays, and die after their
// last attempt. The log has one event for each settlement.
func TestNackStormBacksOff_Long(t *testing.T) {
	t.Parallel()
	periodic(t)
	b := setup(t)
	const messages, attempts = 1000, 3
	b.declare("q", spec.Standard, commands.PolicyPatch{
		MaxDeliveries: new(attempts),
		Retry:         commands.RetryPatch{BaseDelay: new(20 * time.Millisecond), MaxDelay: new(50 * time.Millisecond)},
	})
	b.declare("calm", spec.Standard, commands.PolicyPatch{})
	b.publishTexts("q", "", numbered(messages)...)
	var (
		wg     sync.WaitGroup
		nacks  atomic.Int64
		nacked atomic.Int64
	)
	for range 4 {
		wg.Go(func() {
			deadline := time.Now().Add(forgiving)
			for nacked.Load() < messages*attempts && assert.True(t, time.Now().Before(deadline)) {
				got, err := b.Poll(ctx, commands.PollRequest{Queue: "q", Max: 50, Wait: 100 * time.Millisecond})
				if !assert.NoError(t, err) || len(got) == 0 {
					continue
				}
				res, err := b.Nack(ctx, commands.NackRequest{SettleRequest: settle("q", got...), Reason: "no"})
				assert.NoError(t, err)
				nacks.Add(1)
				nacked.Add(int64(res.Settled))
			}
		})
	}
	for range 20 { // other messages are delivered meanwhile
		b.publishTexts("calm", "", "x")
		b.ack("calm", b.receive("calm", 1)...)
	}
	wg.Wait()
	require.Equal(t, fmt.Sprint("dead:", messages), b.states("q"))
	require.Equal(t, []string{"3 3"}, texts(t, b.pool, `select min(attempts) || ' ' || max(attempts) from leat.dead_letters where queue = 'q'`))
	var settlements int64
	require.NoError(t, b.pool.QueryRow(ctx, `
		select count(*) from leat.events e join leat.channels c on c.id = e.channel_id
		where c.name = 'q' and e.kind in ('message.retried', 'message.dead_lettered')`).Scan(&settlements))
	// Each message has at most one event for each nack and attempt.
	require.LessOrEqual(t, settlements, attempts*nacks.Load())
	b.verify()
}

// Each message becomes ready and expires on time, regardless of the messages ahead of it. If the first message of
// a FIFO key expires, the next one is delivered. An expired message is never delivered, even if no sweeper is running.
func TestEachMessageHasItsOwnTimers(t *testing.T) {
	t.Parallel()
	periodic(t)
	for _, mode := range []string{spec.Standard, spec.FIFO} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			b := setup(t)
			b.declare("q", mode, commands.PolicyPatch{})
			b.publish("q", commands.Message{RoutingKey: "a", Payload: []byte("late"), Delay: time.Hour})
			b.publish("q", commands.Message{RoutingKey: "b", Payload: []byte("soon"), Delay: 500 * time.Millisecond})
			require.Equal(t, []string{"soon"}, payloads(b.receive("q", 1)))

			b.publish("q", commands.Message{RoutingKey: "c", Payload: []byte("stays"), TTL: time.Hour})
			b.publish("q", commands.Message{RoutingKey: "d", Payload: []byte("goes"), TTL: time.Second})
			b.publish("q", commands.Message{RoutingKey: "d", Payload: []byte("behind it")})
			b.waitStates("q", "delayed:1 in_flight:1 ready:2")
			require.Equal(t, []string{"stays", "behind it"}, payloads(b.receive("q", 2)))
			require.Equal(t, []string{"goes"}, texts(t, b.pool, `
				select convert_from(p.payload, 'UTF8') from leat.events e join leat.events p on p.position = any (e.message_ids)
				where e.kind = 'message.expired'`))
			b.verify()

			b.stop()
			b.Broker = commands.New(commands.Config{Pool: b.pool}) // there is no sweeper
			b.publish("q", commands.Message{RoutingKey: "e", Payload: []byte("gone"), TTL: 50 * time.Millisecond},
				commands.Message{RoutingKey: "e", Payload: []byte("next")})
			require.Eventually(t, func() bool {
				return texts(t, b.pool, `select bool_or(expires_at < clock_timestamp())::text from leat.queue_messages`)[0] == "true"
			}, timeout, 10*time.Millisecond)
			require.Equal(t, []string{"next"}, payloads(b.receive("q", 1)))
		})
	}
}

// Messages of a FIFO key have no priority. No queue accepts a priority out of range.
func TestPriorityIsBounded(t *testing.T) {
	t.Parallel()
	periodic(t)
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	b.declare("f", spec.FIFO, commands.PolicyPatch{})
	for queue, priorities := range map[string][]int{"q": {-1, 10, 1 << 31}, "f": {-1, 1, 9, 10}} {
		for _, p := range priorities {
			_, err := b.Publish(ctx, commands.PublishRequest{Channel: queue, Messages: []commands.Message{{Priority: p}}})
			e := refusal(t, err)
			require.Equal(t, domain.InvalidField, e.Code)
			require.Equal(t, "priority", e.Field)
		}
	}
	// A retried message keeps its priority, and delays no other message.
	b.publish("q", commands.Message{Payload: []byte("low")}, commands.Message{Payload: []byte("high"), Priority: 9})
	high := b.poll(commands.PollRequest{Queue: "q", Max: 1})
	_, err := b.Nack(ctx, commands.NackRequest{SettleRequest: settle("q", high...), Delay: new(time.Duration(0))})
	require.NoError(t, err)
	require.Eventually(t, func() bool {
		return texts(t, b.pool, `select count(*)::text from leat.queue_runs where state = 0`)[0] == "2"
	}, timeout, 10*time.Millisecond)
	require.Equal(t, []string{"high", "low"}, payloads(b.receive("q", 2)))
}

// A message with too many attempts goes to the dead letters at its next failure. It
// delays no other message.
func TestAttemptsBeyondTheLimit(t *testing.T) {
	t.Parallel()
	periodic(t)
	for _, mode := range []string{spec.Standard, spec.FIFO} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			b := setup(t)
			policy := commands.PolicyPatch{MaxDeliveries: new(5), Retry: commands.RetryPatch{BaseDelay: new(time.Duration(0))}}
			if mode == spec.FIFO {
				policy.Circuit = noCircuit
			}
			b.declare("q", mode, policy)
			for _, key := range []string{"bad", "worse", "good"} {
				b.publishTexts("q", key, key)
			}
			exec(t, b.pool, `update leat.queue_runs set deliveries = 5 where routing_key = 'bad'`)
			exec(t, b.pool, `update leat.queue_runs set deliveries = 2147483646 where routing_key = 'worse'`)
			got := b.receive("q", 3)
			_, err := b.Nack(ctx, commands.NackRequest{SettleRequest: settle("q", got...)})
			require.NoError(t, err)
			again := b.receive("q", 1)
			require.Equal(t, []string{"good"}, payloads(again))
			require.Equal(t, "dead:2 in_flight:1", b.states("q"))

			// The limit falls below the number of attempts.
			_, err = b.AlterChannel(ctx, "test", "q", commands.PolicyPatch{MaxDeliveries: new(1)})
			require.NoError(t, err)
			b.publishTexts("q", "good", "new")
			_, err = b.Nack(ctx, commands.NackRequest{SettleRequest: settle("q", again...)})
			require.NoError(t, err)
			require.Equal(t, []string{"new"}, payloads(b.receive("q", 1)))
			require.Equal(t, "dead:3 in_flight:1", b.states("q"))
		})
	}
}

// Only one delivery of a FIFO key is in flight, however many consumers poll.
func TestOneDeliveryPerKeyInFlight(t *testing.T) {
	t.Parallel()
	periodic(t)
	b := setup(t)
	b.declare("f", spec.FIFO, commands.PolicyPatch{})
	const messages = 50
	b.publishTexts("f", "k", numbered(messages)...)
	var (
		wg             sync.WaitGroup
		handling, done atomic.Int32
	)
	for range 8 {
		wg.Go(func() {
			for deadline := time.Now().Add(forgiving); done.Load() < messages; {
				got, err := b.Poll(ctx, commands.PollRequest{Queue: "f", Max: 1, Wait: 100 * time.Millisecond})
				if !assert.NoError(t, err) || !assert.True(t, time.Now().Before(deadline)) {
					return
				}
				if len(got) == 0 {
					continue
				}
				assert.EqualValues(t, 1, handling.Add(1))
				assert.Equal(t, fmt.Sprint(done.Load()), string(got[0].Payload))
				another, err := b.Poll(ctx, commands.PollRequest{Queue: "f", Max: 1})
				assert.NoError(t, err)
				assert.Empty(t, another, "while one is in flight")
				done.Add(1)
				handling.Add(-1)
				_, err = b.Ack(ctx, settle("f", got...))
				assert.NoError(t, err)
			}
		})
	}
	wg.Wait()
	b.verify()
}
