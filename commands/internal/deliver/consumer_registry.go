package deliver

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/commands/internal/core"
	"leat/commands/internal/stmt"
	"leat/commands/internal/usage"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/supervise"
)

// consumerRegistry is the registry of this broker's consumers. Their counts are shared with other brokers in leat.queue_uses.
type consumerRegistry struct {
	mu              sync.Mutex
	queues          map[domain.ChannelID]*queueConsumers
	addedSinceCount bool // a consumer was added since the consumers were last counted
}

// queueConsumers has the consumers of a queue. The mutex of uses guards its fields.
type queueConsumers struct {
	queueID          domain.ChannelID
	consumers        []*Consumer   // in the order of their arrival
	needsSave        bool          // leat.queue_uses does not have these consumers yet
	ownsSingleActive bool          // no other broker has a single active consumer that registered earlier
	pauseReason      string        // why the queue was paused at the last check; "" if it was not
	writeLock        chan struct{} // mutex that serializes this queue's writes to leat.queue_uses
}

// consumersOf returns the consumers of a queue. The caller holds mu.
func (u *consumerRegistry) consumersOf(id domain.ChannelID) *queueConsumers {
	q := u.queues[id]
	if q == nil {
		q = &queueConsumers{queueID: id, writeLock: make(chan struct{}, 1)}
		u.queues[id] = q
	}
	return q
}

// add registers a consumer. It fails if an Exclusive consumer would have to share the queue.
func (u *consumerRegistry) add(c *Consumer) error {
	u.mu.Lock()
	defer u.mu.Unlock()
	q := u.consumersOf(c.channel.ID)
	if len(q.consumers) > 0 && (c.request.Exclusive || q.consumers[0].request.Exclusive) {
		return queueInUseError(c)
	}
	q.consumers = append(q.consumers, c)
	q.needsSave = true
	c.queueConsumers = q
	u.addedSinceCount = true
	return nil
}

func (u *consumerRegistry) remove(c *Consumer) (found bool) {
	u.mu.Lock()
	defer u.mu.Unlock()
	q := c.queueConsumers
	i := slices.Index(q.consumers, c)
	if i < 0 {
		return false
	}
	if q.firstSingleActive() == c {
		q.ownsSingleActive = false // the next single active consumer may be on another broker
	}
	q.consumers = slices.Delete(q.consumers, i, i+1)
	q.needsSave = true
	return true
}

// firstSingleActive returns the first consumer in single-active-consumer mode, or nil.
func (q *queueConsumers) firstSingleActive() *Consumer {
	if i := slices.IndexFunc(q.consumers, func(c *Consumer) bool { return c.request.Single }); i >= 0 {
		return q.consumers[i]
	}
	return nil
}

// singleActiveSince returns when the first consumer in single-active-consumer mode registered, or nil.
func (q *queueConsumers) singleActiveSince() *time.Time {
	if c := q.firstSingleActive(); c != nil {
		return c.registeredAt
	}
	return nil
}

// setOwnsSingleActive records whether the queue's single active consumer, the earliest across all brokers, is on this broker.
func (q *queueConsumers) setOwnsSingleActive(first bool) {
	if q.ownsSingleActive != first {
		q.ownsSingleActive = first
		if c := q.firstSingleActive(); c != nil {
			c.signalWindowChanged()
		}
	}
}

// isActive reports whether c is its queue's single active consumer, and so may get messages.
func (u *consumerRegistry) isActive(c *Consumer) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	return c.queueConsumers.ownsSingleActive && c.queueConsumers.firstSingleActive() == c
}

func queueInUseError(c *Consumer) *domain.Error {
	if c.request.Exclusive {
		return domain.NewError(domain.QueueInUse, "The queue %s has a consumer already, so it cannot have an exclusive one.", c.channel.Name)
	}
	return domain.NewError(domain.QueueInUse, "The queue %s has an exclusive consumer.", c.channel.Name)
}

// Consumer registrations on a queue are serialized with each other and with its deletion. They commit durably, because
// a queue that lost the record of its consumer could be deleted as unused.
const (
	shortLockTimeoutSQL = `-- commands.shortLockTimeout
select set_config('lock_timeout', $1, true)`
	lockQueueSQL = `-- commands.lockQueue
select c.id
from leat.channels c
where c.id = $1 and c.deleted_at is null
for no key update`
	saveConsumersSQL = `-- commands.saveConsumers
insert into leat.queue_uses as u (channel_id, broker, consumers, exclusive, single_since, used_until, connected)
select c.id, $2, $3, $4, case when $5 then coalesce($6, now_) end, now_, $7::jsonb
from leat.channels c
cross join clock_timestamp() now_
where c.id = $1 and c.deleted_at is null
  and not exists (
    select from leat.queue_uses o
    where o.channel_id = c.id and o.broker <> $2 and o.consumers > 0 and (o.exclusive or $4))
on conflict (channel_id, broker) do update
set (consumers, exclusive, single_since, used_until, connected) =
    row(excluded.consumers, excluded.exclusive, excluded.single_since, excluded.used_until, excluded.connected)
returning u.used_until, ` + isFirstSingleActiveSQL

	// isFirstSingleActiveSQL tests whether the leat.queue_uses row u belongs to the broker with the earliest single active consumer.
	isFirstSingleActiveSQL = `(u.single_since is null or not exists (
    select from leat.queue_uses o
    where o.channel_id = u.channel_id and o.broker <> u.broker and o.single_since < u.single_since))`
)

// unregisterPrefixSQL deregisters consumers in leat.queue_uses. Callers append a condition.
const unregisterPrefixSQL = `
update leat.queue_uses u
set consumers = 0, exclusive = false, single_since = null, used_until = clock_timestamp()
where u.consumers > 0 and `

const unregisterConsumersSQL = `-- commands.leaveQueue` + unregisterPrefixSQL + `u.channel_id = $1 and u.broker = $2`

// saveQueueConsumers writes a queue's consumers to leat.queue_uses, unless another call has done so meanwhile. It returns
// queue_in_use on a conflict with an Exclusive consumer.
func (dl *Deliverer) saveQueueConsumers(ctx context.Context, q *queueConsumers) error {
	select {
	case q.writeLock <- struct{}{}:
		defer func() { <-q.writeLock }()
	case <-ctx.Done():
		return ctx.Err()
	}
	u := &dl.registry
	u.mu.Lock()
	stale := q.needsSave
	consumers := slices.Clone(q.consumers)
	since := q.singleActiveSince()
	single := q.firstSingleActive() != nil
	q.needsSave = false
	u.mu.Unlock()
	if !stale {
		return nil
	}
	var (
		now          time.Time // the database's current time
		alive, first bool
		err          error
		broker       = dl.env.Notifier.Broker()
	)
	if len(consumers) == 0 {
		err = stmt.Run(ctx, dl.env.Pool, stmt.NoRow(usage.AsyncSQL), stmt.NoRow(unregisterConsumersSQL, q.queueID, broker))
	} else {
		err = stmt.Run(ctx, dl.env.Pool, stmt.NoRow(shortLockTimeoutSQL, "2s"),
			stmt.OneRow(lockQueueSQL, []any{q.queueID}).Then(func() error { alive = true; return nil }),
			stmt.OneRow(saveConsumersSQL, []any{q.queueID, broker, len(consumers), consumers[0].request.Exclusive, single, since, connectionsJSON(consumers)}, &now, &first))
	}
	if errors.Is(err, pgx.ErrNoRows) {
		err = core.ChannelNotFound(consumers[0].channel.Name)
		if alive {
			err = queueInUseError(consumers[0])
		}
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	switch {
	case err != nil:
		q.needsSave = true
	case len(q.consumers) > 0:
		for _, c := range consumers {
			if c.registeredAt == nil {
				c.registeredAt = &now
			}
		}
		q.setOwnsSingleActive(first)
	case !q.needsSave:
		delete(u.queues, q.queueID)
	}
	return err
}

const maxListedConsumers = 100

// connectionsJSON returns the connection details of the first maxListedConsumers consumers, as JSON for leat.queue_uses.
func connectionsJSON(consumers []*Consumer) string {
	type connection struct {
		Consumer string    `json:"consumer"`
		Client   string    `json:"client"`
		Prefetch int       `json:"prefetch"`
		Since    time.Time `json:"since"`
		heldMessages
	}
	list := make([]connection, min(len(consumers), maxListedConsumers))
	for i := range list {
		c := consumers[i]
		list[i] = connection{c.request.Consumer, c.connectionInfo.Client, c.connectionInfo.Prefetch, c.connectionInfo.Since, c.reportedHeldMessages()}
	}
	text, _ := json.Marshal(list) // cannot fail for these types
	return string(text)
}

// register registers a consumer with its queue.
func (dl *Deliverer) register(ctx context.Context, c *Consumer) error {
	if err := dl.registry.add(c); err != nil {
		return err
	}
	err := dl.saveQueueConsumers(ctx, c.queueConsumers)
	if err != nil {
		dl.registry.remove(c)
	}
	return err
}

// unregisterTimeout is how long a closing consumer waits for leat.queue_uses to be updated. After an error, reconcileConsumers retries.
const unregisterTimeout = time.Second

// unregister undoes register. It is idempotent.
func (dl *Deliverer) unregister(c *Consumer) {
	if !dl.registry.remove(c) {
		return
	}
	ctx, cancel := context.WithTimeout(dl.env.Work, unregisterTimeout)
	defer cancel()
	_ = dl.saveQueueConsumers(ctx, c.queueConsumers)
}

const (
	// Deregisters the consumers of dead brokers after a grace period, because a broker that has just started or lost
	// its connection may not be in leat.brokers yet.
	unregisterDeadBrokersSQL = `-- commands.endDeadUses` + unregisterPrefixSQL + `u.broker <> $1
  and u.used_until < clock_timestamp() - $2::interval and leat_core.broker_is_dead(u.broker)`

	// Prunes old rows of leat.queue_uses. All that must be kept is a queue's most recent use, and whether it ever had a
	// consumer.
	pruneRegistrationsSQL = `-- commands.pruneRegistrations
delete from leat.queue_uses u
using leat.channels c
where c.id = u.channel_id and u.consumers = 0
  and (c.delete_after = '0' or exists (
    select from leat.queue_uses o
    where o.channel_id = u.channel_id and (o.used_until, o.ctid) > (u.used_until, u.ctid) and (o.broker is not null or u.broker is null)))`

	ownRegistrationsSQL = `-- commands.ownRegistrations
select u.channel_id, u.consumers, u.single_since, ` + isFirstSingleActiveSQL + `,
    coalesce(policy.processing_timeout, '0'), coalesce(policy.lease, '0'), coalesce(policy.max_deliveries, 0), coalesce(policy.paused, ''),
    exists (select from leat.consumer_orders o where o.broker = u.broker and o.connections is null and o.expires_at > clock_timestamp())
from leat.queue_uses u
left join lateral (select c.processing_timeout, c.lease, c.max_deliveries, c.paused from leat.channels c where c.id = u.channel_id limit 1) policy on true
where u.broker = $1 and u.consumers > 0`

	registryUnchangedSQL = `-- commands.registryUnchanged
select (select sum(u.consumers) from leat.queue_uses u where u.broker = $1) is not distinct from $2::bigint
   and not exists (select from leat.consumer_orders o where o.broker = $1 and o.connections is null and o.expires_at > clock_timestamp())`
)

// registrationRow is a row of this broker in leat.queue_uses.
type registrationRow struct {
	Queue     domain.ChannelID
	Consumers int
	Since     *time.Time
	First     bool
	Timeout   time.Duration // the queue's processing timeout
	Lease     time.Duration // the queue's default lease
	Attempts  int64         // the queue's maxDeliveries
	Paused    string        // why the queue is paused
	Ordered   bool          // leat.consumer_orders asks this broker to release a consumer's messages
}

var registryTask = supervise.DeclareWork("consumer registry", `exists (select from leat.queue_uses)`)

// reconcileConsumers deregisters the consumers of dead brokers, processes leat.consumer_orders, announces pauses, and activates
// Single consumers whose turn has come. It also reconciles leat.queue_uses with this broker's consumers: a crash may have lost
// rows, or another broker may have taken this one for dead.
func (dl *Deliverer) reconcileConsumers(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, core.BatchTimeout)
	defer cancel()
	if err := dl.usageTracker.ReportService(ctx); err != nil {
		return err
	}
	var (
		broker = dl.env.Notifier.Broker()
		rows   []registrationRow
		errs   []error
		same   bool
	)
	tidyAnd := func(read stmt.Statement) error {
		return stmt.Run(ctx, dl.env.Pool, stmt.NoRow(usage.AsyncSQL), stmt.NoRow(unregisterDeadBrokersSQL, broker, eventstore.BrokerLife), stmt.NoRow(pruneRegistrationsSQL), read)
	}
	if queues, consumers, steady := dl.registry.counts(); !steady {
		dl.registryScan.Reset()
	} else if queues == 0 && supervise.Idle(ctx, registryTask) {
		return nil
	} else if !dl.registryScan.Due(ctx, dl.env.Pool, queues) { // the log is idle, so no policy has changed
		if err := tidyAnd(stmt.OneRow(registryUnchangedSQL, []any{broker, consumers}, &same)); err != nil || same {
			dl.registry.checkLongHeld()
			dl.registry.announcePauses()
			return err
		}
	}
	err := tidyAnd(stmt.Statement{SQL: ownRegistrationsSQL, Args: []any{broker}, Read: func(found pgx.Rows) (err error) {
		rows, err = pgx.CollectRows(found, pgx.RowToStructByPos[registrationRow])
		return err
	}})
	if err != nil {
		dl.registryScan.Reset()
		return err
	}
	if len(rows) > 0 && rows[0].Ordered {
		errs = append(errs, dl.processReleaseRequests(ctx))
	}
	dl.registry.checkLongHeld()
	wrong := dl.registry.outOfSyncQueues(rows)
	dl.registry.announcePauses()
	for _, q := range wrong {
		switch err := dl.saveQueueConsumers(ctx, q); {
		case errors.Is(err, &domain.Error{Code: domain.QueueInUse}), core.IsGone(err): // end the consumers: with a full prefetch window, they would not see the error
			dl.registry.endConsumers(q, err)
		default:
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

// counts counts the queues and consumers registered on this broker. steady is true if no consumer was added since the
// last call, none is in single-active-consumer mode, and leat.queue_uses needs no update.
func (u *consumerRegistry) counts() (queues, consumers int, steady bool) {
	u.mu.Lock()
	defer u.mu.Unlock()
	steady = !u.addedSinceCount
	u.addedSinceCount = false
	for _, q := range u.queues {
		consumers += len(q.consumers)
		steady = steady && !q.needsSave && q.firstSingleActive() == nil
	}
	return len(u.queues), consumers, steady
}

// outOfSyncQueues returns the queues whose rows in leat.queue_uses are wrong.
func (u *consumerRegistry) outOfSyncQueues(rows []registrationRow) (wrong []*queueConsumers) {
	u.mu.Lock()
	defer u.mu.Unlock()
	known := make(map[domain.ChannelID]registrationRow, len(rows))
	for _, row := range rows {
		known[row.Queue] = row
		u.consumersOf(row.Queue) // creates an entry even if the queue has no local consumers
	}
	for id, q := range u.queues {
		row := known[id]
		q.pauseReason = row.Paused
		since := q.singleActiveSince()
		for _, c := range q.consumers {
			if row.Queue != 0 {
				c.setProcessingTimeout(row.Timeout)
				c.maxDeliveries.Store(row.Attempts)
				if c.queueLease.Swap(int64(row.Lease)) != int64(row.Lease) {
					c.signalWindowChanged()
				}
			}
		}
		same := row.Since == since || row.Since != nil && since != nil && row.Since.Equal(*since)
		if !q.needsSave && same && row.Consumers == len(q.consumers) {
			q.setOwnsSingleActive(row.First)
		} else {
			q.needsSave = true
			wrong = append(wrong, q)
		}
	}
	return wrong
}

// endConsumers ends all consumers of a queue with an error.
func (u *consumerRegistry) endConsumers(q *queueConsumers, err error) {
	u.mu.Lock()
	defer u.mu.Unlock()
	for _, c := range q.consumers {
		c.endErr.Store(&err)
		c.signalWindowChanged()
	}
}

const countConsumersSQL = `-- commands.countConsumers
select coalesce(sum(u.consumers), 0)
from leat.channels c
left join leat.queue_uses u on u.channel_id = c.id
where c.name = $1 and c.deleted_at is null
group by c.id`

// Consumers implements commands.Broker.Consumers.
func (dl *Deliverer) Consumers(ctx context.Context, queue string) (n int, err error) {
	err = stmt.QueryRow(ctx, dl.env.Pool, countConsumersSQL, []any{queue}, &n)
	if errors.Is(err, pgx.ErrNoRows) {
		err = core.ChannelNotFound(queue)
	}
	return n, err
}
