package integration_test

import (
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/pubsub"
	"leat/migrations/dbtest"
)

// A message may come several times, and its handler may fail at any point. Its effects
// still happen once.
func TestInboxExactlyOnce(t *testing.T) {
	t.Parallel()
	random := dbtest.Random(t)
	pool := dbtest.Borrow(t)
	leat := newBroker(t, pool).client(t)
	_, err := pool.Exec(t.Context(), "create schema shop; create table shop.effects (message text)")
	require.NoError(t, err)
	inbox, err := pubsub.NewInbox(pool, pubsub.InboxConfig{Table: "shop.inbox", Consumer: "billing"})
	require.NoError(t, err)
	require.NoError(t, inbox.Create(t.Context()))
	require.NoError(t, inbox.Create(t.Context()))

	const count = 60
	handle := inbox.Handler(func(msg *message.Message, tx pgx.Tx) error {
		if _, err := tx.Exec(msg.Context(), "insert into shop.effects values ($1)", msg.UUID); err != nil {
			return err
		}
		if random.IntN(4) == 0 {
			return errors.New("undone")
		}
		return nil
	})
	pub := publisher(t, leat, pubsub.Topics{})
	for n := range count {
		msg := message.NewMessage(fmt.Sprint(n), nil)
		require.NoError(t, pub.Publish("q", msg, msg)) // the same message twice
	}
	messages := subscribe(t, leat, "q", pubsub.SubscriberConfig{Concurrency: 8})
	var workers sync.WaitGroup
	acked := make(chan struct{}, 2*count)
	for range 8 {
		workers.Go(func() {
			for msg := range messages {
				if handle(msg) != nil || random.IntN(4) == 0 { // some acks are lost
					msg.Nack()
					continue
				}
				msg.Ack()
				acked <- struct{}{}
			}
		})
	}
	for range 2 * count {
		select {
		case <-acked:
		case <-time.After(timeout):
			t.Fatal("messages are missing")
		}
	}
	var rows, distinct int
	require.NoError(t, pool.QueryRow(t.Context(), "select count(*), count(distinct message) from shop.effects").Scan(&rows, &distinct))
	require.Equal(t, count, rows)
	require.Equal(t, count, distinct)

	pruned, err := inbox.Prune(t.Context(), time.Hour)
	require.NoError(t, err)
	require.Zero(t, pruned)
	pruned, err = inbox.Prune(t.Context(), 0)
	require.NoError(t, err)
	require.EqualValues(t, count, pruned)
}

// Two consumers share a table. For a message without a UUID, the inbox uses Leat's message
// id.
func TestInboxIDs(t *testing.T) {
	t.Parallel()
	pool := dbtest.Borrow(t)
	leat := newBroker(t, pool).client(t)
	pub, messages := publisher(t, leat, pubsub.Topics{}), subscribe(t, leat, "q", pubsub.SubscriberConfig{})
	require.NoError(t, pub.Publish("q", message.NewMessage("", nil)))
	msg := next(t, messages)
	for _, consumer := range []string{"a", "b"} {
		inbox, err := pubsub.NewInbox(pool, pubsub.InboxConfig{Consumer: consumer})
		require.NoError(t, err)
		require.NoError(t, inbox.Create(t.Context()))
		effects := 0
		handle := inbox.Handler(func(*message.Message, pgx.Tx) error {
			effects++
			return nil
		})
		require.NoError(t, handle(msg))
		require.NoError(t, handle(msg))
		require.Equal(t, 1, effects)
		require.ErrorContains(t, handle(message.NewMessage("", nil)), "neither a UUID")
	}
	_, err := pubsub.NewInbox(pool, pubsub.InboxConfig{})
	require.Error(t, err)
	_, err = pubsub.NewInbox(nil, pubsub.InboxConfig{Consumer: "a"})
	require.Error(t, err)
}

// The inbox skips a republished message as already processed, whether or not it has a UUID, as the client libraries'
// inboxes do.
func TestInboxPassesRepublishedMessages(t *testing.T) {
	t.Parallel()
	pool := dbtest.Borrow(t)
	leat := newBroker(t, pool).client(t)
	require.NoError(t, publisher(t, leat, pubsub.Topics{}).Publish("q", message.NewMessage("uuid", nil), message.NewMessage("", nil)))
	_, err := pool.Exec(t.Context(), "select leat.publish('q', '1'::json)")
	require.NoError(t, err)
	_, err = leat.Republish(t.Context(), api.RepublishRequest{Source: "q", Target: "q"}, nil)
	require.NoError(t, err)
	inbox, err := pubsub.NewInbox(pool, pubsub.InboxConfig{Consumer: "a"})
	require.NoError(t, err)
	require.NoError(t, inbox.Create(t.Context()))
	process := func(messages <-chan *message.Message) (effects int) {
		for range 6 {
			msg := next(t, messages)
			require.NoError(t, inbox.Handler(func(*message.Message, pgx.Tx) error { effects++; return nil })(msg))
			msg.Ack()
		}
		return effects
	}
	queue := subscribe(t, leat, "q", pubsub.SubscriberConfig{})
	require.Equal(t, 3, process(queue))

	for topic, config := range map[string]pubsub.SubscriberConfig{"queue": {}, "stream": {Topics: pubsub.Topics{Kind: pubsub.Streams}}} {
		messages := subscribe(t, leat, topic, config)
		_, err = leat.Republish(t.Context(), api.RepublishRequest{Source: "q", Target: topic}, nil)
		require.NoError(t, err)
		require.Equal(t, 2, process(messages), "without a UUID, a message is processed once in each channel")
	}

	for _, again := range []bool{true, false} {
		_, err = leat.Republish(t.Context(), api.RepublishRequest{Source: "q", Target: "q", Again: again}, nil)
		require.NoError(t, err)
	}
	require.Equal(t, 3, process(queue), "a recall repeats each effect once")

	// In a second log, the same ids are other messages. A UUID stays the same message.
	other := newBroker(t, dbtest.Borrow(t)).client(t)
	messages := []*message.Message{message.NewMessage("uuid", nil)}
	for range 5 {
		messages = append(messages, message.NewMessage("", nil))
	}
	_, err = pool.Exec(t.Context(), "insert into leat_inbox select 'a', generate_series(1, 1000) on conflict do nothing")
	require.NoError(t, err)
	require.NoError(t, publisher(t, other, pubsub.Topics{}).Publish("q", messages...))
	require.Equal(t, 5, process(subscribe(t, other, "q", pubsub.SubscriberConfig{})))
}
