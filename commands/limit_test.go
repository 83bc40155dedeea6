package commands_test

import (
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/migrations/dbtest"
	"leat/projections"
)

func limit(messages int64) commands.PolicyPatch {
	return commands.PolicyPatch{Limit: commands.LimitPatch{Messages: &messages}}
}

// tryPublish publishes n messages, and returns the code of the refusal, or "".
func (b broker) tryPublish(channel, actor string, n int) domain.Code {
	b.t.Helper()
	_, err := b.Publish(ctx, commands.PublishRequest{Channel: channel, Actor: actor, Messages: make([]commands.Message, n)})
	if err == nil {
		return ""
	}
	return refusal(b.t, err).Code
}

func (b broker) alter(patch commands.PolicyPatch) {
	b.t.Helper()
	_, err := b.AlterChannel(ctx, "test", "q", patch)
	require.NoError(b.t, err)
}

// A queue with a limit takes exactly as many messages as it may have, from many publishers at two brokers
// and in SQL. Each request is stored whole or refused whole. The same holds while a consumer makes room.
func TestLimitHoldsExactly(t *testing.T) {
	t.Parallel()
	random := dbtest.Random(t)
	periodic(t)
	b := setup(t)
	other := serve(t, b.pool, commands.Config{})
	most := dbtest.Rounds(200, 500)
	b.declare("q", spec.Standard, limit(int64(most)))
	b.declare("f", spec.FIFO, limit(int64(most)))
	for _, queue := range []string{"q", "f"} {
		var stored atomic.Int64
		fill := func() {
			var publishers sync.WaitGroup
			for i := range 8 {
				publishers.Go(func() {
					for size := 40; size > 0; {
						n, code := 1+random.IntN(size), domain.Code("")
						switch i % 4 {
						case 0:
							if _, err := b.pool.Exec(ctx, `select leat.publish_batch($1, array_fill('x'::text, array[$2::int]))`, queue, n); err != nil {
								code = refusal(t, eventstore.FromPg(err)).Code
							}
						case 1, 2:
							code = b.tryPublish(queue, "a", n)
						default:
							code = other.tryPublish(queue, "b", n)
						}
						if code == "" {
							stored.Add(int64(n))
						} else {
							assertCode(t, domain.QueueFull, code)
							size = n - 1 // smaller requests may still fit
						}
					}
				})
			}
			publishers.Wait()
		}
		fill()
		require.EqualValues(t, most, stored.Load())
		require.Equal(t, fmt.Sprintf("ready:%d", most), b.states(queue))
		b.verify()

		var consumer sync.WaitGroup
		consumer.Go(func() {
			for left := most; left > 0; {
				left -= b.ack(queue, b.receive(queue, min(1+random.IntN(20), left))...).Settled
				var waiting int
				err := b.pool.QueryRow(ctx, `select count(*) from leat.queue_messages where channel = $1 and state = 'ready'`, queue).Scan(&waiting)
				if err != nil || waiting > most {
					t.Errorf("%d messages wait: %v", waiting, err)
				}
			}
		})
		fill()
		consumer.Wait()
		fill()
		require.EqualValues(t, 2*most, stored.Load())
		require.Equal(t, fmt.Sprintf("ready:%d", most), b.states(queue))
		b.verify()
	}
}

func assertCode(t *testing.T, want, have domain.Code) {
	if want != have {
		t.Errorf("got %s, not %s", have, want)
	}
}

// The table in docs/reference/queues.md: what a full queue does with messages that come in different ways.
func TestFullQueue(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.Standard, limit(2))
	b.declare("other", spec.Standard, commands.PolicyPatch{DeadLetterTo: new("q")})
	b.exchange("x", spec.Fanout)
	b.link("x", "q", spec.Match{})
	b.link("x", "other", spec.Match{})
	b.publish("q", commands.Message{}, commands.Message{Delay: time.Hour})

	for _, channel := range []string{"q", "x"} {
		_, err := b.Publish(ctx, commands.PublishRequest{Channel: channel, Messages: make([]commands.Message, 2)})
		e := refusal(t, err)
		require.Equal(t, domain.QueueFull, e.Code)
		require.Equal(t, "The queue q is full.", e.Message)
		require.Equal(t, -1, e.Index)
		require.Positive(t, e.RetryAfter)
	}
	require.Empty(t, b.states("other"), "the copies are refused together")
	require.Equal(t, domain.BatchTooLarge, b.tryPublish("q", "", 3), "this would never fit")

	// Messages in flight do not count towards the limit, and may return even to a full queue.
	flying := b.receive("q", 1)
	res, err := b.Publish(ctx, commands.PublishRequest{Channel: "q", Messages: make([]commands.Message, 2), Partial: true})
	require.NoError(t, err)
	require.Nil(t, res.Messages[0].Err)
	require.Equal(t, domain.QueueFull, res.Messages[1].Err.Code)
	_, err = b.Release(ctx, settle("q", flying...))
	require.NoError(t, err)
	require.Equal(t, "delayed:1 ready:2", b.states("q"))
	b.verify()

	// A full queue still accepts returning dead letters, even those of another queue.
	nack := func(queue string) {
		request := commands.NackRequest{SettleRequest: settle(queue, b.receive(queue, 1)...), Action: commands.DeadLetterAction}
		_, err := b.Nack(ctx, request)
		require.NoError(t, err)
	}
	nack("q")
	b.publish("other", commands.Message{})
	nack("other")
	_, err = b.Recover(ctx, commands.RecoverRequest{DeadLetters: commands.DeadLetters{Queue: "q", All: true}})
	require.NoError(t, err)
	require.Equal(t, "delayed:1 ready:3", b.states("q"))
	b.verify()
	require.Equal(t, domain.QueueFull, b.tryPublish("q", "", 1))
	b.ack("q", b.receive("q", 3)...)
	require.Empty(t, b.tryPublish("q", "", 1))
	b.verify()
}

// While an SQL transaction has locked the size counter of a queue with a limit, a broker's batch gets busy instead of
// waiting, because it may also have messages for other queues.
func TestHeldQueueIsBusy(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.Standard, limit(2))
	b.declare("other", spec.Standard, commands.PolicyPatch{})
	tx, err := b.pool.Begin(ctx)
	require.NoError(t, err)
	defer func() { require.NoError(t, tx.Rollback(ctx)) }()
	_, err = tx.Exec(ctx, `select leat.publish('q', 'x'::text)`)
	require.NoError(t, err)
	require.Equal(t, []string{"q:busy", "other:stored"}, texts(t, b.pool, `
		select c.name || ':' || coalesce(w.statuses[1], 'stored')
		from leat.channels c
		cross join leat_core.write_messages(c.id, false, array[''], array['x']::bytea[]) w
		order by c.id`))
}

// A publish that has found its queue busy retries apart from the batches of other channels.
func TestHeldQueueRetriesApart(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.Standard, limit(2))
	holder := b.keepOpen(`select leat.publish('q', 'x'::text)`)
	published := make(chan domain.Code, 1)
	go func() { published <- b.tryPublish("q", "", 1) }()
	attempts := map[string]bool{}
	awaitAttempts := func(n int) {
		require.Eventually(t, func() bool {
			for _, tx := range texts(t, b.pool, `select l.virtualtransaction from pg_locks l join pg_database d on d.oid = l.database
				where d.datname = current_database() and l.locktype = 'advisory' and not l.granted`) {
				attempts[tx] = true
			}
			return len(attempts) >= n
		}, timeout/4, 10*time.Millisecond, "attempt %d", n)
	}
	awaitAttempts(1)
	_, release := b.HoldPublishes()
	defer release()
	awaitAttempts(3)
	require.NoError(t, holder.Commit(ctx))
	require.Empty(t, <-published)
}

// A refused message does not use up its dedup id. Otherwise a later try would be a duplicate of a message that
// was never stored.
func TestRefusedDedupID(t *testing.T) {
	t.Parallel()
	b := setup(t)
	policy := limit(1)
	policy.Producers = &[]string{"shop"}
	b.declare("q", spec.Standard, policy)
	try := func(actor string, ids ...string) (commands.PublishResult, error) {
		messages := make([]commands.Message, len(ids))
		for i, id := range ids {
			messages[i].DedupID = id
		}
		return b.Publish(ctx, commands.PublishRequest{Channel: "q", Actor: actor, Messages: messages})
	}
	for _, refused := range []struct {
		actor string
		ids   []string
		code  domain.Code
	}{
		{"web", []string{"1"}, domain.ProducerRefused},
		{"shop", []string{"1", "2"}, domain.BatchTooLarge},
		{"shop", []string{"0"}, ""},
		{"shop", []string{"1"}, domain.QueueFull},
	} {
		_, err := try(refused.actor, refused.ids...)
		if refused.code == "" {
			require.NoError(t, err)
		} else {
			require.Equal(t, refused.code, refusal(t, err).Code)
		}
	}
	b.ack("q", b.receive("q", 1)...)
	res, err := try("shop", "1")
	require.NoError(t, err)
	require.False(t, res.Messages[0].Duplicate)
	b.ack("q", b.receive("q", 1)...)
}

// A queue may make room: its oldest messages become dead letters, as if they had failed.
func TestDeadLetterOldest(t *testing.T) {
	t.Parallel()
	b := setup(t)
	policy := limit(3)
	policy.Limit.Overflow = new(commands.DeadLetterOldest)
	policy.DeadLetterTo = new("dead")
	b.declare("dead", spec.Standard, commands.PolicyPatch{})
	b.declare("q", spec.Standard, policy)
	urgent := b.publish("q", commands.Message{Priority: 9}, commands.Message{Delay: time.Hour})
	b.publishTexts("q", "", "1")
	b.publishTexts("q", "", "2")
	require.Equal(t, "dead:1 delayed:1 ready:2", b.states("q"))
	require.Equal(t, []string{"1", "2"}, payloads(b.receive("q", 2)))
	require.Equal(t, urgent[0], b.receive("dead", 1)[0].OriginMessageID)
	require.Equal(t, []string{"queue_full"}, texts(t, b.pool, `select distinct reason from leat.dead_letters where queue = 'q'`))
	b.publishTexts("q", "", "3", "4", "5")
	require.Equal(t, "dead:2 in_flight:2 ready:3", b.states("q"), "without older ready messages, delayed ones go")

	// The limit of bytes counts payloads. A lower limit holds at once.
	b.publishTexts("q", "", "1234567890")
	b.alter(commands.PolicyPatch{Limit: commands.LimitPatch{Messages: new(int64(0)), Bytes: new(int64(10))}})
	require.Equal(t, []string{"1234567890"}, texts(t, b.pool, `select convert_from(e.payload, 'UTF8') from leat.queue_messages m
		join leat.events e on e.position = m.message_id where m.channel = 'q' and m.state = 'ready'`))
	b.publishTexts("q", "", "a", "b")
	require.Equal(t, []string{"a", "b"}, payloads(b.receive("q", 2)))
	b.verify()

	// A duplicate needs no room, even if the queue has too many messages.
	late := commands.Message{DedupID: "1", Delay: time.Hour}
	b.publish("q", late)
	_, err := b.Recover(ctx, commands.RecoverRequest{DeadLetters: commands.DeadLetters{Queue: "q", All: true}})
	require.NoError(t, err)
	before := b.states("q")
	b.publish("q", late)
	require.Equal(t, before, b.states("q"))
}

// A queue may get a limit when it has more messages already, and lose it again. The sizes are right after a
// rebuild of the views.
func TestLimitIsChanged(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	b.publish("q", make([]commands.Message, 5)...)
	b.alter(limit(3))
	require.Equal(t, domain.QueueFull, b.tryPublish("q", "", 1))
	b.ack("q", b.receive("q", 2)...)
	require.Equal(t, domain.QueueFull, b.tryPublish("q", "", 1))

	exec(t, b.pool, `select leat_core.lose_views()`)
	waiting := make(chan domain.Code)
	go func() { waiting <- b.tryPublish("q", "", 1) }()
	exec(t, b.pool, `select leat_core.rebuild_views()`)
	require.Equal(t, domain.QueueFull, <-waiting, "the publish waits for the sizes")
	b.ack("q", b.receive("q", 1)...)
	require.Empty(t, b.tryPublish("q", "", 1))
	b.verify()

	b.alter(limit(0))
	b.publish("q", make([]commands.Message, 5)...)
	b.alter(limit(7))
	require.Equal(t, domain.QueueFull, b.tryPublish("q", "", 1))

	// If a poll is uncommitted when the queue gets a limit, the size counter misses it until the next recount.
	b.alter(limit(0))
	tx, err := b.pool.Begin(ctx)
	require.NoError(t, err)
	_, err = tx.Exec(ctx, `select leat.poll('q', 3)`)
	require.NoError(t, err)
	b.alter(limit(7))
	require.NoError(t, tx.Commit(ctx))
	require.Len(t, texts(t, b.pool, `select v::text from leat_core.verify_views() v`), 1, "verify finds a wrong size")
	require.NoError(t, projections.New(b.pool, slog.New(slog.DiscardHandler)).MendSizes(ctx))
	b.verify()
	require.Equal(t, []string{"5"}, texts(t, b.pool, `select messages::text from leat.queue_sizes`))

	// A running broker keeps recounting the queue's size until every poll that began before the limit was set has
	// ended, and then stops.
	views := projections.New(b.pool, slog.New(slog.DiscardHandler))
	rounds := func() {
		for range 4 {
			require.NoError(t, views.MendSizes(ctx))
		}
	}
	rounds()
	b.alter(limit(0))
	tx, err = b.pool.Begin(ctx)
	require.NoError(t, err)
	_, err = tx.Exec(ctx, `select leat.poll('q', 3)`)
	require.NoError(t, err)
	b.alter(limit(7))
	rounds()
	require.NoError(t, tx.Commit(ctx))
	rounds()
	b.verify()
	_, err = b.pool.Exec(ctx, `update leat.queue_sizes set messages = 6`)
	require.NoError(t, err)
	rounds()
	require.Equal(t, []string{"6"}, texts(t, b.pool, `select messages::text from leat.queue_sizes`), "no message was read")
	_, err = b.pool.Exec(ctx, `update leat.queue_sizes set messages = 2`)
	require.NoError(t, err)
}

// A channel may name its producers: users, clients without users, or roles of the database.
func TestProducers(t *testing.T) {
	t.Parallel()
	b := setup(t)
	named := commands.PolicyPatch{Producers: &[]string{"shop", "relay:r"}}
	b.declare("q", spec.Standard, named)
	_, _, err := b.DeclareChannel(ctx, "", commands.ChannelSpec{Name: "x", Kind: spec.Exchange, Type: spec.Fanout, Policy: named})
	require.NoError(t, err)
	_, _, err = b.DeclareChannel(ctx, "", commands.ChannelSpec{Name: "s", Kind: spec.Stream, Policy: named})
	require.NoError(t, err)
	for _, channel := range []string{"q", "x", "s"} {
		require.Empty(t, b.tryPublish(channel, "shop", 1))
		require.Empty(t, b.tryPublish(channel, "shop/web-1", 1))
		for _, actor := range []string{"", "shopper", "web-1/shop"} {
			require.Equal(t, domain.ProducerRefused, b.tryPublish(channel, actor, 1), actor)
		}
		_, err := b.pool.Exec(ctx, `select leat.publish($1, 'x'::text)`, channel)
		require.Equal(t, domain.ProducerRefused, refusal(t, eventstore.FromPg(err)).Code)
	}
	b.alter(commands.PolicyPatch{Producers: &[]string{}})
	require.Empty(t, b.tryPublish("q", "", 1))
}

// Rates hold for each producer, and for the deliveries of a queue. Two seconds' worth may pass in the first
// second.
func TestRates(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{PublishRate: new(100.0)})
	require.Empty(t, b.tryPublish("q", "greedy/1", 10_000))
	_, err := b.Publish(ctx, commands.PublishRequest{Channel: "q", Actor: "greedy/2", Messages: make([]commands.Message, 1)})
	e := refusal(t, err)
	require.Equal(t, domain.RateExceeded, e.Code)
	require.InDelta(t, 99, e.RetryAfter.Seconds(), 10)
	require.Empty(t, b.tryPublish("q", "modest", 1))
	b.alter(commands.PolicyPatch{PublishRate: new(0.0), DeliveryRate: new(50.0)})
	require.Empty(t, b.tryPublish("q", "greedy/1", 1))

	began := time.Now()
	b.ack("q", b.receive("q", 200)...)
	took := time.Since(began)
	require.Greater(t, took, 2*time.Second)
	require.Less(t, took, timeout/2)
	b.alter(commands.PolicyPatch{DeliveryRate: new(0.0)})
	b.ack("q", b.receive("q", 1000)...)
}

// A queue can limit the in-flight messages per routing key, across all brokers. A key with many messages then does not
// hold up the others.
func TestKeyConcurrency(t *testing.T) {
	t.Parallel()
	periodic(t)
	b := setup(t)
	other := serve(t, b.pool, commands.Config{})
	b.declare("q", spec.Standard, commands.PolicyPatch{KeyConcurrency: new(2)})
	const keys, each = 5, 40
	for key := range keys {
		for range each {
			b.publish("q", commands.Message{RoutingKey: fmt.Sprint(key)})
		}
	}
	b.publish("q", make([]commands.Message, 3)...) // three messages without a routing key
	first := b.receive("q", 2*keys+2)
	require.Empty(t, other.poll(commands.PollRequest{Queue: "q"}))
	require.Empty(t, b.poll(commands.PollRequest{Queue: "q", RoutingKeys: []string{"1"}}))
	b.ack("q", first...)

	var (
		mu      sync.Mutex
		flying  = map[string]int{}
		done    int
		workers sync.WaitGroup
	)
	count := func(deliveries []commands.Delivery, n int) {
		mu.Lock()
		defer mu.Unlock()
		for _, d := range deliveries {
			if flying[d.RoutingKey] += n; flying[d.RoutingKey] > 2 {
				t.Errorf("%d messages of the key %s are in flight", flying[d.RoutingKey], d.RoutingKey)
			}
			if n < 0 {
				done++
			}
		}
	}
	for i := range 6 {
		consumer := []broker{b, other}[i%2]
		workers.Go(func() {
			for {
				deliveries := consumer.poll(commands.PollRequest{Queue: "q", Max: 3, Wait: 2 * time.Second})
				if len(deliveries) == 0 {
					return
				}
				count(deliveries, 1)
				count(deliveries, -1)
				consumer.ack("q", deliveries...)
			}
		})
	}
	workers.Wait()
	require.Equal(t, keys*each+3-len(first), done)
	b.verify()
}

// The periodic merge of a queue's size has no position of its own, so others can draw positions while it runs. Its row has to count
// all the same, and so has one that an earlier release left below its bound.
func TestMergedSizeStillCounts(t *testing.T) {
	t.Parallel()
	b := setupOwn(t)
	b.declare("q", spec.Standard, limit(2))
	b.publishTexts("q", "", "1", "2")
	views := projections.New(b.pool, slog.New(slog.DiscardHandler))
	exec(t, b.pool, `select setval('leat.position_seq', last_value + 1000) from leat.position_seq;
		alter function leat_core.scan_bound rename to scan_bound_when_idle;
		create function leat_core.scan_bound(out upto bigint, out passed jsonb) language sql as $$
			select nextval('leat.position_seq');
			select * from leat_core.scan_bound_when_idle()
		$$`)
	require.NoError(t, views.MendSizes(ctx))
	require.Equal(t, domain.QueueFull, b.tryPublish("q", "", 1))

	exec(t, b.pool, `update leat.queue_sizes set position = since - 1`)
	b.ack("q", b.receive("q", 1)...)
	require.NoError(t, views.MendSizes(ctx))
	require.Empty(t, b.tryPublish("q", "", 1))
	require.Equal(t, domain.QueueFull, b.tryPublish("q", "", 1))
}
