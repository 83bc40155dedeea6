//go:build unix

package system

import (
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
)

const (
	overloadPrefix = "overload-"
	overloadErrors = overloadPrefix + "errors"

	overloadTTL = 2 * time.Second
	// payloadBytes is the size of each payload, so that a limit in bytes is one in messages too.
	payloadBytes = 10

	pollsInDrought = 3
)

// overload is a load on queues whose limit or TTL is reached all the time, because each has one worker that cannot keep up.
// Some are FIFO queues, and some have keyConcurrency or an error queue. SQL transactions keep locking the messages that are
// next, for a few polls each. torture_overload_check_test.go has its rules.
type overload struct {
	*torture
	queues []*overloadedQueue

	stop       context.CancelFunc // ends the publishers, and lets the workers catch up
	publishers sync.WaitGroup
}

// overloadedQueue has the settings of a queue, and what its publisher and its worker were told.
type overloadedQueue struct {
	name     string
	mode     string
	limit    int // in messages; 0: none
	inBytes  bool
	overflow string
	expires  bool
	keyed    bool // it has keyConcurrency
	forwards bool // its evicted and expired messages move to the error queue
	blocks   bool // an expiry opens its key's circuit, which an operator closes

	holding sync.Mutex // one transaction at a time locks its messages
	polls   atomic.Int64
	lastKey atomic.Pointer[string] // that the worker has got

	confirmed []confirmedBatch
	droughts  []period // in each, the worker polled several times, and got nothing
}

// confirmedBatch is a publish whose messages all have the same key.
type confirmedBatch struct {
	payloads []string
	at       time.Time // of the response
}

type period struct{ began, ended time.Time }

func overloadedQueues() []*overloadedQueue {
	return []*overloadedQueue{
		{name: "latest", limit: 1, overflow: "dropOldest"},
		{name: "buffer", limit: 4, overflow: "deadLetterOldest", forwards: true},
		{name: "bytes", limit: 60, inBytes: true, overflow: "dropOldest", keyed: true},
		{name: "both", limit: 60, overflow: "dropOldest", expires: true, keyed: true, forwards: true},
		{name: "expiring", expires: true, forwards: true},
		{name: "turns", expires: true, keyed: true},
		{name: "fifo", mode: "fifo", expires: true},
		{name: "fifo-forwards", mode: "fifo", expires: true, forwards: true},
		{name: "fifo-blocks", mode: "fifo", expires: true, blocks: true},
	}
}

func (q *overloadedQueue) policy() api.PolicyPatch {
	policy := torturePolicy()
	policy.MaxDeliveries = new(0)
	switch {
	case q.inBytes:
		policy.Limit = api.LimitPatch{Bytes: new(int64(q.limit * payloadBytes)), Overflow: &q.overflow}
	case q.limit > 0:
		policy.Limit = api.LimitPatch{Messages: new(int64(q.limit)), Overflow: &q.overflow}
	}
	if q.expires {
		policy.MessageTTL = new(api.Duration(overloadTTL))
		policy.DeadLetterExpired = new(q.forwards || q.blocks)
	}
	if q.keyed {
		policy.KeyConcurrency = new(1)
	}
	if q.forwards {
		policy.DeadLetterTo = new(overloadErrors)
		policy.DeadLetterKeep = new(false)
	}
	if q.forwards && q.mode == "fifo" {
		policy.Circuit.SkipExpired = new(true)
	}
	return policy
}

func (t *torture) startOverload(reading context.Context, readers *sync.WaitGroup) *overload {
	t.Helper()
	publishing, stop := context.WithCancel(reading)
	o := &overload{torture: t, queues: overloadedQueues(), stop: stop}
	t.Cleanup(o.publishers.Wait)
	_, err := t.clients[0].DeclareChannel(t.Context(), overloadErrors, api.ChannelSpec{Policy: (&overloadedQueue{}).policy()})
	require.NoError(t, err)
	for _, q := range o.queues {
		q.name = overloadPrefix + q.name
		_, err := t.clients[0].DeclareChannel(t.Context(), q.name, api.ChannelSpec{Mode: q.mode, Policy: q.policy()})
		require.NoError(t, err)
		o.publishers.Go(func() { o.publish(publishing, q) })
		readers.Go(func() { o.work(reading, publishing, q) })
	}
	o.publishers.Go(func() { o.holdMessages(publishing) })
	readers.Go(func() { o.cleanUp(reading) })
	return o
}

// finish lets the load go on for a while without faults, while the other queues drain. The faults of a short round may leave the
// brokers too little time to fill a queue, or to meet a locked key.
func (o *overload) finish() {
	var holders sync.WaitGroup
	for _, q := range o.queues {
		if q.keyed {
			holders.Go(func() {
				for range 3 {
					pauseFor(o.Context(), overloadTTL/4)
					o.hold(q)
				}
			})
		}
	}
	pauseFor(o.Context(), 2*overloadTTL)
	holders.Wait()
	o.stop()
	o.publishers.Wait()
}

// names returns all queues of the load, with the error queue last, because it is the last to become empty.
func (o *overload) names() (names []string) {
	for _, q := range o.queues {
		names = append(names, q.name)
	}
	return append(names, overloadErrors)
}

// publish sends small batches, each with a higher key than the last. Only a queue that blocks has a few keys that repeat.
func (o *overload) publish(ctx context.Context, q *overloadedQueue) {
	r, sent := o.random("publish "+q.name), 0
	for n := 0; ctx.Err() == nil; n++ {
		key := n
		if q.blocks {
			key = r.IntN(6)
		}
		size := 1 + r.IntN(4)
		if q.limit > 0 {
			size = min(size, q.limit)
		}
		var delay api.Duration
		if q.limit > 0 && r.IntN(10) == 0 {
			delay = api.Duration(aWhile(r) / 5)
		}
		var payloads []string
		var messages []api.Message
		for range size {
			sent++
			payload := fmt.Sprintf(`"%0*d"`, payloadBytes-2, sent)
			payloads = append(payloads, payload)
			messages = append(messages, api.Message{RoutingKey: fmt.Sprintf("%06d", key), Payload: json.RawMessage(payload), Delay: delay})
		}
		_, err := bounded(o.Context(), func(ctx context.Context) (api.PublishResult, error) {
			return o.any(r).PublishBatch(ctx, q.name, client.Batch{Messages: messages})
		})
		if err == nil {
			q.confirmed = append(q.confirmed, confirmedBatch{payloads, time.Now()})
		} else {
			o.refused(err)
		}
		o.pause(ctx, time.Duration(r.Int64N(int64(120*time.Millisecond))))
	}
}

// work polls for one message at a time until the publishers stop, and retries a tenth of them.
func (o *overload) work(ctx, publishing context.Context, q *overloadedQueue) {
	r := o.random("work " + q.name)
	var empty []time.Time // when the polls since the last message began
	for ctx.Err() == nil {
		if len(empty) == 0 || len(empty) >= pollsInDrought {
			o.pause(ctx, time.Duration(r.Int64N(int64(150*time.Millisecond))))
		}
		most, f := 1, acked
		if publishing.Err() != nil {
			most = 100
		} else if r.IntN(10) == 0 {
			f = retried
		}
		began := time.Now()
		got, err := o.take(ctx, q.name, most, f, r)
		q.polls.Add(1)
		if len(got) > 0 {
			q.lastKey.Store(&got[0].RoutingKey)
		}
		// A large poll that has timed out may still be running, and hide any number of messages from the next ones.
		if len(got) > 0 || err != nil || most > 1 {
			empty = nil
			continue
		}
		if empty = append(empty, began); len(empty) >= pollsInDrought {
			q.droughts = append(q.droughts, period{empty[len(empty)-pollsInDrought], time.Now()})
		}
	}
}

// take polls without waiting, and settles what it gets. If that fails, the lease expires.
func (o *overload) take(ctx context.Context, queue string, most int, f fate, r *rand.Rand) ([]api.Delivery, error) {
	c := o.any(r)
	deliveries, err := bounded(ctx, func(ctx context.Context) ([]api.Delivery, error) {
		return c.Poll(ctx, queue, api.PollRequest{Max: most})
	})
	if len(deliveries) > 0 {
		var receipts []string
		for _, d := range deliveries {
			receipts = append(receipts, d.Receipt)
		}
		_, err = bounded(ctx, func(ctx context.Context) (api.SettleResult, error) { return settle(ctx, c, queue, f, 0, receipts) })
	}
	if err != nil && ctx.Err() == nil {
		o.refused(err)
	}
	return deliveries, err
}

// cleanUp consumes the error queue, and closes the circuits that expiries have opened.
func (o *overload) cleanUp(ctx context.Context) {
	r := o.random("clean up")
	for ; ctx.Err() == nil; pauseFor(ctx, 500*time.Millisecond) {
		_, _ = o.take(ctx, overloadErrors, 1000, acked, r) // take has judged the error
		for _, q := range o.queues {
			if q.blocks {
				o.recover(ctx, q.name, r)
			}
		}
	}
}

// holdMessages locks messages of one queue after another.
func (o *overload) holdMessages(ctx context.Context) {
	for n := 0; ctx.Err() == nil; n++ {
		if o.mayHoldViews() {
			o.hold(o.queues[n%len(o.queues)])
		}
		o.pause(ctx, 150*time.Millisecond)
	}
}

// cancelNextKeysSQL locks the messages of the three keys that follow a key, or of the first three.
const cancelNextKeysSQL = `
select leat.cancel($1, k.routing_key)
from (
    select routing_key from leat.queue_messages where channel = $1 and state = 'ready'
    group by routing_key
    order by routing_key <= $2, routing_key
    limit 3
) k`

// hold locks the messages that a queue would deliver next, as an application's open transaction does, until the worker has
// had the polls to run into them. It rolls back, so the log shows nothing of it.
func (o *overload) hold(q *overloadedQueue) {
	q.holding.Lock()
	defer q.holding.Unlock()
	sql, args := cancelNextKeysSQL, []any{q.name, nil}
	if q.keyed {
		args[1] = q.lastKey.Load()
	} else if q.limit > 0 { // a cancellation would keep the publisher out
		sql, args = `select leat.poll($1, 1)`, args[:1]
	}
	_, _ = bounded(o.Context(), func(ctx context.Context) (any, error) { // a fault may end the transaction early
		tx, err := o.pool.BeginTx(ctx, pgx.TxOptions{IsoLevel: pgx.ReadCommitted})
		if err != nil {
			return nil, err
		}
		if _, err := tx.Exec(ctx, sql, args...); err == nil {
			enough, began := q.polls.Load()+2*pollsInDrought, time.Now()
			for q.polls.Load() < enough && time.Since(began) < overloadTTL {
				pauseFor(ctx, 20*time.Millisecond)
			}
		}
		return nil, tx.Rollback(ctx)
	})
}
