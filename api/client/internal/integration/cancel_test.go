package integration_test

import (
	"context"
	"errors"
	"slices"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/api/client/projection"
	"leat/api/internal/servertest"
	"leat/api/server"
	"leat/migrations/dbtest"
)

const backlogSize = 60

// declareBacklog fills a new channel with messages of one key.
func declareBacklog(t *testing.T, c *client.Client, name string, spec api.ChannelSpec) {
	t.Helper()
	_, err := c.DeclareChannel(t.Context(), name, spec)
	require.NoError(t, err)
	messages := slices.Repeat([]api.Message{{RoutingKey: "k", Payload: []byte("0")}}, backlogSize)
	_, err = c.PublishBatch(t.Context(), name, client.Batch{Messages: messages})
	require.NoError(t, err)
}

// cutOff returns a context that ends once count has been told of ten messages. Any later call of count fails the test.
func cutOff(t *testing.T) (ctx context.Context, count func(messages int) error, total *int) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	t.Cleanup(cancel)
	total = new(0)
	return ctx, func(messages int) error {
		assert.NoError(t, ctx.Err(), "a handler began after %d messages", *total)
		*total += messages
		if *total >= 10 {
			cancel()
		}
		return nil
	}, total
}

func TestNoHandlerAfterCancel(t *testing.T) {
	t.Parallel()
	pool := dbtest.Borrow(t)
	c := connect(t, servertest.Start(t, server.Config{DatabaseURL: dbtest.URL(pool)}).URL)
	declareBacklog(t, c, "s", api.ChannelSpec{Kind: "stream"})
	requireCommitted := func(t *testing.T, name string, want int) {
		point, err := c.Point(t.Context(), "s", name)
		require.NoError(t, err)
		require.EqualValues(t, want, point.Next)
	}
	failure := errors.New("the batch failed")

	for _, config := range []client.SubscribeConfig{
		{Point: "single", MaxBatch: 1},
		{Point: "batches", MaxBatch: 5},
		{Point: "concurrent", Concurrency: 4},
		{Point: "retries", ReportFailures: true},
	} {
		t.Run(config.Point, func(t *testing.T) {
			ctx, count, total := cutOff(t)
			config.From = "earliest"
			require.NoError(t, c.SubscribeBatches(ctx, "s", config, func(_ context.Context, batch []client.Message) error {
				if config.ReportFailures && len(batch) > 1 {
					return failure
				}
				return count(len(batch))
			}))
			ctx, _, _ = cutOff(t)
			require.NoError(t, c.Subscribe(ctx, "s", config, func(_ context.Context, m client.Message) error {
				assert.EqualValues(t, *total, m.Offset, "the next reader begins at the cut-off")
				return client.ErrStop
			}))
		})
	}

	t.Run("a batch that fails is not retried", func(t *testing.T) {
		ctx, count, _ := cutOff(t)
		config := client.SubscribeConfig{Point: "fails", From: "earliest", ReportFailures: true}
		require.NoError(t, c.SubscribeBatches(ctx, "s", config, func(context.Context, []client.Message) error {
			return errors.Join(count(backlogSize), failure)
		}))
		requireCommitted(t, "fails", 0)
	})

	t.Run("a projector whose query is cancelled ends cleanly", func(t *testing.T) {
		ctx, count, _ := cutOff(t)
		config := projection.Config{Stream: "s", Point: "cancelled", Table: "public.offsets"}
		require.NoError(t, projection.Run(ctx, c, pool, config, func(_ context.Context, tx pgx.Tx, _ client.Message) error {
			assert.NoError(t, count(1))
			_, err := tx.Exec(ctx, "select 1")
			return err
		}))
		requireCommitted(t, "cancelled", 0)
	})

	t.Run("projector", func(t *testing.T) {
		_, err := pool.Exec(t.Context(), "create table public.applied (n bigint primary key)")
		require.NoError(t, err)
		config := projection.Config{Stream: "s", Point: "projector", Table: "public.offsets"}
		for _, want := range []int{10, 20} {
			ctx, count, _ := cutOff(t)
			require.NoError(t, projection.Run(ctx, c, pool, config, func(ctx context.Context, tx pgx.Tx, m client.Message) error {
				_, err := tx.Exec(ctx, "insert into public.applied values ($1)", int64(m.Offset))
				return errors.Join(err, count(1))
			}))
			var applied int
			require.NoError(t, pool.QueryRow(t.Context(), "select count(*) from public.applied").Scan(&applied))
			require.Equal(t, want, applied)
			requireCommitted(t, "projector", want)
		}
	})

	for queue, spec := range map[string]api.ChannelSpec{"queue": {}, "fifo": {Mode: "fifo"}} {
		t.Run(queue, func(t *testing.T) {
			declareBacklog(t, c, queue, spec)
			left := backlogSize
			for _, size := range []int{1, 3, 1} {
				ctx, count, total := cutOff(t)
				require.NoError(t, c.ConsumeBatches(ctx, queue, client.ConsumeConfig{MaxBatch: size}, func(_ context.Context, batch []api.Delivery) error {
					assert.Equal(t, 1, batch[0].Attempt)
					return count(len(batch))
				}))
				left -= *total
				channel, err := c.Channel(t.Context(), queue)
				require.NoError(t, err)
				require.EqualValues(t, left, channel.Counts.Ready)
			}
		})
	}
}
