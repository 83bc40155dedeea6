package amqp_test

import (
	"fmt"
	"testing"
	"time"

	rabbit "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/internal/servertest"
	"leat/migrations/dbtest"
)

func ready(t *testing.T, b broker, queue string) int {
	t.Helper()
	q, err := b.channel(t).QueueDeclarePassive(queue, false, false, false, false, nil)
	require.NoError(t, err)
	return q.Messages
}

func TestDeletionFollowsExpiry(t *testing.T) {
	t.Parallel()
	servertest.Periodic(t)
	pool, database := dbtest.BorrowURL(t)
	b := serve(t, database)
	ch := b.channel(t)
	declare(t, ch, "dead", nil)
	declare(t, ch, "brief", rabbit.Table{"x-message-ttl": 1, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"})
	publish(t, ch, "", "brief", texts("late")...)
	_, err := pool.Exec(t.Context(), "select pg_sleep(0.002)") // wait out the TTL on the database's clock
	require.NoError(t, err)
	_, err = ch.QueueDelete("brief", false, true, false)
	require.NoError(t, err)
	require.Equal(t, 1, ready(t, b, "dead"))
}

func TestExchangeBecomesInternalAtAnotherBroker_Long(t *testing.T) {
	t.Parallel()
	_, database := dbtest.BorrowURL(t)
	publisher, admin := serve(t, database).channel(t), serve(t, database).channel(t)
	closed := publisher.NotifyClose(make(chan *rabbit.Error, 1))
	require.NoError(t, admin.ExchangeDeclare("events", "fanout", true, false, false, false, nil))
	publish(t, publisher, "events", "", texts("cached")...)
	require.NoError(t, admin.ExchangeDelete("events", false, false))
	require.NoError(t, admin.ExchangeDeclare("events", "fanout", true, false, true, false, nil))
	require.Eventually(t, func() bool {
		return publisher.Publish("events", "", false, false, rabbit.Publishing{}) != nil
	}, 3*timeout, 100*time.Millisecond)
	require.Equal(t, rabbit.AccessRefused, (<-closed).Code)
}

func TestDeletionsKeepConfirmedMessages(t *testing.T) {
	t.Parallel()
	servertest.Periodic(t)
	pool, database := dbtest.BorrowURL(t)
	b := serve(t, database)

	t.Run("a former owner leaves a new queue alone", func(t *testing.T) {
		for _, exclusive := range []bool{false, true} {
			name, former, ch := fmt.Sprint("work-", exclusive), b.dial(t), b.channel(t)
			_, err := open(t, former).QueueDeclare(name, false, true, true, false, nil)
			require.NoError(t, err)
			consume(t, open(t, former), name)
			require.NoError(t, b.DeleteChannel(t.Context(), name, true))
			_, err = ch.QueueDeclare(name, true, false, exclusive, false, nil)
			require.NoError(t, err)
			publish(t, ch, "", name, texts("keep")...)
			require.NoError(t, former.Close())
			require.Equal(t, "keep", string(next(t, consume(t, ch, name)).Body))
		}
	})

	t.Run("if-empty waits for an open publish", func(t *testing.T) {
		ch := b.channel(t)
		declare(t, ch, "raced", nil)
		tx, err := pool.Begin(t.Context())
		require.NoError(t, err)
		defer func() { _ = tx.Rollback(t.Context()) }()
		_, err = tx.Exec(t.Context(), `select leat.publish('raced', '1'::bytea)`)
		require.NoError(t, err)
		deleted := make(chan error, 1)
		go func() { _, err := ch.QueueDelete("raced", false, true, false); deleted <- err }()
		require.Eventually(t, func() (waits bool) {
			err := pool.QueryRow(t.Context(),
				`select exists (select from pg_stat_activity where datname = current_database() and wait_event = 'advisory')`).Scan(&waits)
			return err == nil && waits
		}, timeout, 5*time.Millisecond)
		require.NoError(t, tx.Commit(t.Context()))
		require.ErrorContains(t, <-deleted, "not empty")
		require.Equal(t, 1, ready(t, b, "raced"))
	})

	t.Run("a lease is neither empty nor unused", func(t *testing.T) {
		declare(t, b.channel(t), "leased", nil)
		publish(t, b.channel(t), "", "leased", texts("keep")...)
		_, err := b.Poll(t.Context(), "leased", api.PollRequest{Lease: api.Duration(time.Hour)})
		require.NoError(t, err)
		_, err = b.channel(t).QueueDelete("leased", false, true, false)
		require.ErrorContains(t, err, "not empty")
		_, err = b.channel(t).QueueDelete("leased", true, false, false)
		require.ErrorContains(t, err, "in use")
	})

	t.Run("auto-delete keeps x-expires", func(t *testing.T) {
		_, err := b.channel(t).QueueDeclare("results", true, true, false, false, rabbit.Table{"x-expires": 3_600_000})
		require.NoError(t, err)
		found, err := b.Channel(t.Context(), "results")
		require.NoError(t, err)
		require.Equal(t, new(api.Duration(time.Hour)), found.Policy.DeleteAfter)
	})
}

// Declarations are not left half done, although every first attempt to link a dead-letter or alternate exchange loses
// its database session.
func TestDeclarationsAreWhole(t *testing.T) {
	t.Parallel()
	pool, database := dbtest.BorrowURL(t)
	b := serve(t, database)
	_, err := pool.Exec(t.Context(), `create sequence public.attempts;
		create function public.hang_up() returns trigger language plpgsql as $$ begin
			if nextval('public.attempts') % 2 = 1 then perform pg_terminate_backend(pg_backend_pid()), pg_sleep(60); end if;
			return null;
		end $$;
		create trigger hang_up after insert on leat.events for each row
			when (new.kind in ('link.declared', 'channel.altered')) execute function public.hang_up()`)
	require.NoError(t, err)
	ch := b.channel(t)
	exchange := func(name string, arguments rabbit.Table) {
		require.NoError(t, ch.ExchangeDeclare(name, "fanout", true, false, false, false, arguments))
	}
	declare(t, ch, "jobs", rabbit.Table{"x-dead-letter-exchange": "rest"})
	exchange("rest", nil)
	exchange("orders", rabbit.Table{"alternate-exchange": "rest"})
	declare(t, ch, "kept", nil)
	require.NoError(t, ch.QueueBind("kept", "", "rest", false, nil))

	kept := consume(t, ch, "kept")
	publish(t, ch, "orders", "", texts("unrouted")...)
	require.Equal(t, "unrouted", string(next(t, kept).Body))
	publish(t, ch, "", "jobs", texts("rejected")...)
	require.NoError(t, next(t, consume(t, ch, "jobs")).Reject(false))
	require.Equal(t, "rejected", string(next(t, kept).Body))
}

func TestDeletionCancelsAConsumerWithoutRoom(t *testing.T) {
	t.Parallel()
	servertest.Periodic(t)
	b := start(t)
	for _, shared := range []bool{false, true} {
		ch := b.channel(t)
		declare(t, ch, "q", nil)
		publish(t, ch, "", "q", texts("a", "b")...)
		require.NoError(t, ch.Qos(1, 0, shared))
		cancelled := ch.NotifyCancel(make(chan string, 1))
		next(t, consume(t, ch, "q"))
		must(ch.QueueDelete("q", false, false, false))
		require.Eventually(t, func() bool { return len(cancelled) == 1 }, timeout, timeout/1000)
	}
}

func TestRedeclaredExchangeIsInternalForEarlierPublishers(t *testing.T) {
	t.Parallel()
	b := start(t)
	owner, publisher := b.channel(t), b.channel(t)
	require.NoError(t, owner.ExchangeDeclare("e", "fanout", true, false, false, false, nil))
	publish(t, publisher, "e", "", texts("a")...)
	require.NoError(t, owner.ExchangeDelete("e", false, false))
	require.NoError(t, owner.ExchangeDeclare("e", "fanout", true, false, true, false, nil))
	require.False(t, must(publisher.PublishWithDeferredConfirm("e", "", false, false, texts("b")[0])).Wait())
}
