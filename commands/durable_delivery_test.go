package commands_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/spec"
	"leat/migrations/dbtest"
)

// atCommit runs PL/pgSQL statements during the commit of each delivery and lease extension. They can refer to the event
// as NEW.
func (b broker) atCommit(statements string) {
	b.t.Helper()
	_, err := b.pool.Exec(ctx, `create function public.at_commit() returns trigger language plpgsql as $$begin `+statements+`; return null; end$$;
		create constraint trigger at_commit after insert on leat.events initially deferred for each row
			when (new.kind in ('message.delivered', 'message.extended')) execute function public.at_commit()`)
	require.NoError(b.t, err)
}

// waysToDeliver has a function for each kind of transaction in which the broker delivers messages. Each function
// publishes a message to the queue "q", and returns its delivery.
var waysToDeliver = map[string]func(b broker, queue commands.Channel) commands.Delivery{
	"claim of its own": func(b broker, _ commands.Channel) commands.Delivery {
		b.publishTexts("q", "k", "1")
		return b.poll(commands.PollRequest{Queue: "q", Max: 1, RoutingKeys: []string{"k"}})[0]
	},
	"claim in a round": func(b broker, queue commands.Channel) commands.Delivery {
		require.Empty(b.t, b.poll(commands.PollRequest{Queue: "q", Max: 1}))
		require.Eventually(b.t, func() bool { return b.SkipFullScans(queue.ID) }, timeout, time.Millisecond)
		b.publishTexts("q", "k", "1")
		return b.poll(commands.PollRequest{Queue: "q", Max: 1})[0]
	},
	"direct delivery": func(b broker, _ commands.Channel) commands.Delivery {
		c, err := b.Consume(ctx, commands.ConsumeRequest{Queue: "q", Prefetch: 1000})
		require.NoError(b.t, err)
		b.t.Cleanup(c.Close)
		return b.deliverDirectly(c, "q", commands.Message{RoutingKey: "k"})[0]
	},
}

// G2: a delivery commits synchronously, like a publish, and time spent in a slow commit does not count against its
// lease.
func TestG2DeliveriesWaitForTheirCommit_Long(t *testing.T) {
	t.Parallel()
	for name, deliver := range waysToDeliver {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := setup(t)
			queue := b.declare("q", spec.FIFO, commands.PolicyPatch{Lease: new(time.Hour), MaxDeliveries: new(1)})
			// Stall the delivery's commit until the broker has flagged it as slow, and then expire the lease.
			b.atCommit(`assert current_setting('synchronous_commit') = 'on';
				if new.kind = 'message.delivered' then
					while not exists (select from leat.slow_commits) loop perform pg_sleep(0.02); end loop;
					update leat.queue_runs set due_at = clock_timestamp() where delivery = new.delivery;
				end if`)
			d := deliver(b, queue)
			require.Equal(t, []string{"leat true"}, texts(t, b.pool, `select actor || ' ' || (due_at = $2 and due_at = at + '1 hour')
				from leat.events where kind = 'message.extended' and delivery = $1`, d.Receipt.Delivery, d.LeaseUntil))
			require.Empty(t, texts(t, b.pool, `select broker from leat.slow_commits`))
			b.verify()
			b.ack("q", d)
		})
	}
}

func TestLeasesAfterSlowCommits(t *testing.T) {
	t.Parallel()
	periodic(t)
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{Lease: new(time.Minute)})
	// Each row of this table slows down one commit, and holds a statement to run during that commit.
	exec(t, b.pool, `create table public.plan (n serial, statement text)`)
	b.atCommit(`declare step text; begin
			delete from public.plan where n = (select min(n) from public.plan) returning statement into step;
			if found then
				perform pg_sleep(0.5);
				while not exists (select from leat.slow_commits) loop perform pg_sleep(0.02); end loop;
				execute step;
			end if;
		end`)
	const expire = `update leat.queue_runs set due_at = clock_timestamp() where state = 2`
	poll := func(plan ...string) (got []commands.Delivery, leases []string) {
		t.Helper()
		b.publishTexts("q", "", "1", "2")
		exec(t, b.pool, `insert into public.plan (statement) select unnest($1::text[])`, plan)
		got = b.poll(commands.PollRequest{Queue: "q", Max: 2, Lease: time.Hour})
		b.verify()
		b.ack("q", got...)
		return got, texts(t, b.pool, `select case when due_at = at + '1 hour' then 'whole' when due_at > at + '1 hour' then 'longer' end
			from leat.events where kind = 'message.extended' and delivery = $1 order by position`, got[0].Receipt.Delivery)
	}

	_, leases := poll(`select`)
	require.Empty(t, leases, "a lease that has lost little stays")
	_, leases = poll(expire, expire)
	require.Equal(t, []string{"whole", "longer"}, leases, "the restart was slow, too")
	got, _ := poll(`select leat.ack('q', array[delivery || ':' || first_id]) from leat.queue_runs`)
	require.Equal(t, []string{"2"}, payloads(got), "a message that has left its delivery is not handed over")
}

func TestSweeperSparesLeasesOfSlowCommits(t *testing.T) {
	t.Parallel()
	pool := dbtest.Borrow(t)
	inFlight := func() []string {
		exec(t, pool, `select leat.sweep(null)`)
		return texts(t, pool, `select owner from leat.queue_messages where state = 'in_flight'`)
	}
	lease := func(queue, consumer string) {
		exec(t, pool, `select leat_core.declare_channel($1, 'queue', 'standard', '{}', 'test'), leat.publish($1, 'x')`, queue)
		exec(t, pool, `select leat.poll($1, 1, '1 microsecond', consumer => $2)`, queue, consumer)
	}
	lease("q", "earlier")
	exec(t, pool, `insert into leat.slow_commits select id, 'b', clock_timestamp(), 'infinity' from leat.channels`)
	lease("q", "slow")
	lease("other", "elsewhere")
	require.Equal(t, []string{fmt.Sprintf("sql:%s/slow", pool.Config().ConnConfig.User)}, inFlight())
	exec(t, pool, `update leat.slow_commits set until = clock_timestamp()`) // the broker has died
	require.Empty(t, inFlight())
}

// G2, G4: a delivery survives a database crash, so its receipt stays valid and its FIFO key stays blocked.
func TestG2DeliveriesSurviveACrash_System(t *testing.T) {
	t.Parallel()
	server := dbtest.Cluster(t, map[string]string{"fsync": "off", "wal_writer_delay": "10s"})
	b := wired(t, server.URL())
	b.declare("q", spec.FIFO, commands.PolicyPatch{Lease: new(time.Hour)})
	b.publishTexts("q", "k", "1", "2")
	held := b.poll(commands.PollRequest{Queue: "q", Max: 1, Consumer: "billing"})
	server.Kill()
	restart(t, server)
	b.pool.Reset()
	require.Equal(t, []string{"billing"}, texts(t, b.pool, `select actor from leat.events where kind = 'message.delivered'`))
	require.Empty(t, b.poll(commands.PollRequest{Queue: "q", Max: 1}))
	b.ack("q", held...)
	require.Equal(t, []string{"2"}, payloads(b.receive("q", 1)))
	b.verify()
}

// G2: no consumer gets a payload before its delivery has reached the standby. A delivery that times out waiting for the
// standby still commits, so the broker makes no more until the standby is back.
func TestG2DeliveriesWaitForTheStandby_System(t *testing.T) {
	t.Parallel()
	small := map[string]string{"fsync": "off"}
	primary := dbtest.Cluster(t, small)
	standby := dbtest.Standby(t, primary, small)
	b := wired(t, primary.URL())
	b.declare("q", spec.Standard, commands.PolicyPatch{Lease: new(time.Hour)})
	b.publishTexts("q", "", "1", "2", "3")
	cancel := func(statement string) {
		t.Helper()
		require.Eventually(t, func() bool {
			return len(texts(t, b.pool, `select pg_cancel_backend(pid)::text from pg_stat_activity
				where wait_event = 'SyncRep' and starts_with(query, $1)`, "-- commands."+statement)) > 0
		}, forgiving, 10*time.Millisecond, statement)
	}

	standby.Kill()
	polled := make(chan []commands.Delivery, 1)
	go func() {
		got, _ := b.Poll(ctx, commands.PollRequest{Queue: "q", Max: 1, Wait: time.Minute})
		polled <- got
	}()
	cancel("claim")
	cancel("probeCommit")
	cancel("probeCommit")
	require.Empty(t, polled)
	require.Len(t, texts(t, b.pool, `select state from leat.queue_messages where state = 'in_flight'`), 1)
	require.NoError(t, standby.Restart(t.Context()))
	require.Equal(t, []string{"2"}, payloads(<-polled))
}
