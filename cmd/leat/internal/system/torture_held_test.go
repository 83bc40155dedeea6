//go:build unix

package system

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/api/client/inbox"
	"leat/api/client/projection"
	"leat/migrations/dbtest"
)

const (
	heldPrefix  = "held-"
	heldStream  = heldPrefix + "parcels"
	heldParking = heldPrefix + "parked"
	heldPoint   = "tracking"
	heldKeys    = 6
)

// parcels is a read model whose point holds keys. A group of two projectors reads a stream with poison events, and is
// killed again and again. A worker runs the same handler on the parking queue. Now and then an operator deploys a fix
// for the poison events so far, while publishing goes on.
//
// The handler is not idempotent: it appends each event to a table. That has to have each key's events once and in order.
type parcels struct {
	*torture
	published atomic.Int64 // each key's events are confirmed up to this number
	fixed     atomic.Int64 // the handler accepts poison events up to this number
}

// parcelEvent is an event of one parcel. They are numbered from 1.
type parcelEvent struct {
	Number int64 `json:"number"`
	Poison bool  `json:"poison"`
}

// startParcels runs the publisher and the operator until operating ends, and the service until reading ends.
func (t *torture) startParcels(operating, reading context.Context, operators, readers *sync.WaitGroup) *parcels {
	t.Helper()
	p := &parcels{torture: t}
	box := p.declare()
	r := t.random("parcels")
	p.publish(r)
	p.publish(r) // so even the slowest round holds a message
	operators.Go(func() {
		for ; operating.Err() == nil; t.pause(operating, 300*time.Millisecond) {
			p.publish(r)
		}
	})
	operators.Go(func() {
		for r := t.random("parcel operator"); operating.Err() == nil; t.pause(operating, 2*aWhile(r)) {
			p.repair(operating, r)
		}
	})
	for i := range 2 {
		r, way := t.random(fmt.Sprint("projector ", i)), dbtest.NewProxy(t, "tcp", "127.0.0.1:1")
		readers.Go(func() {
			for ; reading.Err() == nil; t.pause(reading, 20*time.Millisecond) {
				t.runUntilKilled(reading, "a projector", way, r, time.Second+2*aWhile(r), p.project)
			}
		})
	}
	readers.Go(func() { p.applyParked(reading, box) })
	return p
}

// declareHolding declares a stream, and a point that holds keys in a queue after one failure.
func (t *torture) declareHolding(stream, point, queue string, streamPolicy api.PolicyPatch, pointSpec api.PointSpec) {
	t.Helper()
	c, policy := t.clients[0], torturePolicy()
	// A point refuses to hold keys in a queue with a TTL or a limit, which make test-hostile adds where a declaration names none.
	policy.MessageTTL, policy.Limit.Messages = new(api.Duration(0)), new(int64(0))
	for name, spec := range map[string]api.ChannelSpec{stream: {Kind: "stream", Policy: streamPolicy}, queue: {Mode: "fifo", Policy: policy}} {
		_, err := c.DeclareChannel(t.Context(), name, spec)
		require.NoError(t, err)
	}
	_, err := c.DeclarePoint(t.Context(), stream, point, pointSpec)
	require.NoError(t, err)
	_, err = c.AlterPoint(t.Context(), stream, point, api.PointPatch{MaxAttempts: new(1), ParkIn: &queue})
	require.NoError(t, err)
}

func (p *parcels) declare() *inbox.Inbox {
	p.Helper()
	p.declareHolding(heldStream, heldPoint, heldParking, api.PolicyPatch{}, api.PointSpec{Partitions: 4})
	_, err := p.pool.Exec(p.Context(), `create table public.parcel_events (id bigint generated always as identity primary key, key text, number bigint)`)
	require.NoError(p, err)
	box, err := inbox.New(heldParking, "public.parcel_inbox")
	require.NoError(p, err)
	require.NoError(p, box.Create(p.Context(), p.pool))
	return box
}

// publish stores the next event of each key. The very first event is poison.
func (p *parcels) publish(r *rand.Rand) {
	number := p.published.Load() + 1
	messages := make([]api.Message, heldKeys)
	for key := range messages {
		payload := fmt.Sprintf(`{"number": %d, "poison": %t}`, number, number == 1 && key == 0 || r.IntN(10) == 0)
		messages[key] = api.Message{RoutingKey: fmt.Sprint("parcel-", key), Payload: json.RawMessage(payload), DedupID: fmt.Sprint(key, "-", number)}
	}
	persist(p.torture, func(ctx context.Context) (api.PublishResult, error) {
		return p.any(r).PublishBatch(ctx, heldStream, client.Batch{Messages: messages})
	})
	p.published.Store(number)
}

func (p *parcels) apply(ctx context.Context, tx pgx.Tx, key string, event parcelEvent) error {
	if event.Poison && event.Number > p.fixed.Load() {
		return errors.New("chosen")
	}
	_, err := tx.Exec(ctx, `insert into public.parcel_events (key, number) values ($1, $2)`, key, event.Number)
	return err
}

// runUntilKilled runs a program with a client of its own. During the faults, it dies after its lifetime: it loses its way to
// the broker before it is stopped, so it can neither commit its position nor report a failure.
func (t *torture) runUntilKilled(ctx context.Context, what string, way *dbtest.Proxy, r *rand.Rand, lifetime time.Duration,
	program func(context.Context, *client.Client),
) {
	way.PointAt("tcp", strings.TrimPrefix(t.any(r).URL(), "http://"))
	c, err := client.New("http://"+way.Addr(), client.Options{Token: t.token})
	if err != nil {
		t.Error(err)
		return
	}
	defer c.Close()
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	if !t.isCalm() {
		defer time.AfterFunc(lifetime, func() {
			way.PointAt("tcp", "127.0.0.1:1")
			way.Cut()
			stop()
			t.count("kills of "+what, 1)
		}).Stop()
	}
	program(ctx, c)
}

// project runs one projector.
func (p *parcels) project(ctx context.Context, c *client.Client) {
	config := projection.Config{Stream: heldStream, Point: heldPoint, Partitions: 4, Table: "public.parcel_offsets", Logger: slog.New(slog.DiscardHandler)}
	err := projection.Run(ctx, c, p.pool, config, projection.Typed(func(ctx context.Context, tx pgx.Tx, m client.Message, event parcelEvent) error {
		return p.apply(ctx, tx, m.RoutingKey, event)
	}))
	if errors.Is(err, projection.ErrOffsetMismatch) {
		p.violation(0, "a projector of %s cannot resume: %v", heldStream, err)
	}
}

// applyParked consumes the parking queue.
func (p *parcels) applyParked(ctx context.Context, box *inbox.Inbox) {
	config := client.ConsumeConfig{Concurrency: 2, Grace: time.Second, Logger: slog.New(slog.DiscardHandler)}
	err := p.clients[0].Consume(ctx, heldParking, config, client.Typed(func(ctx context.Context, d api.Delivery, event parcelEvent) error {
		_, err := box.OnceDelivery(ctx, p.pool, d, "", func(tx pgx.Tx) error { return p.apply(ctx, tx, d.RoutingKey, event) })
		return err
	}))
	if err != nil && ctx.Err() == nil {
		p.violation(0, "the consumer of %s ended: %v", heldParking, err)
	}
}

const heldMessagesSQL = `
select count(*) filter (where not e.data ? 'held'), count(*) filter (where e.data ? 'held')
from leat.events e
where e.kind = 'point.altered' and e.data ->> 'outcome' = 'parked' and e.channel_id = (select id from leat.channels where name = $1)`

// parked counts the messages that were parked because they have failed, and those that were held behind them.
func (p *parcels) parked(ctx context.Context) (failed, held int, err error) {
	ctx, cancel := context.WithTimeout(ctx, callWithin)
	defer cancel()
	err = p.pool.QueryRow(ctx, heldMessagesSQL, heldStream).Scan(&failed, &held)
	return failed, held, err
}

// repair deploys the fix for the poison events so far, and closes the circuits of their keys. The first fix waits until
// a message was held.
func (p *parcels) repair(ctx context.Context, r *rand.Rand) {
	if p.fixed.Load() == 0 {
		if _, held, err := p.parked(ctx); err != nil || held == 0 {
			return
		}
	}
	p.fixed.Store(p.published.Load())
	p.recover(ctx, heldParking, r)
}

// finish publishes and repairs a little more, because on a slow machine the faults let few events through. It then repairs
// until the point has reached the end of the stream, and holds no key.
func (p *parcels) finish() {
	p.Helper()
	r := p.random("last repairs")
	for range 4 {
		for range 4 {
			p.publish(r)
			pauseFor(p.Context(), 100*time.Millisecond)
		}
		p.repair(p.Context(), r)
	}
	var point api.Point
	require.Eventually(p, func() bool {
		p.repair(p.Context(), r)
		var err error
		point, err = bounded(p.Context(), func(ctx context.Context) (api.Point, error) { return p.clients[0].Point(ctx, heldStream, heldPoint) })
		return err == nil && point.Next == point.End && point.HeldKeys == 0
	}, 2*timeout, 200*time.Millisecond, sight(func() string {
		return fmt.Sprintf("the parcels are not all applied: %+v\n%s", point, p.oldest(heldParking))
	}))
}

func (p *parcels) check() {
	p.Helper()
	for key := range heldKeys {
		var applied []int64
		const appliedSQL = `select array_agg(number order by id) from public.parcel_events where key = $1`
		require.NoError(p, p.pool.QueryRow(p.Context(), appliedSQL, fmt.Sprint("parcel-", key)).Scan(&applied))
		whole := int64(len(applied)) == p.published.Load()
		for i, number := range applied {
			whole = whole && number == int64(i+1)
		}
		if !whole {
			p.violation(0, "parcel %d has %d events, and its read model got %v", key, p.published.Load(), applied)
		}
	}
	failed, held, err := p.parked(p.Context())
	require.NoError(p, err)
	p.count("poison events parked", failed)
	p.count("messages held behind a parked one", held)
}
