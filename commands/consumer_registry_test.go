package commands_test

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/migrations/dbtest"
)

// listed starts a broker that registers in leat.brokers, where other brokers can see it.
func listed(t *testing.T, pool *pgxpool.Pool) broker {
	t.Helper()
	periodic(t) // brokers learn of each other's consumers through a periodic background task
	n := eventstore.NewNotifier(eventstore.NotifierConfig{URL: dbtest.URL(pool), Logger: slog.New(slog.DiscardHandler)})
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- n.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		require.NoError(t, <-done)
	})
	b := serve(t, pool, commands.Config{Notifier: n})
	require.Eventually(t, func() bool {
		return texts(t, pool, `select count(*)::text from leat.brokers where id = '`+n.Broker()+`'`)[0] == "1"
	}, timeout, time.Millisecond)
	return b
}

// age makes the times in some columns two hours older.
func age(t *testing.T, pool *pgxpool.Pool, columns ...string) {
	t.Helper()
	for _, name := range columns {
		table, column, _ := strings.Cut(name, ".")
		sql := fmt.Sprintf(`update leat.%s set %s = %[2]s - interval '2 hours'`, table, column)
		if table == "queue_uses" { // avoid a deadlock with brokers, which update its rows in another order
			sql = "lock table leat.queue_uses in exclusive mode; " + sql
		}
		exec(t, pool, sql)
	}
}

// remain waits until only these channels are left.
func (b broker) remain(names ...string) {
	b.t.Helper()
	left := func() []string {
		return texts(b.t.(*testing.T), b.pool, `select name from leat.channels where deleted_at is null order by name`)
	}
	require.Eventually(b.t, func() bool {
		age(b.t.(*testing.T), b.pool, "brokers.resumed_at") // backdate: on a busy machine, a stall counts as an outage and delays deletion
		return len(left()) <= len(names)
	}, timeout, 10*time.Millisecond)
	require.ElementsMatch(b.t, names, left())
}

// A queue is deleted when nobody has used it for its DeleteAfter. A consumer, a poll and a declaration are uses.
func TestDeleteAfter(t *testing.T) {
	t.Parallel()
	b := listed(t, dbtest.Borrow(t))
	hour := commands.PolicyPatch{DeleteAfter: new(time.Hour)}
	for _, name := range []string{"consumed", "declared", "orphan", "polled", "polled-in-sql", "touched", "unused"} {
		b.declare(name, spec.Standard, hour)
	}
	b.declare("altered", spec.Standard, commands.PolicyPatch{})
	for name, amqp := range map[string]string{"auto": `{"autoDelete": true}`, "auto-expires": `{"autoDelete": true, "arguments": {"x-expires": 1}}`} {
		_, _, err := b.DeclareChannel(ctx, "", commands.ChannelSpec{Name: name, Policy: hour, AMQP: []byte(amqp)})
		require.NoError(t, err)
	}
	b.publishTexts("unused", "", "x")

	c := b.consume(commands.ConsumeRequest{Queue: "consumed", Prefetch: 1})
	b.poll(commands.PollRequest{Queue: "polled"})
	exec(t, b.pool, `select leat.poll('polled-in-sql')`)
	require.NoError(t, b.Touch(ctx, "touched", 0))
	_, created, err := b.DeclareChannel(ctx, "", commands.ChannelSpec{Name: "declared"})
	require.NoError(t, err)
	require.False(t, created)
	exec(t, b.pool, `insert into leat.queue_uses (channel_id, broker, consumers, used_until)
		select id, 'a dead broker', 1, now() - interval '2 hours' from leat.channels where name = 'orphan'`)
	age(t, b.pool, "channels.declared_at")
	_, err = b.AlterChannel(ctx, "", "altered", hour)
	require.NoError(t, err)
	age(t, b.pool, "brokers.since") // idle time counts only while brokers have been running
	used := []string{"altered", "auto", "consumed", "declared", "orphan", "polled", "polled-in-sql", "touched"}
	b.remain(used...)
	require.Equal(t, []string{`leat {"reason": "unused", "messages": 1}`},
		texts(t, b.pool, `select actor || ' ' || (data - 'version') from leat.events where kind = 'channel.deleted' and data @> '{"messages": 1}'`))

	c.Close()
	b.consume(commands.ConsumeRequest{Queue: "auto", Prefetch: 1}).Close()
	b.remain(used...)
	require.Eventually(t, func() bool {
		return b.consumers("orphan")+b.consumers("consumed")+b.consumers("auto") == 0
	}, timeout, 10*time.Millisecond)
	age(t, b.pool, "queue_uses.used_until")
	b.remain()
}

func (b broker) consumers(queue string) int {
	b.t.Helper()
	n, err := b.Consumers(ctx, queue)
	require.NoError(b.t, err)
	return n
}

// inUse asserts that the consume request is rejected because the queue is in use.
func (b broker) inUse(req commands.ConsumeRequest) {
	b.t.Helper()
	_, err := b.Consume(ctx, req)
	require.Equal(b.t, domain.QueueInUse, refusal(b.t, err).Code)
}

// closeLast closes a queue's last consumer, and returns when other brokers can know that. Close waits only a second for
// the database, and then leaves the work to a periodic task.
func (b broker) closeLast(queue string, c *commands.Consumer) {
	b.t.Helper()
	began := time.Now()
	c.Close()
	if time.Since(began) >= time.Second {
		require.Eventually(b.t, func() bool { return b.consumers(queue) == 0 }, timeout, 10*time.Millisecond)
	}
}

// An Exclusive consumer excludes all other consumers, on every broker.
func TestExclusiveConsumer(t *testing.T) {
	t.Parallel()
	a := listed(t, dbtest.Borrow(t))
	b := listed(t, a.pool)
	a.declare("q", spec.Standard, commands.PolicyPatch{})
	shared := commands.ConsumeRequest{Queue: "q", Prefetch: 1}
	alone := shared
	alone.Exclusive = true
	deleteUnused := commands.DeleteChannel{Name: "q", Force: true, If: commands.Precondition{Unused: true}}
	for range 2 {
		c := a.consume(alone)
		for _, other := range []broker{a, b} {
			other.inUse(shared)
			other.inUse(alone)
			require.Equal(t, 1, other.consumers("q"))
		}
		_, err := b.Change(ctx, "me", deleteUnused)
		require.Equal(t, domain.ChannelInUse, refusal(t, err).Code)
		a.closeLast("q", c)

		one, two := b.consume(shared), a.consume(shared)
		a.inUse(alone)
		two.Close()
		a.inUse(alone)
		b.closeLast("q", one)
	}

	// A dead broker's consumers stay registered until its death is detected. Here broker a is wrongly taken for dead,
	// so it must end its exclusive consumer.
	lost := a.consume(alone)
	var won *commands.Consumer
	require.Eventually(t, func() bool {
		exec(t, a.pool, `delete from leat.brokers where id = (select broker from leat.queue_uses where consumers > 0)`)
		age(t, a.pool, "brokers.since", "brokers.resumed_at", "queue_uses.used_until")
		won, _ = b.Consume(ctx, alone)
		return won != nil
	}, timeout, time.Millisecond)
	_, err := lost.Next(ctx, timeout)
	require.Equal(t, domain.QueueInUse, refusal(t, err).Code)
	lost.Close()
	won.Close()

	require.Eventually(t, func() bool { return b.consumers("q") == 0 }, timeout, 10*time.Millisecond)
	_, err = b.Change(ctx, "me", deleteUnused)
	require.NoError(t, err)
	_, err = a.Consumers(ctx, "q")
	require.Equal(t, domain.ChannelNotFound, refusal(t, err).Code)
}

// Single active consumers take over one after another, in the order in which they connected to any broker.
func TestSingleConsumers(t *testing.T) {
	t.Parallel()
	a := listed(t, dbtest.Borrow(t))
	b := listed(t, a.pool)
	a.declare("q", spec.Standard, commands.PolicyPatch{Lease: new(time.Hour)})
	var line []*commands.Consumer
	for _, at := range []broker{a, a, b, a, b, b} {
		line = append(line, at.consume(commands.ConsumeRequest{Queue: "q", Prefetch: 1, Single: true}))
	}
	a.publishTexts("q", "", numbered(len(line))...)
	for i, c := range line {
		got := next(t, c)
		require.Equal(t, numbered(len(line))[i:i+1], payloads(got))
		for _, waits := range line[i+1:] {
			none, err := waits.Next(ctx, time.Millisecond)
			require.NoError(t, err)
			require.Empty(t, none)
		}
		_, err := c.Ack(ctx, receipts(got))
		require.NoError(t, err)
		c.Close()
	}
}

// While a consumer with a higher priority has room, it gets all messages.
func TestConsumerPriorities(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{Lease: new(time.Hour), Paused: new("until all consumers wait")})
	b.publishTexts("q", "", numbered(6)...)
	got := make([][]string, 3)
	var waiting sync.WaitGroup
	for i := range got {
		c := b.consume(commands.ConsumeRequest{Queue: "q", Prefetch: 2, Priority: i - 1})
		waiting.Go(func() {
			for len(got[i]) < 2 && !t.Failed() {
				list, err := c.Next(ctx, 10*time.Second)
				if !assert.NoError(t, err) || len(list) == 0 {
					return
				}
				got[i] = append(got[i], payloads(list)...)
			}
		})
	}
	require.Eventually(t, func() bool { return b.AtRest() == 3 }, timeout, time.Millisecond)
	_, err := b.AlterChannel(ctx, "", "q", commands.PolicyPatch{Paused: new("")})
	require.NoError(t, err)
	waiting.Wait()
	require.Equal(t, [][]string{{"4", "5"}, {"2", "3"}, {"0", "1"}}, got)
}

// A consumer's prefetch may exceed the number of messages that the broker normally leases in one query.
func TestLargePrefetch(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{Lease: new(time.Hour)})
	for range 3 {
		b.publishTexts("q", "", numbered(1000)...)
	}
	c := b.consume(commands.ConsumeRequest{Queue: "q", Prefetch: 2500})
	var got []commands.Delivery
	for len(got) < 2500 {
		got = append(got, next(t, c)...)
	}
	require.Len(t, got, 2500)
	nothing(t, c)
	c.Close()
	require.Equal(t, "ready:3000", b.states("q"))
}

// Declarations of temporary queues are durable too, because a connection may outlive a crash of the database.
func TestTemporaryQueues(t *testing.T) {
	t.Parallel()
	b := setup(t)
	exec(t, b.pool, `create table public.commits (what text, how text);
		create function public.note() returns trigger language plpgsql as
			'begin insert into public.commits values (tg_table_name || '' '' || tg_op, current_setting(''synchronous_commit'')); return null; end';
		create constraint trigger note after insert or update on leat.channels deferrable initially deferred for each row execute function public.note();
		create constraint trigger note after insert or delete on leat.links deferrable initially deferred for each row execute function public.note()`)
	commits := func() []string { return texts(t, b.pool, `delete from public.commits returning what || ' ' || how`) }
	_, _, err := b.DeclareChannel(ctx, "", commands.ChannelSpec{Name: "source"})
	require.NoError(t, err)
	require.Equal(t, []string{"channels INSERT on"}, commits())
	for _, amqp := range []string{
		`{"durable": true, "exclusive": false, "autoDelete": false}`, `{"durable": false}`,
		`{"durable": true, "exclusive": true}`, `{"durable": true, "autoDelete": true}`,
	} {
		for _, together := range []bool{false, true} {
			change := func(f func(commands.Declarations) error) {
				t.Helper()
				if together {
					require.NoError(t, b.Together(ctx, func(_ pgx.Tx, d commands.Declarations) error { return f(d) }))
				} else {
					require.NoError(t, f(b.Declarations))
				}
			}
			var link commands.Link
			change(func(d commands.Declarations) error {
				_, _, err := d.DeclareChannel(ctx, "", commands.ChannelSpec{Name: "q", AMQP: []byte(amqp)})
				return err
			})
			require.Equal(t, []string{"channels INSERT on"}, commits(), amqp)
			change(func(d commands.Declarations) (err error) {
				link, _, err = d.DeclareLink(ctx, "", spec.LinkSpec{Source: "source", Target: "q"})
				return err
			})
			require.Equal(t, []string{"links INSERT on", "channels UPDATE on"}, commits(), amqp)
			change(func(d commands.Declarations) error { return d.DeleteLink(ctx, "", link.ID) })
			require.Equal(t, []string{"links DELETE on", "channels UPDATE on"}, commits(), amqp)
			change(func(d commands.Declarations) error { return d.DeleteChannel(ctx, "", "q", true) })
			require.Equal(t, []string{"channels UPDATE on"}, commits(), amqp)
		}
	}
}

// AMQP clients delete orphaned queues, so a queue counts as an orphan only if its broker is certainly dead.
func TestOrphans(t *testing.T) {
	t.Parallel()
	b := setup(t)
	me := serve(t, b.pool, commands.Config{Notifier: eventstore.NewNotifier(eventstore.NotifierConfig{Broker: "me"})})
	b.declare("durable", spec.Standard, commands.PolicyPatch{})
	for _, owner := range []string{"me", "other", "dead"} {
		_, _, err := b.DeclareChannel(ctx, "", commands.ChannelSpec{Name: owner, AMQP: fmt.Appendf(nil, `{"owner":%q}`, owner)})
		require.NoError(t, err)
	}
	orphans := func() (names []string) {
		for _, name := range []string{"durable", "me", "other", "dead"} {
			found, err := me.Declared(ctx, name)
			require.NoError(t, err)
			if found.Orphan {
				names = append(names, name)
			}
		}
		return names
	}
	require.Empty(t, orphans(), "after a crash of PostgreSQL, no broker is listed")
	enter := func(since string) {
		_, err := b.pool.Exec(ctx, `insert into leat.brokers (id, looks, since, until, served_at)
			values ('other', false, clock_timestamp() - $1::text::interval, clock_timestamp() + interval '1 h', 'infinity')
			on conflict (id) do update set since = excluded.since`, since)
		require.NoError(t, err)
	}
	enter("1 s")
	require.Empty(t, orphans(), "the others may not have entered themselves yet")
	enter("1 min")
	require.Equal(t, []string{"dead"}, orphans())
}
