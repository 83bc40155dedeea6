package integration_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/api/client/inbox"
	"leat/api/client/projection"
	"leat/api/internal/servertest"
	"leat/api/server"
	"leat/migrations/dbtest"
)

// Two projectors at two brokers meet poison messages in the middle of their batches. Publishing goes on during the repair.
func TestHeldKeysAreAppliedOnceAndInOrder(t *testing.T) {
	t.Parallel()
	pool, url := dbtest.BorrowURL(t)
	leat := connect(t, servertest.Start(t, server.Config{DatabaseURL: url}).URL)
	other := connect(t, servertest.Start(t, server.Config{DatabaseURL: url}).URL)
	var running sync.WaitGroup
	defer running.Wait()
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	must := func(_ any, err error) { require.NoError(t, err) }
	must(leat.DeclareChannel(ctx, "s", api.ChannelSpec{Kind: "stream"}))
	must(leat.DeclareChannel(ctx, "parked", api.ChannelSpec{Mode: "fifo"}))
	must(leat.DeclarePoint(ctx, "s", "p", api.PointSpec{Partitions: 2}))
	must(leat.AlterPoint(ctx, "s", "p", api.PointPatch{MaxAttempts: new(1), ParkIn: new("parked")}))
	must(pool.Exec(ctx, "create table public.applied (id serial, key text, n integer)"))

	const keys = 6
	rounds := 0
	publishRound := func() {
		var batch []api.Message
		for key := range keys {
			batch = append(batch, api.Message{RoutingKey: fmt.Sprint(key), Payload: fmt.Append(nil, rounds)})
		}
		must(leat.PublishBatch(ctx, "s", client.Batch{Messages: batch}))
		rounds++
	}
	awaitApplied := func(want int) {
		require.EventuallyWithT(t, func(c *assert.CollectT) {
			var n int
			assert.NoError(c, pool.QueryRow(ctx, "select count(*) from public.applied").Scan(&n))
			assert.Equal(c, want, n)
		}, timeout, 10*time.Millisecond)
	}
	var fixed atomic.Bool
	apply := func(ctx context.Context, tx pgx.Tx, key string, n int) error {
		if !fixed.Load() && n == 1 && key < "2" {
			return errors.New("poison")
		}
		_, err := tx.Exec(ctx, "insert into public.applied (key, n) values ($1, $2)", key, n)
		return err
	}
	for range 4 {
		publishRound()
	}
	config := projection.Config{Stream: "s", Point: "p", Table: "public.offsets", Logger: slog.New(slog.DiscardHandler)}
	for _, c := range []*client.Client{leat, other} {
		running.Go(func() {
			assert.NoError(t, projection.Run(ctx, c, pool, config, projection.Typed(func(ctx context.Context, tx pgx.Tx, m client.Message, n int) error {
				return apply(ctx, tx, m.RoutingKey, n)
			})))
		})
	}
	awaitApplied((keys-2)*rounds + 2)
	point, err := leat.Point(ctx, "s", "p")
	require.NoError(t, err)
	require.Equal(t, 2, point.HeldKeys)

	fixed.Store(true)
	repairs, err := inbox.New("parked", "public.inbox")
	require.NoError(t, err)
	require.NoError(t, repairs.Create(ctx, pool))
	running.Go(func() {
		assert.NoError(t, other.Consume(ctx, "parked", client.ConsumeConfig{}, client.Typed(func(ctx context.Context, d api.Delivery, n int) error {
			_, err := repairs.OnceDelivery(ctx, pool, d, "", func(tx pgx.Tx) error { return apply(ctx, tx, d.RoutingKey, n) })
			return err
		})))
	})
	for range 10 {
		publishRound()
	}
	awaitApplied(keys * rounds)
	publishRound()
	awaitApplied(keys * rounds)
	var misplaced int
	require.NoError(t, pool.QueryRow(ctx, `select count(*)
		from (select n, row_number() over (partition by key order by id) - 1 as place from public.applied) a where n <> place`).Scan(&misplaced))
	require.Zero(t, misplaced)
}

// The broker waits for commits at a held message, so a subscriber must not wait for more messages before it commits.
func TestHeldKeysOverrideCommitEvery(t *testing.T) {
	t.Parallel()
	leat := setup(t)
	ctx, stop := context.WithTimeout(t.Context(), timeout)
	defer stop()
	must := func(_ any, err error) { require.NoError(t, err) }
	must(leat.DeclareChannel(ctx, "s", api.ChannelSpec{Kind: "stream"}))
	must(leat.DeclareChannel(ctx, "parked", api.ChannelSpec{Mode: "fifo"}))
	must(leat.DeclarePoint(ctx, "s", "p", api.PointSpec{}))
	must(leat.AlterPoint(ctx, "s", "p", api.PointPatch{MaxAttempts: new(1), ParkIn: new("parked")}))
	for _, key := range []string{"poison", "b", "poison", "last"} {
		must(leat.PublishValue(ctx, "s", key, 1))
	}
	var handled []string
	config := client.SubscribeConfig{Point: "p", ReportFailures: true, CommitEvery: 100, Logger: slog.New(slog.DiscardHandler)}
	require.NoError(t, leat.Subscribe(ctx, "s", config, func(_ context.Context, m client.Message) error {
		handled = append(handled, m.RoutingKey)
		return map[string]error{"poison": errors.New("poison"), "last": client.ErrStop}[m.RoutingKey]
	}))
	require.Equal(t, []string{"poison", "b", "last"}, handled)
}

// BenchmarkHeldKeys reads b.N messages with a point, of which none, every tenth or all have a held key. It reports the cost of a
// message.
func BenchmarkHeldKeys(b *testing.B) {
	for _, c := range []struct {
		name  string
		holds bool
		every int
	}{{"off", false, 0}, {"none", true, 0}, {"tenth", true, 10}, {"all", true, 1}} {
		b.Run(c.name, func(b *testing.B) {
			pool, url := dbtest.BorrowURL(b)
			leat := connect(b, servertest.Start(b, server.Config{DatabaseURL: url}).URL)
			ctx := b.Context()
			must := func(_ any, err error) { require.NoError(b, err) }
			must(leat.DeclareChannel(ctx, "s", api.ChannelSpec{Kind: "stream"}))
			must(leat.DeclareChannel(ctx, "parked", api.ChannelSpec{Mode: "fifo"}))
			must(leat.DeclarePoint(ctx, "s", "p", api.PointSpec{}))
			must(leat.AlterPoint(ctx, "s", "p", api.PointPatch{ParkIn: new("parked"), HoldKeys: &c.holds}))
			if c.every > 0 {
				must(leat.PublishValue(ctx, "parked", "held", 0))
			}
			must(pool.Exec(ctx, `select leat.publish_batch('s', array_agg('1'::text), array_agg(case when n % nullif($2, 0) = 0 then 'held' else 'free' end))
				from generate_series(1, $1) n group by n / 1000`, b.N, c.every))
			must(leat.PublishValue(ctx, "s", "last", 0))
			var start string
			require.NoError(b, pool.QueryRow(ctx, "select pg_current_wal_insert_lsn()::text").Scan(&start))
			b.ResetTimer()
			require.NoError(b, leat.SubscribeBatches(ctx, "s", client.SubscribeConfig{Point: "p"}, func(_ context.Context, batch []client.Message) error {
				if batch[len(batch)-1].RoutingKey == "last" {
					return client.ErrStop
				}
				return nil
			}))
			b.StopTimer()
			var wal float64
			require.NoError(b, pool.QueryRow(ctx, "select pg_current_wal_insert_lsn() - $1::text::pg_lsn", start).Scan(&wal))
			b.ReportMetric(wal/float64(b.N), "WAL-B/op")
		})
	}
}
