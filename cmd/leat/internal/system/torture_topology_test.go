//go:build unix

package system

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	rabbit "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"leat/api"
)

// scratchPrefix is the name prefix of the short-lived channels that the topology workload (churn) declares and checks.
const scratchPrefix = "scratch-"

// churn declares, binds and deletes channels. Names are never reused and every deletion requires an empty queue, so a
// request that takes effect long after its client gave up can neither mask nor mimic a loss.
type churn struct {
	*torture
	mu     sync.Mutex
	queues []scratchQueue
}

// scratchQueue is what clients were told about a queue whose declaration was confirmed.
type scratchQueue struct {
	name    string
	filled  bool // a publish to the queue was confirmed, and not returned as unroutable
	deleted bool
}

func (t *torture) startChurn(ctx context.Context, running *sync.WaitGroup) *churn {
	c := &churn{torture: t}
	c.holdLease()
	for worker := range 4 {
		r := t.random(fmt.Sprint("churn ", worker))
		running.Go(func() {
			for n := 0; ctx.Err() == nil; n++ {
				if name := fmt.Sprintf("%s%d-%d", scratchPrefix, worker, n); c.build(ctx, name, r) {
					c.use(name, r)
				}
				c.pause(ctx, aWhile(r)/8)
			}
		})
	}
	return c
}

// holdLease declares a queue that only a lease keeps from expiring.
func (c *churn) holdLease() {
	const name = scratchPrefix + "leased"
	broker := c.clients[0]
	_, err := broker.DeclareChannel(c.Context(), name, api.ChannelSpec{})
	require.NoError(c, err)
	_, err = c.pool.Exec(c.Context(), `select leat.publish($1, '1'::bytea)`, name)
	require.NoError(c, err)
	held, err := broker.Poll(c.Context(), name, api.PollRequest{Max: 1, Lease: api.Duration(12 * time.Hour)})
	require.NoError(c, err)
	require.Len(c, held, 1)
	_, err = broker.AlterChannel(c.Context(), name, api.ChannelPatch{Policy: api.PolicyPatch{DeleteAfter: new(api.Duration(time.Second))}})
	require.NoError(c, err)
	c.queues = append(c.queues, scratchQueue{name: name, filled: true})
}

// build declares an exchange that routes to a queue, directly or through its alternate exchange. It retries each step
// until it is confirmed, and never repeats a confirmed step.
func (c *churn) build(ctx context.Context, name string, r *rand.Rand) bool {
	durable, rest := r.IntN(2) == 0, name+"-rest"
	steps := []func(*rabbit.Channel) error{
		func(ch *rabbit.Channel) error {
			return ch.ExchangeDeclare(name, "direct", durable, false, false, false, rabbit.Table{"alternate-exchange": rest})
		},
		func(ch *rabbit.Channel) error {
			return ch.ExchangeDeclare(rest, "fanout", durable, false, false, false, nil)
		},
		func(ch *rabbit.Channel) error {
			_, err := ch.QueueDeclare(name, durable, false, false, false, nil)
			return err
		},
	}
	r.Shuffle(len(steps), func(i, j int) { steps[i], steps[j] = steps[j], steps[i] })
	source := []string{name, rest}[r.IntN(2)]
	for _, step := range append(steps, func(ch *rabbit.Channel) error { return ch.QueueBind(name, "key", source, false, nil) }) {
		for err := c.session(r, step); err != nil; err = c.session(r, step) {
			if e, ok := errors.AsType[*rabbit.Error](err); ok && e.Server && e.Code/100 == 4 {
				c.violation(0, "a valid declaration or binding of %s was refused: %v", name, err)
				return false
			}
			if c.pause(ctx, 20*time.Millisecond); ctx.Err() != nil {
				return false
			}
		}
	}
	return true
}

// use publishes a message. Two times in three, a deletion races with it.
func (c *churn) use(name string, r *rand.Rand) {
	q := scratchQueue{name: name}
	var deleting sync.WaitGroup
	race := r.IntN(3) > 0
	if race {
		deleting.Go(func() { q.deleted = c.deleteIfEmpty(name, c.random(name)) })
	}
	_ = c.session(r, func(ch *rabbit.Channel) error { // ignore errors: an unconfirmed publish guarantees nothing to check
		returns := ch.NotifyReturn(make(chan rabbit.Return, 1))
		if err := ch.Confirm(false); err != nil {
			return err
		}
		confirm, err := ch.PublishWithDeferredConfirm(name, "key", true, false, rabbit.Publishing{Body: []byte(name)})
		if err != nil {
			return err
		}
		acked, err := bounded(c.Context(), confirm.WaitContext)
		q.filled = acked && len(returns) == 0
		if len(returns) > 0 && !race {
			c.violation(0, "%s returned a message, although its route was confirmed", name)
		}
		return err
	})
	deleting.Wait()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.queues = append(c.queues, q)
}

func (c *churn) deleteIfEmpty(name string, r *rand.Rand) (confirmed bool) {
	pauseFor(c.Context(), time.Duration(r.Int64N(int64(10*time.Millisecond))))
	if r.IntN(3) == 0 {
		ctx, cancel := context.WithTimeout(c.Context(), callWithin)
		defer cancel()
		return c.any(r).DeleteChannel(ctx, name, false) == nil
	}
	return c.session(r, func(ch *rabbit.Channel) error {
		_, err := ch.QueueDelete(name, false, true, false)
		return err
	}) == nil
}

// session runs do on a new AMQP connection to any broker.
func (c *churn) session(r *rand.Rand, do func(*rabbit.Channel) error) error {
	conn, ch, err := c.dialAMQP(r)
	if err != nil {
		return err
	}
	hangUp := func() { _ = conn.CloseDeadline(time.Now().Add(time.Second)) }
	defer hangUp()
	defer time.AfterFunc(callWithin, hangUp).Stop()
	return do(ch)
}

func (c *churn) check() {
	c.Helper()
	deletions := 0
	for _, q := range c.queues {
		var declared, deleted, filled bool
		require.NoError(c, c.pool.QueryRow(c.Context(), `
			select count(*) > 0, count(deleted_at) > 0, exists (select from leat.queue_messages where channel = $1)
			from leat.channels
			where name = $1`, q.name).Scan(&declared, &deleted, &filled))
		switch {
		case !declared:
			c.violation(0, "the confirmed declaration of %s is lost", q.name)
		case q.filled && !filled:
			c.violation(0, "the confirmed message of %s is lost; the queue was deleted: %t", q.name, deleted)
		case q.deleted && !deleted:
			c.violation(0, "the confirmed deletion of %s is lost", q.name)
		case deleted:
			deletions++
		}
	}
	c.count("queues declared and bound", len(c.queues))
	c.count("queues deleted while empty", deletions)
}
