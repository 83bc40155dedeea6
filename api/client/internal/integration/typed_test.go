package integration_test

import (
	"bytes"
	"context"
	"database/sql"
	"log/slog"
	"math"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/api/client/pgtx"
	"leat/api/client/projection"
	"leat/api/internal/servertest"
	"leat/api/server"
	"leat/eventstore/domain"
	"leat/migrations/dbtest"
)

type typedOrder struct {
	Total  int    `json:"total"`
	Coupon string `json:"coupon,omitempty"`
}

func publishValue(t *testing.T, c *client.Client, channel, key string, value any) domain.MessageID {
	t.Helper()
	published, err := c.PublishValue(t.Context(), channel, key, value)
	require.NoError(t, err)
	return published.MessageID
}

func TestTypedConsumer(t *testing.T) {
	t.Parallel()
	c := setup(t)
	_, err := c.DeclareChannel(t.Context(), "q", api.ChannelSpec{})
	require.NoError(t, err)
	_, err = c.PublishValue(t.Context(), "q", "", math.NaN())
	require.ErrorContains(t, err, "encode payload")
	publishValue(t, c, "q", "ann", typedOrder{Total: 1, Coupon: "spring"})
	bad := publishValue(t, c, "q", "bob", map[string]string{"total": "many"})
	publishValue(t, c, "q", "eve", typedOrder{Total: 2})

	var log bytes.Buffer
	config := client.ConsumeConfig{Logger: slog.New(slog.NewTextHandler(&log, nil))}
	got := map[string]typedOrder{}
	require.NoError(t, c.Consume(t.Context(), "q", config, client.Typed(func(_ context.Context, d api.Delivery, order typedOrder) error {
		got[d.RoutingKey] = order
		if order.Total == 2 {
			return client.ErrStop
		}
		return nil
	})))
	require.Equal(t, map[string]typedOrder{"ann": {Total: 1, Coupon: "spring"}, "eve": {Total: 2}}, got)
	require.Contains(t, log.String(), "decode payload: ")

	page, err := c.DeadLetters(t.Context(), "q", client.DeadLettersFilter{})
	require.NoError(t, err)
	require.Len(t, page.DeadLetters, 1)
	letter := page.DeadLetters[0]
	require.Equal(t, bad, letter.MessageID)
	require.Equal(t, 1, letter.Attempts)
	require.Equal(t, "PayloadError", letter.ErrorClass)
	require.Regexp(t, "^decode payload: .*total", letter.Detail)
}

// Each reader skips the erased message, and fails at one whose payload is merely empty.
func TestTypedReadersOfAStream(t *testing.T) {
	t.Parallel()
	pool := dbtest.Borrow(t)
	c := connect(t, servertest.Start(t, server.Config{DatabaseURL: dbtest.URL(pool)}).URL)
	_, err := c.DeclareChannel(t.Context(), "s", api.ChannelSpec{Kind: "stream"})
	require.NoError(t, err)
	erased := publishValue(t, c, "s", "ann", typedOrder{Total: 1})
	publishValue(t, c, "s", "bob", typedOrder{Total: 2})
	publishValue(t, c, "s", "eve", []byte{})
	_, err = c.Erase(t.Context(), api.EraseRequest{MessageIDs: []domain.MessageID{erased}, Reason: "on request"}, nil)
	require.NoError(t, err)
	db := stdlib.OpenDBFromPool(pool)
	defer db.Close()

	var got []typedOrder
	readers := map[string]func(ctx context.Context, point string) error{
		"subscriber": func(ctx context.Context, point string) error {
			return c.Subscribe(ctx, "s", client.SubscribeConfig{Point: point}, client.Typed(func(_ context.Context, _ client.Message, order typedOrder) error {
				got = append(got, order)
				return nil
			}))
		},
		"pgx": func(ctx context.Context, point string) error {
			config := projection.Config{Stream: "s", Point: point, MaxBatch: 1}
			return projection.Run(ctx, c, pool, config, projection.Typed(collectOrders[pgx.Tx](&got)))
		},
		"sql": func(ctx context.Context, point string) error {
			config := projection.Config{Stream: "s", Point: point, MaxBatch: 1}
			return projection.RunSQL(ctx, c, pgtx.SQL(db), config, projection.Typed(collectOrders[*sql.Tx](&got)))
		},
	}
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	for point, read := range readers {
		got = nil
		_, err = c.DeclarePoint(ctx, "s", point, api.PointSpec{From: "earliest"})
		require.NoError(t, err)
		_, err = c.AlterPoint(ctx, "s", point, api.PointPatch{MaxAttempts: new(1)})
		require.NoError(t, err)
		require.ErrorContains(t, read(ctx, point), "decode payload: ", point)
		require.Equal(t, []typedOrder{{Total: 2}}, got, point)
	}
}

func collectOrders[Tx any](orders *[]typedOrder) func(context.Context, Tx, client.Message, typedOrder) error {
	return func(_ context.Context, _ Tx, _ client.Message, order typedOrder) error {
		*orders = append(*orders, order)
		return nil
	}
}
