package integration_test

import (
	"context"
	"encoding/json"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/api/client/inbox"
	"leat/api/client/projection"
	"leat/api/internal/servertest"
	"leat/api/server"
	"leat/migrations/dbtest"
)

type saleOf[T any] struct{ Total T }

func addSale[T any](ctx context.Context, tx pgx.Tx, m client.Message, sale saleOf[T]) error {
	_, err := tx.Exec(ctx, "insert into public.sales values ($1, $2)", m.RoutingKey, sale.Total)
	return err
}

// The steps of "Applying parked messages" in docs/guides/read-models.md complete the read model.
func TestApplyParkedMessage(t *testing.T) {
	t.Parallel()
	pool, url := dbtest.BorrowURL(t)
	leat, err := client.New(servertest.Start(t, server.Config{DatabaseURL: url}).URL, client.Options{})
	require.NoError(t, err)
	defer leat.Close()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	_, err = pool.Exec(ctx, "create table public.sales (customer text, total integer)")
	require.NoError(t, err)
	total := func() (sum int) {
		require.NoError(t, pool.QueryRow(ctx, "select sum(total) from public.sales where customer = 'ann'").Scan(&sum))
		return sum
	}

	_, err = leat.DeclareChannel(ctx, "sales", api.ChannelSpec{Kind: "stream"})
	require.NoError(t, err)
	_, err = leat.DeclareChannel(ctx, "parked", api.ChannelSpec{})
	require.NoError(t, err)
	_, err = leat.DeclarePoint(ctx, "sales", "totals", api.PointSpec{From: "earliest"})
	require.NoError(t, err)
	_, err = leat.AlterPoint(ctx, "sales", "totals", api.PointPatch{MaxAttempts: new(1), ParkIn: new("parked")})
	require.NoError(t, err)
	for _, sale := range []string{`{"total":"8"}`, `{"total":42}`} {
		_, err = leat.Publish(ctx, "sales", api.Message{RoutingKey: "ann", Payload: []byte(sale)})
		require.NoError(t, err)
	}

	config := projection.Config{Stream: "sales", Point: "totals", Table: "public.offsets"}
	require.NoError(t, projection.Run(ctx, leat, pool, config, projection.Typed(func(ctx context.Context, tx pgx.Tx, m client.Message, sale saleOf[int]) error {
		if err := addSale(ctx, tx, m, sale); err != nil {
			return err
		}
		return client.ErrStop
	})))
	require.Equal(t, 42, total())

	applied, err := inbox.New("parked", "public.inbox")
	require.NoError(t, err)
	require.NoError(t, applied.Create(ctx, pool))
	require.NoError(t, leat.Consume(ctx, "parked", client.ConsumeConfig{}, client.Typed(func(ctx context.Context, parked api.Delivery, sale saleOf[json.Number]) error {
		m := client.Message{StreamMessage: api.StreamMessage{RoutingKey: parked.RoutingKey, Content: parked.Content}}
		_, err := applied.OnceDelivery(ctx, pool, parked, "", func(tx pgx.Tx) error { return addSale(ctx, tx, m, sale) })
		if err != nil {
			return err
		}
		return client.ErrStop
	})))
	require.Equal(t, 50, total())
}
