//go:build unix

package system

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/api/client/inbox"
	"leat/api/client/projection"
	"leat/migrations/dbtest"
)

const (
	balanceStream  = heldPrefix + "bookings"
	balanceParking = heldPrefix + "bookings-parked"
	balancePoint   = "balances"
	mostPartitions = 8
	// poisonWithin is how many events the group may be behind, and still get another poison event.
	poisonWithin = 250
)

// balances is a read model whose keys are corrupted and rebuilt, two at a time, while they get further events. A group of
// two projectors fills it, and parks some events, which a worker applies. The projectors and the rebuilds are killed again
// and again, and the point is split three times. The stream is versioned if the seed is even.
//
// A row has a digest of its events in their order. In the end, the table has to equal that of a whole rebuild. No key is
// rebuilt again after its success, because that could hide a fault.
type balances struct {
	*torture
	db        *pgxpool.Pool // of its own, because a rebuild keeps a connection while it waits for a frozen broker
	way       *dbtest.Proxy // from the rebuilds to a broker
	published int
	steps     atomic.Int64 // the pairs of keys that are rebuilt
}

type booking struct {
	Number int  `json:"number"`
	Poison bool `json:"poison"` // the group fails at it
}

// startBalances runs the publisher and the rebuilds until operating ends, and the service until reading ends.
func (t *torture) startBalances(operating, reading context.Context, operators, readers *sync.WaitGroup) *balances {
	t.Helper()
	b := &balances{torture: t, way: dbtest.NewProxy(t, "tcp", "127.0.0.1:1")}
	box := b.declare()
	operators.Go(func() {
		for r := t.random("bookings"); operating.Err() == nil; t.pause(operating, 150*time.Millisecond) {
			b.publish(r)
		}
	})
	operators.Go(func() {
		for r := t.random("rebuilds"); operating.Err() == nil; t.pause(operating, aWhile(r)/4) {
			b.step(operating, r)
		}
	})
	for i := range 2 {
		r, way := t.random(fmt.Sprint("balances ", i)), dbtest.NewProxy(t, "tcp", "127.0.0.1:1")
		readers.Go(func() {
			for ; reading.Err() == nil; t.pause(reading, 20*time.Millisecond) {
				t.runUntilKilled(reading, "a projector", way, r, time.Second+2*aWhile(r), b.project)
			}
		})
	}
	readers.Go(func() { b.applyParked(reading, box) })
	return b
}

func (b *balances) declare() *inbox.Inbox {
	b.Helper()
	var err error
	b.db, err = pgxpool.NewWithConfig(b.Context(), b.pool.Config())
	require.NoError(b, err)
	b.Cleanup(b.db.Close)
	b.declareHolding(balanceStream, balancePoint, balanceParking, api.PolicyPatch{Versioned: new(b.seed%2 == 0)}, api.PointSpec{SingleActive: true})
	_, err = b.db.Exec(b.Context(), `
		create table public.balances (key text primary key, digest text);
		create table public.whole_balances (like public.balances including all)`)
	require.NoError(b, err)
	box, err := inbox.New(balanceParking, "public.balance_inbox")
	require.NoError(b, err)
	require.NoError(b, box.Create(b.Context(), b.db))
	return box
}

func accountKey(n int64) string { return fmt.Sprint("account-", n) }

// publish stores events for the keys that are rebuilt next, and for those before and after them.
func (b *balances) publish(r *rand.Rand) {
	messages := make([]api.Message, 6)
	for i := range messages {
		b.published++
		payload := fmt.Sprintf(`{"number": %d, "poison": %t}`, b.published, r.IntN(25) == 0 && b.keepsUp(r))
		key := accountKey(2*b.steps.Load() - 2 + r.Int64N(6))
		messages[i] = api.Message{RoutingKey: key, Payload: json.RawMessage(payload), DedupID: fmt.Sprint(b.published)}
	}
	persist(b.torture, func(ctx context.Context) (api.PublishResult, error) {
		return b.any(r).PublishBatch(ctx, balanceStream, client.Batch{Messages: messages})
	})
}

// keepsUp reports whether the group is near the end of the stream. Each poison event makes the whole group reconnect, so on a
// busy machine they could arrive faster than it parks them, and leave a backlog that takes minutes.
func (b *balances) keepsUp(r *rand.Rand) bool {
	point, err := bounded(b.Context(), func(ctx context.Context) (api.Point, error) { return b.any(r).Point(ctx, balanceStream, balancePoint) })
	return err == nil && point.End-point.Next < poisonWithin
}

func book(ctx context.Context, tx pgx.Tx, table, key string, event booking) error {
	_, err := tx.Exec(ctx, `insert into `+table+` as b values ($1, $2) on conflict (key) do update set digest = md5(b.digest || $2)`,
		key, fmt.Sprint(event.Number))
	return err
}

func bookInto(table string) projection.Handler {
	return projection.Typed(func(ctx context.Context, tx pgx.Tx, m client.Message, event booking) error {
		return book(ctx, tx, table, m.RoutingKey, event)
	})
}

func balanceConfig(point string) projection.Config {
	return projection.Config{Stream: balanceStream, Point: point, Table: "public.balance_offsets", Logger: slog.New(slog.DiscardHandler)}
}

func (b *balances) project(ctx context.Context, c *client.Client) {
	err := projection.Run(ctx, c, b.db, balanceConfig(balancePoint), projection.Typed(func(ctx context.Context, tx pgx.Tx, m client.Message, event booking) error {
		if event.Poison {
			return errors.New("chosen")
		}
		return book(ctx, tx, "public.balances", m.RoutingKey, event)
	}))
	if errors.Is(err, projection.ErrOffsetMismatch) {
		b.violation(0, "a projector of %s cannot resume: %v", balanceStream, err)
	}
}

func (b *balances) applyParked(ctx context.Context, box *inbox.Inbox) {
	config := client.ConsumeConfig{Grace: time.Second, Logger: slog.New(slog.DiscardHandler)}
	err := b.clients[0].Consume(ctx, balanceParking, config, client.Typed(func(ctx context.Context, d api.Delivery, event booking) error {
		_, err := box.OnceDelivery(ctx, b.db, d, "", func(tx pgx.Tx) error { return book(ctx, tx, "public.balances", d.RoutingKey, event) })
		return err
	}))
	if err != nil && ctx.Err() == nil {
		b.violation(0, "the consumer of %s ended: %v", balanceParking, err)
	}
}

// step corrupts the next two keys, and makes one attempt to rebuild them. Every second step splits the point meanwhile.
func (b *balances) step(ctx context.Context, r *rand.Rand) {
	n := b.steps.Load()
	keys := []string{accountKey(2 * n), accountKey(2*n + 1)}
	if b.corrupt(ctx, keys) != nil {
		return
	}
	var splitting sync.WaitGroup
	defer splitting.Wait()
	if c, partitions := b.any(r), 1<<min(n/2, 4); partitions > 1 && partitions <= mostPartitions {
		splitting.Go(func() {
			persist(b.torture, func(ctx context.Context) (api.Point, error) {
				return c.AlterPoint(ctx, balanceStream, balancePoint, api.PointPatch{Partitions: &partitions})
			})
		})
	}
	b.runUntilKilled(ctx, "a rebuild of keys", b.way, r, aWhile(r)/2, func(ctx context.Context, c *client.Client) {
		result, err := projection.RebuildKeys(ctx, c, b.db, balanceConfig(balancePoint), keys, deleteBalance, bookInto("public.balances"))
		b.count("parked keys that a rebuild refused", len(result.Refused))
		if err == nil && result.Rebuilt == len(keys) {
			b.count("keys rebuilt", len(keys))
			b.steps.Add(1)
		}
	})
	if b.steps.Load() == n {
		b.recover(ctx, balanceParking, r) // an outage may have opened the circuit of a key
	}
}

// corrupt uses a transaction, so that a frozen session cannot run its statement after the next rebuild.
func (b *balances) corrupt(ctx context.Context, keys []string) error {
	ctx, cancel := context.WithTimeout(ctx, callWithin)
	defer cancel()
	return pgx.BeginFunc(ctx, b.db, func(tx pgx.Tx) error {
		_, err := tx.Exec(ctx, `insert into public.balances select unnest($1::text[]), 'corrupt' on conflict (key) do update set digest = 'corrupt'`, keys)
		return err
	})
}

// deleteBalance also makes the commit durable, which the database's default may not.
func deleteBalance(ctx context.Context, tx pgx.Tx, key string) error {
	if _, err := tx.Exec(ctx, `set local synchronous_commit = on`); err != nil {
		return err
	}
	_, err := tx.Exec(ctx, `delete from public.balances where key = $1`, key)
	return err
}

// finish completes the last step and the splits, and waits until the group and a whole rebuild have applied all events.
func (b *balances) finish() {
	b.Helper()
	r, last := b.random("last rebuilds"), max(b.steps.Load(), 6)
	ctx, cancel := context.WithTimeout(b.Context(), 2*timeout)
	var projecting sync.WaitGroup
	defer projecting.Wait()
	defer cancel()
	projecting.Go(func() {
		_ = projection.Run(ctx, b.clients[0], b.db, balanceConfig("whole"), bookInto("public.whole_balances"))
	})
	for ; b.steps.Load() <= last; pauseFor(ctx, 50*time.Millisecond) {
		require.NoError(b, ctx.Err(), "the keys of step %d are not rebuilt", b.steps.Load())
		b.publish(r)
		b.step(ctx, r)
	}
	for _, name := range []string{balancePoint, "whole"} {
		var point api.Point
		require.Eventually(b, func() bool {
			b.recover(ctx, balanceParking, r)
			var err error
			point, err = bounded(ctx, func(ctx context.Context) (api.Point, error) { return b.clients[0].Point(ctx, balanceStream, name) })
			return err == nil && point.Next == point.End && point.HeldKeys == 0
		}, 2*timeout, 200*time.Millisecond, sight(func() string {
			return fmt.Sprintf("point %s does not reach the end of %s: %+v\n%s", name, balanceStream, point, b.oldest(balanceParking))
		}))
	}
}

func (b *balances) check() {
	b.Helper()
	var different []string
	require.NoError(b, b.db.QueryRow(b.Context(), `
		select array_agg(key) from public.balances b full join public.whole_balances w using (key)
		where b.digest is distinct from w.digest`).Scan(&different))
	if len(different) > 0 {
		b.violation(0, "the balances of %v differ from those of a whole rebuild", different)
	}
}
