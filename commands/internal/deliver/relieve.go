package deliver

import (
	"context"
	"crypto/rand"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/commands/internal/check"
	"leat/commands/internal/core"
	"leat/commands/internal/points"
	"leat/commands/internal/stmt"
	"leat/eventstore/domain"
	"leat/eventstore/supervise"
)

// RelieveRequest names a consumer whose messages are to go to other consumers.
type RelieveRequest struct {
	Queue      string
	Actor      string // the caller, recorded in the log
	Consumer   string // the name shown in the consumer list
	Address    string // only the connection from this address; "": all connections, and what the consumer has polled
	Disconnect bool   // also end the connections
}

// RelieveResult counts the consumer's connections and released messages.
type RelieveResult struct {
	Connections int
	Released    int // number of messages released
}

// Only the broker that holds a connection knows its messages, and can avoid redelivering them to it. So Relieve writes
// a request for each such broker to leat.consumer_orders, where reconcileConsumers picks it up.
const (
	releaseRequestTimeout = 10 * time.Second
	responsePollInterval  = 50 * time.Millisecond

	sendReleaseRequestSQL = `-- commands.sendReleaseRequest
insert into leat.consumer_orders (request, broker, channel_id, consumer, address, disconnect, actor, expires_at)
select $1, u.broker, u.channel_id, $3, $4, $5, $6, clock_timestamp() + $7::interval
from leat.queue_uses u
where u.channel_id = $2 and u.consumers > 0
  and (u.broker = $8 or not leat_core.broker_is_dead(u.broker))
  and (u.consumers > jsonb_array_length(u.connected) or exists (
      select from jsonb_to_recordset(u.connected) k (consumer text, client text)
      where left(k.consumer, 200) = left($3, 200) and $4 in ('', k.client)))`

	releaseResponsesSQL = `-- commands.releaseResponses
select count(*) filter (where o.connections is null), coalesce(sum(o.connections), 0), coalesce(sum(o.released), 0)
from leat.consumer_orders o
where o.request = $1`

	deleteReleaseRequestsSQL = `-- commands.deleteReleaseRequests
delete from leat.consumer_orders o
where o.request = $1 or o.expires_at < clock_timestamp() - interval '1 minute'`

	consumerLeasesSQL = `-- commands.consumerLeases
select h.delivery, h.message_id
from leat_core.held_by($1, $2) h`
)

// Relieve implements commands.Broker.Relieve.
func (dl *Deliverer) Relieve(ctx context.Context, req RelieveRequest) (result RelieveResult, err error) {
	leave, err := dl.env.Enter()
	if err != nil {
		return result, err
	}
	defer leave()
	var f check.Faults
	f.Label("actor", req.Actor)
	f.Text(-1, "consumer", req.Consumer, check.MaxLabel)
	f.Label("address", req.Address)
	if err := f.Err(); err != nil {
		return result, err
	}
	dl.env.Channels.Forget(req.Queue) // the queue may have been recreated
	if ch, err := dl.env.Channels.Find(ctx, dl.env.Pool, req.Queue); err == nil && ch.Stream && req.Disconnect {
		return dl.disconnectReader(ctx, ch, req)
	}
	ch, err := dl.env.Channels.FindQueue(ctx, dl.env.Pool, req.Queue)
	if err != nil {
		return result, err
	}
	result, silent, err := dl.sendReleaseRequest(ctx, ch, req)
	if err == nil && req.Address == "" {
		var n int
		n, err = dl.releaseOrphanedLeases(ctx, ch, req)
		result.Released += n
	}
	switch {
	case err != nil:
		return result, err
	case silent > 0:
		return result, domain.NewError(domain.Busy, "A broker of the consumer has not responded. %d messages were released.", result.Released)
	case result == RelieveResult{} && req.Address != "":
		return result, domain.NewError(domain.NotFound, "The consumer %q of %s has no connection from %q.", req.Consumer, req.Queue, req.Address)
	case result == RelieveResult{}:
		e := domain.NewError(domain.NotFound, "No consumer %q is connected to %s, or has messages of it.", req.Consumer, req.Queue)
		e.Subcode = domain.SubcodeNoConsumer
		return result, e
	}
	return result, nil
}

// disconnectReader is Relieve for the reader of a stream's point.
func (dl *Deliverer) disconnectReader(ctx context.Context, stream core.Channel, req RelieveRequest) (result RelieveResult, err error) {
	if req.Address != "" {
		var f check.Faults
		f.Invalid(-1, "address", "is only for queues")
		return result, f.Err()
	}
	if result.Connections, err = points.Disconnect(ctx, dl.env.Pool, stream, req.Consumer); err == nil {
		dl.env.Logger.Info("an operator has disconnected a reader", "stream", stream.Name, "member", req.Consumer, "operator", req.Actor)
	}
	return result, err
}

// sendReleaseRequest sends the request to the consumer's brokers, and waits for their responses. silent counts the brokers that did
// not respond.
func (dl *Deliverer) sendReleaseRequest(ctx context.Context, ch core.Channel, req RelieveRequest) (result RelieveResult, silent int, err error) {
	id := rand.Text()
	pool := dl.env.Pool
	err = stmt.Run(ctx, pool, stmt.NoRow(sendReleaseRequestSQL, id, ch.ID, req.Consumer, req.Address, req.Disconnect, req.Actor,
		stmt.Interval(releaseRequestTimeout), dl.env.Notifier.Broker()))
	if err != nil {
		return result, 0, err
	}
	defer func() { _ = stmt.Run(ctx, pool, stmt.NoRow(deleteReleaseRequestsSQL, id)) }() // if this fails, a later request deletes the rows
	if err := dl.processReleaseRequests(ctx); err != nil {
		return result, 0, err
	}
	for until := time.Now().Add(releaseRequestTimeout); ; {
		err = stmt.QueryRow(ctx, pool, releaseResponsesSQL, []any{id}, &silent, &result.Connections, &result.Released)
		if err != nil || silent == 0 || time.Now().After(until) {
			return result, silent, err
		}
		if !supervise.Sleep(ctx, responsePollInterval) {
			return result, silent, ctx.Err()
		}
	}
}

// releaseOrphanedLeases releases the consumer's leases that have no live connection: those from polls or from a closed
// connection.
func (dl *Deliverer) releaseOrphanedLeases(ctx context.Context, ch core.Channel, req RelieveRequest) (released int, err error) {
	var receipts []domain.Receipt
	err = stmt.Run(ctx, dl.env.Pool, stmt.Statement{SQL: consumerLeasesSQL, Args: []any{ch.ID, req.Consumer}, Read: func(rows pgx.Rows) (err error) {
		receipts, err = pgx.CollectRows(rows, pgx.RowToStructByPos[domain.Receipt])
		return err
	}})
	if err != nil {
		return 0, err
	}
	return dl.releaseInChunks(ctx, ch, req.Actor, receipts)
}

// releaseInChunks releases any number of messages.
func (dl *Deliverer) releaseInChunks(ctx context.Context, ch core.Channel, actor string, receipts []domain.Receipt) (released int, err error) {
	for part := range slices.Chunk(receipts, check.MaxReceipts) {
		result, err := dl.releaseSettlement(ctx, settlement{channel: ch, actor: actor, receipts: part}, releaseSent, 0)
		if err != nil {
			return released, err
		}
		released += result.Settled
	}
	return released, nil
}

const (
	pendingReleaseRequestsSQL = `-- commands.pendingReleaseRequests
select o.request, o.channel_id, o.consumer, o.address, o.disconnect, o.actor, coalesce(o.delivery, 0), coalesce(o.message_id, 0)
from leat.consumer_orders o
where o.broker = $1 and o.connections is null and o.expires_at > clock_timestamp()`

	answerReleaseRequestSQL = `-- commands.answerReleaseRequest
update leat.consumer_orders o
set connections = $3, released = $4
where o.broker = $1 and o.request = $2`
)

// consumerReleaseRequest is a request to release a consumer's messages: a row of leat.consumer_orders.
type consumerReleaseRequest struct {
	Request           string
	Queue             domain.ChannelID
	Consumer, Address string
	Disconnect        bool
	Actor             string

	domain.Receipt // if set, the request only revokes this receipt of a cancelled message
}

// appliesTo reports whether this request to release a consumer's messages applies to c. It compares only the first 200
// characters of the names, because the consumer list truncates them to that length.
func (o *consumerReleaseRequest) appliesTo(c *Consumer) bool {
	return c.channel.ID == o.Queue && (o.Address == "" || o.Address == c.request.Client) &&
		fmt.Sprintf("%.200s", c.request.Consumer) == fmt.Sprintf("%.200s", o.Consumer)
}

// processReleaseRequests executes this broker's requests in leat.consumer_orders.
func (dl *Deliverer) processReleaseRequests(ctx context.Context) error {
	dl.releaseRequestsMu.Lock()
	defer dl.releaseRequestsMu.Unlock()
	var (
		broker = dl.env.Notifier.Broker()
		orders []consumerReleaseRequest
	)
	err := stmt.Run(ctx, dl.env.Pool, stmt.Statement{SQL: pendingReleaseRequestsSQL, Args: []any{broker}, Read: func(rows pgx.Rows) (err error) {
		orders, err = pgx.CollectRows(rows, pgx.RowToStructByPos[consumerReleaseRequest])
		return err
	}})
	if err != nil {
		return err
	}
	for _, o := range orders {
		var consumers []*Consumer
		if o.Message != 0 {
			dl.revoke(o.Queue, o.Receipt)
		} else {
			consumers = dl.registry.matching(o.appliesTo)
		}
		released, err := dl.releaseConsumers(ctx, consumers, &o)
		if err == nil {
			err = stmt.Run(ctx, dl.env.Pool, stmt.NoRow(answerReleaseRequestSQL, broker, o.Request, len(consumers), released))
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// releaseConsumers releases the consumers' messages. It first stops deliveries to all of them, so that none receives another's
// messages.
func (dl *Deliverer) releaseConsumers(ctx context.Context, consumers []*Consumer, o *consumerReleaseRequest) (released int, err error) {
	for _, c := range consumers {
		c.beginCoolDown(true)
		defer c.beginCoolDown(false)
	}
	for _, c := range consumers {
		receipts := c.Outstanding()
		n, err := dl.releaseInChunks(ctx, c.channel, o.Actor, receipts)
		if err != nil {
			return released, err
		}
		released += n
		c.mu.Lock()
		c.outstanding.remove(receipts)
		c.recordRevocation(receipts, false)
		c.mu.Unlock()
		if o.Disconnect {
			c.endErr.Store(new(error(domain.NewError(domain.ConsumerDisconnected, "An operator has disconnected the consumer from %s.", c.channel.Name))))
			dl.unregister(c)
			dl.env.Logger.Info("an operator has disconnected a consumer",
				"queue", c.channel.Name, "consumer", c.request.Consumer, "address", c.request.Client, "operator", o.Actor)
		}
	}
	return released, nil
}

func (c *Consumer) beginCoolDown(relieving bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.coolDownUntil = time.Now().Add(revokeCoolDown)
	c.operatorReleasing = relieving
	c.signalWindowChanged()
}

// matching returns consumers of this broker.
func (u *consumerRegistry) matching(match func(*Consumer) bool) (found []*Consumer) {
	u.mu.Lock()
	defer u.mu.Unlock()
	for _, q := range u.queues {
		for _, c := range q.consumers {
			if match(c) {
				found = append(found, c)
			}
		}
	}
	return found
}
