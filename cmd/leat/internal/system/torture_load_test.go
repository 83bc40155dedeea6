//go:build unix

package system

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/eventstore/domain"
)

// torturePolicy has few attempts, so that the faults make some messages run out of them.
func torturePolicy() api.PolicyPatch {
	lease, base, longest := api.Duration(callWithin), api.Duration(20*time.Millisecond), api.Duration(200*time.Millisecond)
	return api.PolicyPatch{Lease: &lease, MaxDeliveries: new(5), Retry: api.RetryPatch{BaseDelay: &base, MaxDelay: &longest}}
}

// exchangeTargets has the channels that each exchange links to.
var exchangeTargets = map[string][]string{
	"all":         {"jobs", "orders", "events"},
	crowdExchange: crowdLimitedQueues[:2],
}

// declare creates the channels of the main load.
func (t *torture) declare() {
	t.Helper()
	for name, spec := range map[string]api.ChannelSpec{
		"jobs":   {Policy: t.randomPolicy("jobs", false, false)},
		"orders": {Mode: "fifo", Policy: t.randomPolicy("orders", true, false)},
		"events": {Kind: "stream"},
	} {
		_, err := t.clients[0].DeclareChannel(t.Context(), name, spec)
		require.NoError(t, err)
	}
	t.declareExchange("all")
}

func (t *torture) declareExchange(name string) {
	t.Helper()
	_, err := t.clients[0].DeclareChannel(t.Context(), name, api.ChannelSpec{Kind: "exchange", Type: "fanout"})
	require.NoError(t, err)
	for _, target := range exchangeTargets[name] {
		_, err := t.clients[0].DeclareLink(t.Context(), api.LinkSpec{Source: name, Target: target})
		require.NoError(t, err)
	}
}

func (t *torture) publishers(ctx context.Context, running *sync.WaitGroup) {
	for i := range 8 {
		p := &publisher{torture: t, name: fmt.Sprint("p", i)}
		p.r = t.random(p.name)
		running.Go(func() {
			for ctx.Err() == nil {
				p.publish(ctx)
				p.pause(ctx, time.Duration(p.r.Int64N(int64(30*time.Millisecond))))
			}
		})
	}
}

// publisher publishes messages whose payloads are all different.
type publisher struct {
	*torture
	r    *rand.Rand
	name string
	sent int
}

func (p *publisher) publish(ctx context.Context) {
	channel := []string{"jobs", "jobs", "orders", "orders", "events", "all"}[p.r.IntN(6)]
	if p.r.IntN(6) == 0 {
		p.bySQL(ctx, channel, 0)
		return
	}
	if p.r.IntN(6) == 0 {
		p.byAMQP(ctx)
		return
	}
	size := 1
	if p.r.IntN(3) == 0 {
		size += p.r.IntN(30)
	}
	p.byHTTP(p.any(p.r), channel, size, p.r.IntN(3) == 0)
}

// byHTTP publishes a batch. If again is true, it has dedup IDs, and is repeated at any broker until it is confirmed, or at times
// until it is confirmed twice.
func (p *publisher) byHTTP(c *client.Client, channel string, size int, again bool) {
	messages := make([]api.Message, size)
	twice := again && p.r.IntN(4) == 0
	names := make([]string, len(messages))
	for i := range messages {
		m := p.message(channel)
		names[i] = m.name
		messages[i] = api.Message{RoutingKey: m.key, Payload: json.RawMessage(m.name)}
		if channel == "jobs" {
			messages[i].Priority = p.r.IntN(3)
			messages[i].Delay = api.Duration(p.r.IntN(2)) * api.Duration(p.r.Int64N(int64(300*time.Millisecond)))
		}
		if again {
			messages[i].DedupID = m.name
		}
	}
	for began := time.Now(); p.Context().Err() == nil; c = p.any(p.r) {
		result, err := bounded(p.Context(), func(ctx context.Context) (api.PublishResult, error) {
			return c.PublishBatch(ctx, channel, client.Batch{Messages: messages})
		})
		if err == nil {
			p.responses.stored(names, result.Messages)
			if !twice {
				return
			}
			twice = false
			continue
		}
		certain := p.refused(err)
		if !again {
			p.responses.unstored(names, certain)
			return
		}
		if time.Since(began) > 2*timeout {
			p.violation(0, "a publish to %s is refused for ever: %v", channel, err)
			return
		}
		p.pause(p.Context(), 20*time.Millisecond)
	}
}

// message generates a random message. It uses few keys, so that ordering matters.
func (p *publisher) message(channel string) *publication {
	p.sent++
	m := &publication{name: fmt.Sprintf("%q", fmt.Sprint(p.name, "-", p.sent)), channel: channel, key: fmt.Sprint("k", p.r.IntN(6))}
	p.responses.publishing(m)
	return m
}

// bySQL publishes in a transaction that is held open for a while, and then rolled back or
// committed.
func (p *publisher) bySQL(ctx context.Context, channel string, hold time.Duration) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), callWithin+hold)
	defer cancel()
	var names []string
	err := pgx.BeginFunc(ctx, p.pool, func(tx pgx.Tx) error {
		for range 1 + p.r.IntN(3) {
			m := p.message(channel)
			names = append(names, m.name)
			if _, err := tx.Exec(ctx, `select leat.publish($1, $2::bytea, $3)`, channel, []byte(m.name), m.key); err != nil {
				return &notCommittedError{err}
			}
		}
		pauseFor(p.Context(), hold)
		if p.r.IntN(3) == 0 {
			return &notCommittedError{errors.New("chosen")}
		}
		return nil
	})
	if err == nil {
		p.responses.stored(names, nil)
		return
	}
	_, certain := errors.AsType[*notCommittedError](err)
	p.responses.unstored(names, certain)
}

// notCommittedError wraps an error that occurred before the commit was attempted, so the transaction definitely had no
// effect.
type notCommittedError struct{ error }

// bounded makes a call with a timeout.
func bounded[T any](ctx context.Context, call func(context.Context) (T, error)) (T, error) {
	return within(ctx, callWithin, call)
}

func within[T any](ctx context.Context, limit time.Duration, call func(context.Context) (T, error)) (T, error) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	return call(ctx)
}

// refused reports whether an error guarantees that the request had no effect. All requests are valid, so only temporary
// errors are acceptable.
func (t *torture) refused(err error) (certain bool) {
	problem, responded := errors.AsType[*api.Problem](err)
	if !responded {
		return false
	}
	if problem.Status < http.StatusInternalServerError && problem.Status != http.StatusRequestTimeout {
		t.violation(0, "a good request was refused: %v", err)
	}
	return !problem.Uncertain
}

// mayErase reports whether the load may begin an erasure.
func (t *torture) mayErase() bool { return !t.erasuresPaused.Load() && t.mayHoldViews() }

// erase erases messages, wherever they are.
func (t *torture) erase(ctx context.Context) {
	r := t.random("erase")
	for ctx.Err() == nil {
		if t.mayErase() {
			t.eraseAll(t.responses.erasable(), r)
		}
		t.pause(ctx, time.Duration(r.Int64N(int64(500*time.Millisecond))))
	}
}

func (t *torture) eraseAll(ids []domain.MessageID, r *rand.Rand) {
	if len(ids) == 0 {
		return
	}
	for began := time.Now(); t.Context().Err() == nil; t.pause(t.Context(), 20*time.Millisecond) {
		_, err := within(t.Context(), eraseWithin, func(ctx context.Context) (api.Erasure, error) {
			return t.any(r).Erase(ctx, api.EraseRequest{MessageIDs: ids}, nil)
		})
		if err == nil {
			return
		}
		t.refused(err)
		if time.Since(began) > 2*timeout {
			t.violation(0, "an erasure is refused for ever: %v", err)
			return
		}
	}
}

func (t *torture) consumers(ctx context.Context, running *sync.WaitGroup) {
	for _, queue := range []string{"jobs", "orders"} {
		for i := range 2 {
			r := t.random(fmt.Sprint("poll ", queue, i))
			running.Go(func() {
				for ctx.Err() == nil {
					t.poll(ctx, t.any(r), queue, r)
				}
			})
		}
		amqp := t.random("amqp " + queue)
		running.Go(func() {
			for ctx.Err() == nil {
				t.consumeAMQP(ctx, queue, amqp)
			}
		})
		pushed := t.random("push " + queue)
		running.Go(func() { t.push(ctx, queue, pushed) })
		recovering := t.random("recover " + queue)
		running.Go(func() {
			for ctx.Err() == nil {
				t.recover(ctx, queue, recovering)
				pauseFor(ctx, 300*time.Millisecond)
			}
		})
	}
}

// fate is what a consumer does with a message: the kind of the event that follows.
type fate string

const (
	acked     fate = "message.acked"
	retried   fate = "message.retried"
	died      fate = "message.dead_lettered"
	discarded fate = "message.discarded"
	released  fate = "message.released"
	forgotten fate = "" // left unsettled until the lease expires
)

func (t *torture) fate(r *rand.Rand) fate {
	odds := r.IntN(100)
	switch {
	case t.isCalm() || odds < 80:
		return acked
	case odds < 88:
		return retried
	case odds < 91:
		return died
	case odds < 93:
		return discarded
	case odds < 98:
		return released
	default:
		return forgotten
	}
}

// poll receives messages and settles them in random ways.
func (t *torture) poll(ctx context.Context, c *client.Client, queue string, r *rand.Rand) {
	most := 1 + r.IntN(30)
	deliveries, err := bounded(ctx, func(ctx context.Context) ([]api.Delivery, error) {
		return c.Poll(ctx, queue, api.PollRequest{Max: most, Wait: api.Duration(300 * time.Millisecond)})
	})
	if err != nil {
		if ctx.Err() == nil {
			t.refused(err)
			t.pause(ctx, 20*time.Millisecond)
		}
		return
	}
	receipts := map[fate][]string{}
	for _, d := range deliveries {
		t.delivered(queue, d)
		f := t.fate(r)
		receipts[f] = append(receipts[f], d.Receipt)
	}
	// One time in three, each message is settled by a call of its own, so that the brokers have concurrent calls to group.
	var settling sync.WaitGroup
	size := []int{1, most, most}[r.IntN(3)]
	for f, all := range receipts {
		for list := range slices.Chunk(all, size) {
			r := branch(r)
			settling.Go(func() { t.settle(queue, f, list, r) })
		}
	}
	settling.Wait()
}

// settle gives messages their fate. While there are faults, half of the single acks are transactions, and so are the stale
// acks that follow half of the single releases and retries.
func (t *torture) settle(queue string, f fate, receipts []string, r *rand.Rand) {
	transacts := len(receipts) == 1 && !t.isCalm() && r.IntN(2) == 0
	if transacts && f == acked {
		t.transact(queue, receipts[0], r)
		return
	}
	snooze := time.Duration(r.IntN(2)) * aWhile(r) / 10
	for range 3 { // after a lost response, retry at another broker
		result, err := bounded(t.Context(), func(ctx context.Context) (api.SettleResult, error) {
			return settle(ctx, t.any(r), queue, f, snooze, receipts)
		})
		if err == nil {
			t.responses.settled(f, receipts, result)
			break
		}
		t.refused(err)
	}
	if transacts && (f == released || f == retried) {
		t.transact(queue, receipts[0], r)
	}
}

func settle(ctx context.Context, c *client.Client, queue string, f fate, snooze time.Duration, receipts []string) (api.SettleResult, error) {
	switch f {
	case acked:
		return c.Ack(ctx, queue, receipts...)
	case released:
		if snooze > 0 {
			return c.Snooze(ctx, queue, snooze, receipts...)
		}
		return c.Release(ctx, queue, receipts...)
	case forgotten:
		return api.SettleResult{}, nil
	default:
		action := map[fate]string{retried: "retry", died: "deadLetter", discarded: "discard"}[f]
		return c.Nack(ctx, queue, api.NackRequest{Receipts: receipts, Action: action, Reason: "chosen"})
	}
}

// delivered checks a delivery against the published message.
func (t *torture) delivered(queue string, d api.Delivery) {
	t.responses.handed(t, d)
	m := t.responses.publication(string(d.Bytes()))
	switch {
	case m == nil:
		t.violation(int64(d.MessageID), "%s gave out payload %s, which was never published", queue, d.Bytes())
	case m.key != d.RoutingKey || (m.channel != queue && !slices.Contains(exchangeTargets[m.channel], queue)):
		t.violation(int64(d.MessageID), "%s gave out %s with key %q, which was published to %s with key %q", queue, m.name, d.RoutingKey, m.channel, m.key)
	}
}

// push consumes over a WebSocket.
func (t *torture) push(ctx context.Context, queue string, r *rand.Rand) {
	var mu sync.Mutex // guards r
	handle := func(_ context.Context, d api.Delivery) error {
		t.delivered(queue, d)
		mu.Lock()
		defer mu.Unlock()
		switch t.fate(r) {
		case retried:
			return errors.New("chosen")
		case died:
			return client.DeadLetter(errors.New("chosen"))
		case discarded:
			return client.Discard(errors.New("chosen"))
		case released:
			return []error{client.ErrRelease, client.Snooze(aWhile(r) / 10)}[r.IntN(2)]
		default:
			return nil
		}
	}
	c := t.any(r)
	for ctx.Err() == nil {
		err := c.Consume(ctx, queue, client.ConsumeConfig{Concurrency: 4, Grace: time.Second}, handle)
		if err != nil {
			t.violation(0, "the consumer of %s ended: %v", queue, err)
			return
		}
	}
}

// recover brings all dead letters back, and closes the circuits of their keys.
func (t *torture) recover(ctx context.Context, queue string, r *rand.Rand) {
	c := t.any(r)
	_, err := bounded(ctx, func(ctx context.Context) (api.RecoverResult, error) {
		circuits, err := c.Circuits(ctx, client.CircuitsFilter{Channel: queue})
		if err != nil {
			return api.RecoverResult{}, err
		}
		for _, circuit := range circuits.Circuits {
			if _, err := c.CloseCircuit(ctx, queue, circuit.RoutingKey, api.CloseCircuitRequest{Recover: true, LetExpire: true}); err != nil {
				return api.RecoverResult{}, err
			}
		}
		return c.Recover(ctx, queue, api.RecoverRequest{All: true}, nil)
	})
	if err != nil && ctx.Err() == nil {
		t.refused(err)
	}
}

// drained waits until the consumers have settled every message. Until then, publishes that their clients abandoned may
// still be in progress.
func (t *torture) drained(queues []string) {
	t.Helper()
	now := time.Now()
	require.Eventually(t, func() bool {
		var open bool
		err := t.pool.QueryRow(t.Context(), `select exists (select from pg_stat_activity where xact_start < $1 and backend_type = 'client backend')`, now).Scan(&open)
		return err == nil && !open
	}, timeout, 50*time.Millisecond, "a transaction stays open")
	for _, queue := range queues {
		var counts string
		require.Eventually(t, func() bool {
			c, err := bounded(t.Context(), func(ctx context.Context) (api.Channel, error) { return t.clients[0].Channel(ctx, queue) })
			if err != nil || c.Counts == nil {
				counts = fmt.Sprint(err)
				return false
			}
			counts = fmt.Sprintf("%+v", *c.Counts)
			return c.Counts.Ready+c.Counts.Delayed+c.Counts.InFlight+c.Counts.Dead == 0
		}, 2*timeout, 100*time.Millisecond, sight(func() string { return queue + " does not become empty: " + counts + "\n" + t.oldest(queue) }))
	}
}

// oldest is the history of the oldest message in a queue.
func (t *torture) oldest(queue string) string {
	var id int64
	if err := t.pool.QueryRow(t.Context(), `select min(message_id) from leat.queue_messages where channel = $1`, queue).Scan(&id); err != nil {
		return err.Error()
	}
	return t.history(id)
}
