package commands_test

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/commands/internal/core"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/migrations/dbtest"
)

// slowPool delays each request for a connection, and counts the statements that end a slow commit.
type slowPool struct {
	statementCounter
	wait, slowCommits atomic.Int64
}

func (p *slowPool) TraceAcquireStart(ctx context.Context, _ *pgxpool.Pool, _ pgxpool.TraceAcquireStartData) context.Context {
	<-time.After(time.Duration(p.wait.Load()))
	return ctx
}

func (p *slowPool) TraceAcquireEnd(context.Context, *pgxpool.Pool, pgxpool.TraceAcquireEndData) {}

func (p *slowPool) TraceBatchQuery(_ context.Context, _ *pgx.Conn, data pgx.TraceBatchQueryData) {
	if strings.HasPrefix(data.SQL, "-- commands.endSlowCommit\n") {
		p.slowCommits.Add(1)
	}
}

// withSlowPool runs a broker with three queues.
func withSlowPool(t *testing.T) (b broker, pool *slowPool, queues []commands.Channel) {
	t.Helper()
	_, url := dbtest.BorrowURL(t)
	pool = &slowPool{}
	b = serve(t, connect(t, url, func(c *pgxpool.Config) { c.ConnConfig.Tracer = pool }), commands.Config{})
	b.KeepSlowClaims()
	for i := range 3 {
		queues = append(queues, b.declare(fmt.Sprint("q", i), spec.Standard, commands.PolicyPatch{Lease: new(time.Hour)}))
	}
	return b, pool, queues
}

// stallDeliveries is for atCommit. It holds a delivery's commit until the broker has recorded its queue, and uses up the lease.
const stallDeliveries = `if new.kind = 'message.delivered' then
		while not exists (select from leat.slow_commits where channel_id = new.channel_id) loop perform pg_sleep(0.02); end loop;
		update leat.queue_runs set due_at = clock_timestamp() where delivery = new.delivery;
	end if`

// pollInOneRound publishes a message to each queue, and claims them all in one round.
func (b broker) pollInOneRound(queues []commands.Channel) <-chan []commands.Delivery {
	b.t.Helper()
	polled := make(chan []commands.Delivery, len(queues))
	waiting, release := b.HoldRounds()
	defer release()
	for _, q := range queues {
		b.publishTexts(q.Name, "", "1")
		go func() { polled <- b.poll(commands.PollRequest{Queue: q.Name, Max: 1}) }()
	}
	require.Eventually(b.t, func() bool { return waiting() == len(queues) }, timeout, time.Millisecond)
	return polled
}

// requireOneRestart checks that one transaction has given all deliveries their full lease back.
func (b broker) requireOneRestart(deliveries []commands.Delivery) {
	b.t.Helper()
	transactions := map[string]bool{}
	for _, d := range deliveries {
		restarts := texts(b.t, b.pool, `select xmin::text from leat.events
			where kind = 'message.extended' and delivery = $1 and due_at = $2 and due_at = at + '1 hour'`, d.Receipt.Delivery, d.LeaseUntil)
		require.Len(b.t, restarts, 1)
		transactions[restarts[0]] = true
	}
	require.Len(b.t, transactions, 1)
}

func TestSlowRoundRestartsItsLeasesTogether(t *testing.T) {
	t.Parallel()
	b, pool, queues := withSlowPool(t)
	b.atCommit(stallDeliveries)
	polled := b.pollInOneRound(queues)
	var got []commands.Delivery
	for range queues {
		got = append(got, <-polled...)
	}
	require.Len(t, got, len(queues))
	b.requireOneRestart(got)
	require.EqualValues(t, 1, pool.slowCommits.Load())
	require.Empty(t, texts(t, b.pool, `select broker from leat.slow_commits`))
}

func TestSlowPublishRestartsItsLeasesTogether_Long(t *testing.T) {
	t.Parallel()
	b, _, queues := withSlowPool(t)
	var consumers []*commands.Consumer
	for _, q := range queues {
		c := b.consume(commands.ConsumeRequest{Queue: q.Name, Prefetch: 1000})
		defer c.Close()
		b.deliverDirectly(c, q.Name, commands.Message{})
		consumers = append(consumers, c)
	}
	b.atCommit(stallDeliveries)
	var direct []commands.Delivery
	for deadline := time.Now().Add(timeout); len(direct) < len(queues); { // a consumer may not be waiting yet
		require.True(t, time.Now().Before(deadline), "some delivery always took a claim")
		var publishers sync.WaitGroup
		waiting, release := b.HoldPublishes()
		for i, q := range queues {
			nothing(t, consumers[i])
			publishers.Go(func() { b.publishTexts(q.Name, "", "1") })
		}
		require.Eventually(t, func() bool { return waiting() == len(queues) }, timeout, time.Millisecond)
		release()
		publishers.Wait()
		direct = nil
		for _, c := range consumers {
			if d := next(t, c)[0]; b.direct(d) {
				direct = append(direct, d)
			}
		}
	}
	b.requireOneRestart(direct)
}

func TestBlockedRestartHoldsUpOnlyItsQueue(t *testing.T) {
	t.Parallel()
	b, _, queues := withSlowPool(t)
	blocked := queues[1]
	b.atCommit(stallDeliveries + `; if new.kind = 'message.extended' then perform pg_advisory_xact_lock(new.channel_id); end if`)
	var polled <-chan []commands.Delivery
	require.NoError(t, pgx.BeginFunc(ctx, b.pool, func(tx pgx.Tx) error {
		_, err := tx.Exec(ctx, `select pg_advisory_xact_lock($1)`, blocked.ID)
		polled = b.pollInOneRound(queues)
		require.Eventually(t, func() bool { return len(polled) == len(queues)-1 }, timeout, time.Millisecond)
		require.Equal(t, []string{blocked.Name}, texts(t, b.pool, `select c.name from leat.slow_commits s join leat.channels c on c.id = s.channel_id`))
		return err
	}))
	for range queues {
		b.requireOneRestart(<-polled)
	}
}

func TestSlowRestartIsNotRepeatedForALongLease_Long(t *testing.T) {
	t.Parallel()
	b, _, queues := withSlowPool(t)
	b.atCommit(`while not exists (select from leat.slow_commits) loop perform pg_sleep(0.02); end loop`)
	exec(t, b.pool, `create sequence public.restarts;
		drop function leat_core.restart_leases;
		create function leat_core.restart_leases(integer, bigint[], interval[], interval)
		returns table (delivery bigint, message_ids bigint[], lease_until timestamptz) language sql as $$
			select nextval('public.restarts'), pg_sleep(0.5);
			select delivery, ids, due_at from leat.queue_runs
		$$`)
	require.Len(t, <-b.pollInOneRound(queues[:1]), 1)
	require.Equal(t, []string{"1"}, texts(t, b.pool, `select pg_sequence_last_value('public.restarts')::text`))
}

// The poll is repeated, because on a busy machine a commit can really be slow.
func TestBusyPoolIsNoSlowCommit_Long(t *testing.T) {
	t.Parallel()
	b, pool, queues := withSlowPool(t)
	q := queues[0]
	pool.wait.Store(int64(600 * time.Millisecond))
	require.Eventually(t, func() bool {
		before := pool.slowCommits.Load()
		b.poll(commands.PollRequest{Queue: q.Name})
		return pool.slowCommits.Load() == before
	}, timeout, time.Millisecond)
}

func TestOnlyASlowQueuePollsAlone(t *testing.T) {
	t.Parallel()
	b, pool, queues := withSlowPool(t)
	slow := queues[1]
	exec(t, b.pool, `select leat_core.raise_floor(leat_core.live_channel($1))`, slow.Name)
	exec(t, b.pool, fmt.Sprintf(`create or replace function leat_core.floor_of(queue integer, out ids bigint[], out delivery bigint, out returns bigint,
		out passed jsonb, out fallback bigint)
		language plpgsql stable as $$begin perform pg_sleep(0.06) where queue = %d; end$$`, slow.ID))
	pool.wait.Store(int64(core.SlowScan))

	// On a busy machine, any scan is slow at times.
	var woken []domain.ChannelID
	require.Eventually(t, func() bool {
		woken = b.FindReady(queues[0].ID, slow.ID, queues[2].ID)
		return len(woken) <= 1
	}, timeout, time.Millisecond)
	require.Equal(t, []domain.ChannelID{slow.ID}, woken)

	pollsAlone := func(q commands.Channel) bool {
		b.poll(commands.PollRequest{Queue: q.Name})
		return b.Took(q.ID) > core.SlowScan
	}
	require.Eventually(t, func() bool { return !pollsAlone(queues[0]) }, timeout, time.Millisecond)
	require.True(t, pollsAlone(slow), "after a scan in a round")
	require.True(t, pollsAlone(slow), "after a scan in its own transaction")
}
