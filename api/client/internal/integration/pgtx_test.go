package integration_test

import (
	"context"
	"database/sql"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/api/client/pgtx"
	"leat/api/internal/servertest"
	"leat/api/server"
	"leat/eventstore/domain"
	"leat/migrations/dbtest"
)

// Outside a transaction, the message would be stored whatever becomes of the application's data.
func TestAPoolIsRefused(t *testing.T) {
	t.Parallel()
	for _, wrong := range []pgtx.Tx{new(sql.DB), new(sql.Conn), (*sql.Tx)(nil), nil} {
		_, err := pgtx.PublishIn(t.Context(), nil, wrong, "q", api.Message{})
		require.ErrorContains(t, err, "pass a transaction")
		_, err = pgtx.CancelIn(t.Context(), wrong, "q", "key")
		require.ErrorContains(t, err, "pass a transaction")
	}
}

func TestPublishInTransaction(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	pool, url := dbtest.BorrowURL(t)
	leat, err := client.New(servertest.Start(t, server.Config{DatabaseURL: url}).URL, client.Options{})
	require.NoError(t, err)
	defer leat.Close()
	_, err = leat.DeclareChannel(ctx, "q", api.ChannelSpec{})
	require.NoError(t, err)
	publish := func(ctx context.Context, m api.Message) (id domain.MessageID, err error) {
		err = pgx.BeginFunc(ctx, pool, func(tx pgx.Tx) (err error) {
			id, err = pgtx.Publish(ctx, leat, tx, "q", m)
			return err
		})
		return id, err
	}
	stored := func(id domain.MessageID) api.StoredMessage {
		m, err := leat.Message(ctx, id)
		require.NoError(t, err)
		return m
	}

	// What a handler publishes has the handler's message as its cause.
	cause, err := publish(ctx, api.Message{Payload: []byte("1")})
	require.NoError(t, err)
	var effect domain.MessageID
	require.NoError(t, leat.Consume(ctx, "q", client.ConsumeConfig{Prefetch: 1}, func(ctx context.Context, _ api.Delivery) error {
		effect, err = publish(ctx, api.Message{Payload: []byte("2"), Delay: api.Duration(time.Hour), TTL: api.Duration(2 * time.Hour)})
		return client.ErrStop
	}))
	require.NoError(t, err)
	m := stored(effect)
	require.Equal(t, []domain.MessageID{cause}, m.CausedBy)
	require.WithinDuration(t, m.PublishedAt.Add(time.Hour), *m.DueAt, time.Minute)
	require.WithinDuration(t, m.PublishedAt.Add(2*time.Hour), *m.ExpiresAt, time.Minute)

	// Publishing in a transaction stores the same message as publishing over HTTP.
	later := time.Now().Add(time.Hour).Truncate(time.Second)
	for _, m := range []api.Message{
		{Payload: []byte(`{"a": "\\x41"}`), RoutingKey: "k", Headers: []byte(`{"h":1}`), Priority: 3, DeliverAt: &later, CausedBy: []domain.MessageID{cause, effect}},
		{PayloadBase64: []byte{0, 255}, ExpiresAt: &later},
		{PayloadBase64: []byte{}, ContentType: "text/plain"},
		{Payload: []byte("[1]"), PayloadBase64: []byte("[ 1 ]\n")},
	} {
		id, err := publish(ctx, m)
		require.NoError(t, err)
		other, err := leat.Publish(ctx, "q", m)
		require.NoError(t, err)
		want, got := stored(other.MessageID), stored(id)
		want.MessageID, want.OriginMessageID, want.PublishedAt = id, id, got.PublishedAt
		require.Equal(t, want, got)
	}
	for _, bad := range []api.Message{
		{},
		{Payload: []byte("1"), PayloadBase64: []byte("2")},
		{Payload: []byte("{")},
		{Payload: []byte("1"), TTL: api.Duration(-time.Hour)},
		{Payload: []byte("1"), Delay: 1, DeliverAt: &later},
		{Payload: []byte("1"), ExpectedVersion: new(int64)},
	} {
		_, err := publish(ctx, bad)
		require.Error(t, err)
	}

	db := stdlib.OpenDBFromPool(pool)
	defer db.Close()
	tx, err := db.BeginTx(ctx, nil)
	require.NoError(t, err)
	id, err := pgtx.PublishSQL(ctx, leat, tx, "q", api.Message{Payload: []byte("1"), DedupID: "once"})
	require.NoError(t, err)
	again, err := pgtx.PublishSQL(ctx, leat, tx, "q", api.Message{Payload: []byte("1"), DedupID: "once"})
	require.NoError(t, err)
	require.Equal(t, id, again)
	cancelled, err := pgtx.CancelSQL(ctx, tx, "q", "k")
	require.NoError(t, err)
	require.EqualValues(t, 2, cancelled)
	require.NoError(t, tx.Rollback())
	_, err = leat.Message(ctx, id)
	require.ErrorContains(t, err, string(domain.MessageNotFound))

	require.NoError(t, pgx.BeginFunc(ctx, pool, func(tx pgx.Tx) (err error) {
		cancelled, err = pgtx.Cancel(ctx, tx, "q", "k")
		return err
	}))
	require.EqualValues(t, 2, cancelled, "the rollback has kept them")
	cancelled, err = leat.Cancel(ctx, "q", "k")
	require.NoError(t, err)
	require.Zero(t, cancelled)
}
