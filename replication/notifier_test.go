package replication_test

import (
	"context"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/migrations/dbtest"
)

// listener is a running notifier, with its notifications.
type listener struct {
	*eventstore.Notifier
	heard wakes
	stop  func()
}

// listen runs the notifier of a broker, and waits until it listens.
func listen(t *testing.T, address, broker string) *listener {
	t.Helper()
	l := &listener{heard: make(wakes, 10_000)}
	l.Notifier = eventstore.NewNotifier(eventstore.NotifierConfig{
		URL: address, Broker: broker, Logger: quiet, AliveEvery: 100 * time.Millisecond, CrowdLasts: 2 * time.Second,
	})
	l.Subscribe(func(channels ...domain.ChannelID) {
		select {
		case l.heard <- channels:
		default: // the test does not read the notifications
		}
	})
	l.stop = run(t, l.Run)
	l.heard.all(t)
	return l
}

// reaches waits until another broker gets notifications from this one.
func (l *listener) reaches(t *testing.T, other *listener) {
	t.Helper()
	const id domain.ChannelID = 1 << 30
	require.Eventually(t, func() bool {
		l.Committed(id)
		select {
		case channels := <-other.heard:
			return slices.Contains(channels, id)
		case <-time.After(20 * time.Millisecond):
			return false
		}
	}, timeout, time.Millisecond)
}

func TestNotifierListens(t *testing.T) {
	t.Parallel()
	pool, address := dbtest.NewURL(t)
	heard := listen(t, address, "a").heard
	// Invalid channel ids wake no poll and cause no error.
	for _, payload := range []string{"", "hello", "1?", ",", "99999999999", "7", "1,x,2147483647"} {
		notify(t, pool, payload)
	}
	require.Equal(t, []domain.ChannelID{7}, heard.next(t))
	require.Equal(t, []domain.ChannelID{1, 2147483647}, heard.next(t))
}

// Heartbeats do not interrupt the listening.
func TestNotifierMissesNothing(t *testing.T) {
	t.Parallel()
	pool, address := dbtest.NewURL(t)
	a, b := listen(t, address, "a"), listen(t, address, "b")
	a.reaches(t, b)
	b.reaches(t, a)
	for id := range domain.ChannelID(50) {
		a.Committed(1 << 30)
		notify(t, pool, (id + 1).String())
		for _, l := range []*listener{a, b} {
			for heard := l.heard.next(t); heard[0] != id+1; heard = l.heard.next(t) {
				require.Equal(t, []domain.ChannelID{1 << 30}, heard, "every one in order, and no new connection between")
			}
		}
	}
}

func TestNotifierRefusesBadURL(t *testing.T) {
	t.Parallel()
	n := eventstore.NewNotifier(eventstore.NotifierConfig{URL: "postgres://%zz", Logger: quiet})
	require.ErrorContains(t, n.Run(ctx), "parse URL of the notifier")
}

// If its backend is killed, a notifier listens again. It wakes all channels, because it
// may have missed notifications. It can still notify other brokers.
func TestNotifierReconnectsWhenKilled(t *testing.T) {
	t.Parallel()
	pool, address := dbtest.NewURL(t)
	a, b := listen(t, address, "a"), listen(t, address, "b")
	for range 3 {
		require.True(t, ask[bool](t, pool, `
			select bool_and(pg_terminate_backend(pid)) from pg_stat_activity
			where application_name = 'leat notifier' and datname = current_database()`))
		a.heard.all(t)
		b.heard.all(t)
		notify(t, pool, "7")
		heard := b.heard.next(t)
		for slices.Equal(heard, []domain.ChannelID{1 << 30}) { // listener.reaches notifies repeatedly, so skip late duplicates
			heard = b.heard.next(t)
		}
		require.Equal(t, []domain.ChannelID{7}, heard)
		a.reaches(t, b)
		for len(b.heard) > 0 {
			<-b.heard
		}
	}
}

// While a connection is dead without an error, a waiting poll needs up to a second. The
// notifier notices this, and works again after the connection does.
func TestNotifierReconnectsWhenSilenced(t *testing.T) {
	t.Parallel()
	pool := dbtest.New(t)
	way, address := newProxy(t, pool)
	l := listen(t, address, "a")
	broker := commands.New(commands.Config{Pool: pool, Logger: quiet, Notifier: l.Notifier})
	run(t, broker.Run)
	_, _, err := broker.DeclareChannel(ctx, "test", commands.ChannelSpec{Name: "q"})
	require.NoError(t, err)

	// receive publishes through SQL, so only the notifier can wake the poll.
	receive := func() {
		t.Helper()
		got := make(chan []commands.Delivery, 1)
		waiting, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		go func() {
			deliveries, err := broker.Poll(waiting, commands.PollRequest{Queue: "q", Max: 1, Wait: timeout})
			assert.NoError(t, err)
			got <- deliveries
		}()
		_, err := pool.Exec(ctx, `select leat.publish('q', 'x')`)
		require.NoError(t, err)
		require.Len(t, <-got, 1)
	}
	way.Silence()
	receive()
	require.Empty(t, l.heard, "nothing can have been heard")
	way.Speak()
	l.heard.all(t)
	receive()
	require.Len(t, l.heard.next(t), 1)
}

// A publish in an application's own transaction wakes a waiting poll after the commit, and
// not before.
func TestSQLPublishWakes(t *testing.T) {
	t.Parallel()
	pool, address := dbtest.NewURL(t)
	broker := commands.New(commands.Config{Pool: pool, Logger: quiet})
	run(t, broker.Run)
	channel, _, err := broker.DeclareChannel(ctx, "test", commands.ChannelSpec{Name: "q"})
	require.NoError(t, err)
	heard := listen(t, address, "a").heard

	tx, err := pool.Begin(ctx)
	require.NoError(t, err)
	_, err = tx.Exec(ctx, `select leat.publish('q', 'x')`)
	require.NoError(t, err)
	notify(t, pool, "999")
	require.Equal(t, []domain.ChannelID{999}, heard.next(t), "not before the commit")
	require.NoError(t, tx.Commit(ctx))
	require.Equal(t, []domain.ChannelID{channel.ID}, heard.next(t))
	_, err = pool.Exec(ctx, `do $$ begin perform leat.publish('q', 'y'); raise exception 'no'; end $$`)
	require.Error(t, err)
	notify(t, pool, "999")
	require.Equal(t, []domain.ChannelID{999}, heard.next(t), "not after a rollback")
}

// A dead letter wakes a poll that waits for its copy.
func TestDeadLetterCopiesWake(t *testing.T) {
	t.Parallel()
	pool, address := dbtest.NewURL(t)
	broker := commands.New(commands.Config{Pool: pool, Logger: quiet})
	run(t, broker.Run)
	target, _, err := broker.DeclareChannel(ctx, "test", commands.ChannelSpec{Name: "dead"})
	require.NoError(t, err)
	_, _, err = broker.DeclareChannel(ctx, "test", commands.ChannelSpec{Name: "q", Policy: commands.PolicyPatch{DeadLetterTo: new("dead")}})
	require.NoError(t, err)
	_, err = broker.Publish(ctx, commands.PublishRequest{Channel: "q", Messages: make([]commands.Message, 1)})
	require.NoError(t, err)
	got, err := broker.Poll(ctx, commands.PollRequest{Queue: "q", Max: 1})
	require.NoError(t, err)
	heard := listen(t, address, "a").heard
	_, err = broker.Nack(ctx, commands.NackRequest{
		SettleRequest: commands.SettleRequest{Queue: "q", Receipts: []string{got[0].Receipt.String()}}, Action: commands.DeadLetterAction,
	})
	require.NoError(t, err)
	require.Equal(t, []domain.ChannelID{target.ID}, heard.next(t))
}

// A notifier stops at once, also if it cannot connect, or has many notifications to send.
func TestNotifierEnds(t *testing.T) {
	t.Parallel()
	pool := dbtest.New(t)
	_, address := newProxy(t, pool)
	way, silent := newProxy(t, pool)
	way.Silence()
	for _, url := range []string{address, silent, "postgres://127.0.0.1:1/x"} {
		ending, cancel := context.WithCancel(ctx)
		n := eventstore.NewNotifier(eventstore.NotifierConfig{URL: url, Logger: quiet})
		n.Subscribe(func(channels ...domain.ChannelID) {
			if channels[0] == eventstore.AnyChannel {
				cancel()
			}
		})
		time.AfterFunc(50*time.Millisecond, cancel)
		for id := range domain.ChannelID(5000) {
			n.Committed(id + 1)
		}
		require.NoError(t, n.Run(ending))
		require.ErrorIs(t, ending.Err(), context.Canceled)
		n.Committed(1) // has no effect once the notifier has stopped
	}
}

// subscribe listens with a plain connection, to read the payloads.
func subscribe(t *testing.T, pool *pgxpool.Pool) (next func() string) {
	t.Helper()
	conn, err := pool.Acquire(ctx)
	require.NoError(t, err)
	t.Cleanup(conn.Release)
	_, err = conn.Exec(ctx, "listen leat; listen leat_brokers")
	require.NoError(t, err)
	return func() string {
		t.Helper()
		waiting, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		n, err := conn.Conn().WaitForNotification(waiting)
		require.NoError(t, err)
		return n.Payload
	}
}

// A single broker sends no notifications. With several brokers, a notification stays
// below the limit of 8,000 bytes for any number of channels. Commits at the same time share
// a notification.
func TestNotifierShares(t *testing.T) {
	t.Parallel()
	pool, address := dbtest.NewURL(t)
	next := subscribe(t, pool)
	a := listen(t, address, "a")
	a.Committed(1)
	notify(t, pool, "end")
	require.Equal(t, "end", next())

	b := listen(t, address, "b")
	a.reaches(t, b)
	for heard := ""; heard != "end"; heard = next() {
		notify(t, pool, "end")
	}
	const channels, first = 1500, 2_000_000_000
	for id := range domain.ChannelID(channels) {
		a.Committed(first + id)
	}
	told, notifications := 0, 0
	for told < channels {
		payload := next()
		require.Less(t, len(payload), 8000)
		if payload != "end" {
			notifications++
			told += 1 + strings.Count(payload, ",")
		}
		if payload == "0" { // 0 means any channel
			break
		}
	}
	require.Less(t, notifications, channels/10)
}

// A broker adds itself to leat.brokers, and removes itself when it stops. Other brokers
// remove a dead broker later. A user may empty the table at any time.
func TestBrokersEnterThemselves(t *testing.T) {
	t.Parallel()
	pool, address := dbtest.NewURL(t)
	exec(t, pool, `
		insert into leat.brokers (id, looks, since, until)
		values ('died long ago', false, now(), now() - interval '2 min'), ('died', false, now(), now() - interval '5 s')`)
	brokers := func(want string) {
		t.Helper()
		require.Eventually(t, func() bool {
			return ask[string](t, pool, `select coalesce(string_agg(b.id, ', ' order by b.id), '') from leat.brokers b`) == want
		}, timeout, 5*time.Millisecond, want)
	}
	a := listen(t, address, "a")
	brokers("a, died")
	exec(t, pool, `update leat.brokers set until = now() + interval '1 year' where id = 'died'`)
	require.Eventually(t, func() bool {
		return ask[bool](t, pool, `select until < now() + interval '2 min' from leat.brokers where id = 'died'`)
	}, timeout, 5*time.Millisecond, "a heartbeat from a clock that was ahead keeps a dead broker alive")
	exec(t, pool, `truncate leat.brokers`)
	brokers("a")
	a.stop()
	brokers("")
}

// SQL callers do not block each other. If there are many, they stop sending notifications, and the brokers poll
// frequently instead.
func TestManySQLCallers_Long(t *testing.T) {
	t.Parallel()
	pool, address := dbtest.NewURL(t)
	n := startNode(t, pool, address, "a")
	_, _, err := n.DeclareChannel(ctx, "test", commands.ChannelSpec{Name: "q"})
	require.NoError(t, err)
	publish := func() error {
		_, err := pool.Exec(ctx, `select leat.publish('q', 'x')`)
		return err
	}
	for range 2 { // a burst of notifications switches the broker to polling, and it switches back itself
		require.Eventually(t, func() bool {
			exec(t, pool, `do $$ begin for i in 1..50 loop perform pg_notify('leat', i::text); end loop; end $$`)
			return ask[bool](t, pool, `select looks from leat.brokers`)
		}, timeout, time.Millisecond)
		n.wakesAt(t, publish)
		require.Eventually(t, func() bool { return !ask[bool](t, pool, `select looks from leat.brokers`) }, timeout, time.Millisecond)
		n.wakesAt(t, publish)
	}
}

// Slow commits keep the rate of notifications low, because NOTIFY's lock makes them take turns. The broker notices the queue at that
// lock instead. A lone caller is no reason to stop notifying.
func TestSQLCallersThatQueueStopNotifying_System(t *testing.T) {
	t.Parallel()
	server := dbtest.Cluster(t, map[string]string{"fsync": "on", "commit_siblings": "0"})
	pool, err := pgxpool.New(ctx, server.URL()+"&pool_max_conns=8")
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	n := startNode(t, pool, server.URL(), "a")
	_, _, err = n.DeclareChannel(ctx, "test", commands.ChannelSpec{Name: "q"})
	require.NoError(t, err)
	publish := func() error {
		_, err := pool.Exec(ctx, `select set_config('commit_delay', '50000', true), leat.publish('q', 'x')`)
		return err
	}
	stoppedNotifying := func() bool { return ask[bool](t, pool, `select looks from leat.brokers`) }
	for range 8 {
		require.NoError(t, publish())
		require.False(t, stoppedNotifying())
	}
	busy, stop := context.WithCancel(ctx)
	var callers sync.WaitGroup
	defer callers.Wait()
	defer stop()
	for range 4 {
		callers.Go(func() {
			for busy.Err() == nil && assert.NoError(t, publish()) {
			}
		})
	}
	require.Eventually(t, stoppedNotifying, timeout, 10*time.Millisecond)
}

// node is a broker with its notifier.
type node struct {
	*listener
	*commands.Broker
}

func startNode(t *testing.T, pool *pgxpool.Pool, address, id string) *node {
	t.Helper()
	n := &node{listener: listen(t, address, id)}
	n.Broker = commands.New(commands.Config{Pool: pool, Logger: quiet, Notifier: n.Notifier})
	run(t, n.Broker.Run)
	return n
}

// A publish by a broker or a SQL caller wakes a poll that waits at another broker.
func TestBrokersWakeEachOther(t *testing.T) {
	t.Parallel()
	pool, address := dbtest.NewURL(t)
	a, b := startNode(t, pool, address, "a"), startNode(t, pool, address, "b")
	a.reaches(t, b.listener)
	_, _, err := a.DeclareChannel(ctx, "test", commands.ChannelSpec{Name: "q"})
	require.NoError(t, err)
	b.wakesAt(t, func() error {
		_, err := a.Publish(ctx, commands.PublishRequest{Channel: "q", Messages: []commands.Message{{Payload: []byte("x")}}})
		return err
	})
	b.wakesAt(t, func() error {
		_, err := pool.Exec(ctx, `select leat.publish('q', 'x')`)
		return err
	})
}

// wakesAt publishes while a poll waits. Polls recheck by themselves after a second, so most notified polls must return
// well before that.
func (n *node) wakesAt(t *testing.T, publish func() error) {
	t.Helper()
	var woken int
	for range 5 {
		got := make(chan time.Time, 1)
		var receipt domain.Receipt
		waiting, cancel := context.WithTimeout(ctx, timeout)
		go func() {
			deliveries, err := n.Poll(waiting, commands.PollRequest{Queue: "q", Max: 1, Wait: timeout})
			if assert.NoError(t, err) && assert.Len(t, deliveries, 1) {
				receipt = deliveries[0].Receipt
			}
			got <- time.Now()
		}()
		_, err := n.Poll(ctx, commands.PollRequest{Queue: "q", Max: 1}) // this round trip gives the other poll time to start waiting
		require.NoError(t, err)
		require.NoError(t, publish())
		published := time.Now()
		if (<-got).Sub(published) < 500*time.Millisecond {
			woken++
		}
		cancel()
		_, err = n.Ack(ctx, commands.SettleRequest{Queue: "q", Receipts: []string{receipt.String()}})
		require.NoError(t, err)
	}
	require.GreaterOrEqual(t, woken, 3)
}
