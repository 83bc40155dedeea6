package integration_test

import (
	"testing"

	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/stretchr/testify/require"

	"leat/api/client/pgtx"
	"leat/api/pubsub"
	"leat/migrations/dbtest"
)

// This is the guide's replacement for Watermill's Forwarder.
func TestPublishInTransaction(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	pool := dbtest.Borrow(t)
	leat := newBroker(t, pool).client(t)
	messages := subscribe(t, leat, "orders", pubsub.SubscriberConfig{})
	committed := message.NewMessage("committed", []byte("not JSON"))
	committed.Metadata.Set("name", "OrderPlaced")
	for _, msg := range []*message.Message{message.NewMessage("rolled back", nil), committed} {
		tx, err := pool.Begin(ctx)
		require.NoError(t, err)
		m, err := pubsub.DefaultMarshaler{}.Marshal("orders", msg)
		require.NoError(t, err)
		_, err = pgtx.Publish(ctx, leat, tx, "orders", m)
		require.NoError(t, err)
		end := tx.Rollback
		if msg == committed {
			end = tx.Commit
		}
		require.NoError(t, end(ctx))
	}
	got := next(t, messages)
	got.Ack()
	require.True(t, committed.Equals(got), "%+v", got)
}
