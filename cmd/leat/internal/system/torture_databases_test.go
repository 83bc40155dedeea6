//go:build unix

package system

import (
	"context"
	"encoding/json"
	"fmt"
	"sync"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	rabbit "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/api/client/inbox"
	"leat/eventstore"
	"leat/eventstore/domain"
)

const (
	pairPrefix   = "pair-"
	pairOrders   = pairPrefix + "orders"
	pairInvoices = pairPrefix + "invoices"
)

// pair is the workload of a round with two databases, whose messages are made to have the same IDs.
//
//	first:   pair-orders ─causes▶ pair-invoices ─┐
//	                │                            │ an AMQP forwarder that copies all properties
//	second:  pair-orders          pair-invoices ◀┘
//	                │
//	                ▼ one inbox for both
//
// Each order has to take effect once, and no forwarded invoice may become the effect of the second database's order.
type pair struct {
	*torture
	second     *node
	secondPool *pgxpool.Pool
	both       [2]*client.Client
	logs       [2]domain.LogID

	orders     []string                    // payloads of the orders in both databases
	causes     map[string]domain.MessageID // the order in the first database, by the payload of its invoice
	collisions int                         // pairs of orders with the same ID
}

// withSecondDatabase runs the workload while faults does its work, and then checks it.
func (t *torture) withSecondDatabase(faults func()) {
	t.Helper()
	p := t.newPair()
	ordering, stopOrdering := context.WithCancel(t.Context())
	working, stopWorking := context.WithCancel(t.Context())
	var orderer, workers sync.WaitGroup
	defer workers.Wait()
	defer stopWorking()
	defer stopOrdering()
	for p.collisions == 0 && len(p.causes) < 100 { // faults may leave time for only a few orders
		p.order()
	}
	orderer.Go(func() {
		for ; ordering.Err() == nil; pauseFor(ordering, 50*time.Millisecond) {
			p.order()
		}
	})
	orderer.Go(func() { p.killSecond(ordering) })
	workers.Go(func() { p.forward(working) })
	for _, c := range p.both {
		workers.Go(func() { p.bill(working, c) })
	}
	faults()
	stopOrdering()
	orderer.Wait()
	p.await(p.both[0], pairOrders)
	p.await(p.both[1], pairOrders)
	p.await(p.both[0], pairInvoices)
	p.check()
}

func (t *torture) newPair() *pair {
	t.Helper()
	_, err := t.pool.Exec(t.Context(), `create database second`)
	require.NoError(t, err)
	_, err = t.pool.Exec(t.Context(), `create table public.billed (payload text)`)
	require.NoError(t, err)
	config := t.pool.Config()
	config.ConnConfig.Database = "second"
	p := &pair{torture: t, causes: map[string]domain.MessageID{}}
	p.secondPool, err = pgxpool.NewWithConfig(t.Context(), config)
	require.NoError(t, err)
	t.Cleanup(p.secondPool.Close)
	p.second = newNode(t.T, fmt.Sprintf("postgres://%s@%s/second?sslmode=disable", config.ConnConfig.User, t.database.Addr()))
	second, err := client.New("http://"+p.second.way.Addr(), client.Options{})
	require.NoError(t, err)
	t.Cleanup(second.Close)
	p.both = [2]*client.Client{t.clients[0], second}

	lease, never := api.Duration(callWithin), 0
	for i, c := range p.both {
		p.logs[i] = persist(p.torture, c.LogIdentity).ID
		for _, queue := range []string{pairOrders, pairInvoices} {
			_, err := c.DeclareChannel(t.Context(), queue, api.ChannelSpec{Policy: api.PolicyPatch{Lease: &lease, MaxDeliveries: &never}})
			require.NoError(t, err)
		}
	}
	require.NotEqual(t, p.logs[0], p.logs[1])
	return p
}

// persist repeats an idempotent call until it succeeds.
func persist[T any](t *torture, call func(context.Context) (T, error)) (none T) {
	for began := time.Now(); t.Context().Err() == nil; pauseFor(t.Context(), 20*time.Millisecond) {
		result, err := bounded(t.Context(), call)
		if err == nil {
			return result
		}
		if t.refused(err); time.Since(began) > 2*timeout {
			t.violation(0, "a call is refused for ever: %v", err)
			break
		}
	}
	return none
}

func (p *pair) publish(c *client.Client, queue, payload string, causes ...domain.MessageID) domain.MessageID {
	return persist(p.torture, func(ctx context.Context) (domain.MessageID, error) {
		message := api.Message{Payload: json.RawMessage(payload), DedupID: payload, CausedBy: causes}
		result, err := c.PublishBatch(ctx, queue, client.Batch{Messages: []api.Message{message}})
		if err != nil {
			return 0, err
		}
		return result.Messages[0].MessageID, nil
	})
}

// order publishes an order to each database, and an invoice for the first.
func (p *pair) order() {
	first, second := fmt.Sprintf(`"first %d"`, len(p.causes)), fmt.Sprintf(`"second %d"`, len(p.causes))
	id := p.publish(p.both[0], pairOrders, first)
	// Use up positions, so that the next message of the second database gets the same ID unless a fault intervenes.
	_, _ = p.secondPool.Exec(p.Context(), `select nextval('leat.position_seq') from leat.position_seq s, generate_series(s.last_value + 1, $1::bigint - 1)`, id)
	if p.publish(p.both[1], pairOrders, second) == id {
		p.collisions++
	}
	p.publish(p.both[0], pairInvoices, first, id)
	p.orders, p.causes[first] = append(p.orders, first, second), id
}

func (p *pair) killSecond(ctx context.Context) {
	r := p.random("second")
	for pauseFor(ctx, 10*aWhile(r)); ctx.Err() == nil; pauseFor(ctx, 20*aWhile(r)) {
		p.note("kill the broker of the second database")
		p.second.end(syscall.SIGKILL)
	}
}

// bill processes the orders of a database with the inbox that both share. One delivery in four is lost before its ack.
func (p *pair) bill(ctx context.Context, c *client.Client) {
	box, err := inbox.New("billing", "public.inbox")
	if err != nil {
		p.violation(0, "%v", err)
		return
	}
	for box.Create(ctx, p.pool) != nil && ctx.Err() == nil {
		pauseFor(ctx, 20*time.Millisecond)
	}
	err = c.Consume(ctx, pairOrders, client.ConsumeConfig{Grace: time.Second}, func(ctx context.Context, d api.Delivery) error {
		first, err := box.Once(ctx, p.pool, d.OriginMessageID.String(), func(tx pgx.Tx) error {
			_, err := tx.Exec(ctx, `insert into public.billed values ($1)`, string(d.Bytes()))
			return err
		})
		if err != nil || first && d.MessageID%4 == 0 {
			return client.ErrRelease
		}
		return nil
	})
	if err != nil && ctx.Err() == nil {
		p.violation(0, "the consumer of %s ended: %v", pairOrders, err)
	}
}

func (p *pair) forward(ctx context.Context) {
	for r := p.random("forward"); ctx.Err() == nil; pauseFor(ctx, 20*time.Millisecond) {
		source, in, err := p.dialAMQP(r)
		if err != nil {
			continue
		}
		if target, out, err := p.second.dialAMQP(); err == nil {
			shovel(ctx, in, out)
			_ = target.CloseDeadline(time.Now().Add(time.Second))
		}
		_ = source.CloseDeadline(time.Now().Add(time.Second))
	}
}

// shovel moves invoices with their headers until something fails.
func shovel(ctx context.Context, in, out *rabbit.Channel) {
	deliveries, err := in.ConsumeWithContext(ctx, pairInvoices, "", false, false, false, false, nil)
	if err != nil || out.Confirm(false) != nil {
		return
	}
	for d := range deliveries {
		confirm, err := out.PublishWithDeferredConfirm("", pairInvoices, false, false, rabbit.Publishing{Headers: d.Headers, Body: d.Body})
		if err != nil {
			return
		}
		if stored, err := bounded(ctx, confirm.WaitContext); err != nil || !stored || d.Ack(false) != nil {
			return
		}
	}
}

func (p *pair) await(c *client.Client, queue string) {
	p.Helper()
	require.Eventually(p, func() bool {
		channel, err := bounded(p.Context(), func(ctx context.Context) (api.Channel, error) { return c.Channel(ctx, queue) })
		return err == nil && channel.Counts != nil && channel.Counts.Ready+channel.Counts.Delayed+channel.Counts.InFlight == 0
	}, 2*timeout, 100*time.Millisecond, "%s does not become empty", queue)
}

func (p *pair) check() {
	p.Helper()
	for i, c := range p.both {
		require.Equal(p, p.logs[i], persist(p.torture, c.LogIdentity).ID, "the log ID has changed")
	}
	billed := persist(p.torture, func(ctx context.Context) (all []string, err error) {
		err = p.pool.QueryRow(ctx, `select array_agg(payload) from public.billed`).Scan(&all)
		return all, err
	})
	require.ElementsMatch(p, p.orders, billed, "each order takes effect once")

	forwarded := map[string]domain.MessageID{}
	for e, err := range p.both[1].StreamEvents(p.Context(), client.EventsFilter{Channel: pairInvoices, Kinds: []domain.Kind{eventstore.MessagePublished}}) {
		require.NoError(p, err)
		require.Empty(p, domain.CausesIn(e.Data), "invoice %d has a local cause", e.Position)
		foreign := domain.ForeignCausesIn(e.Headers)
		require.NotNil(p, foreign, "invoice %d has lost its cause", e.Position)
		require.Equal(p, p.logs[0], foreign.Log)
		forwarded[string(e.Bytes())] = foreign.MessageIDs[0]
	}
	require.Equal(p, p.causes, forwarded)
	require.Positive(p, p.collisions, "no two orders had the same ID, so the round has shown nothing")
	p.Logf("%d orders in two databases; %d pairs had the same ID", len(p.orders), p.collisions)
}
