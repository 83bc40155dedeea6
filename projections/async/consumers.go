package async

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"
)

// Consumers stores when each consumer was last seen in a channel, and what it did there.
type Consumers struct{}

// Name is "consumers".
func (Consumers) Name() string { return "consumers" }

// Version implements Projection.
func (Consumers) Version() int { return 1 }

// applyConsumerActivitySQL adds a batch of events to the per-consumer counts in leat.consumer_activity. Dead-lettering that the
// broker does itself is not attributed to a consumer: on lease expiry, on TTL expiry, or when an opening circuit
// dead-letters the rest of a key.
const applyConsumerActivitySQL = `-- async.applyConsumerActivity
insert into leat.consumer_activity as c (generation, channel_id, consumer, first_seen, last_seen, delivered, acked, failed, released)
with e as (
    select * from unnest($2::integer[], $3::text[], $4::timestamptz[], $5::text[], $6::text[], $7::bigint[]) e (channel, actor, at, kind, reason, messages)
)` + consumerActivitySQL + `
on conflict (generation, channel_id, consumer) do update
set first_seen = least(c.first_seen, excluded.first_seen),
    last_seen = greatest(c.last_seen, excluded.last_seen),
    delivered = c.delivered + excluded.delivered,
    acked = c.acked + excluded.acked,
    failed = c.failed + excluded.failed,
    released = c.released + excluded.released`

// consumerActivitySQL aggregates consumer activity from the events in a relation named e.
//
// kinds: leases + settles - message.lease_expired
const consumerActivitySQL = `
select $1::integer,
       e.channel,
       e.actor,
       min(e.at),
       max(e.at),
       coalesce(sum(e.messages) filter (where e.kind = 'message.delivered'), 0),
       coalesce(sum(e.messages) filter (where e.kind = 'message.acked'), 0),
       coalesce(sum(e.messages) filter (where e.kind in ('message.retried', 'message.dead_lettered')), 0),
       coalesce(sum(e.messages) filter (where e.kind = 'message.released'), 0)
from e
where e.kind in ('message.delivered', 'message.extended', 'message.acked', 'message.retried', 'message.released', 'message.discarded')
   or (e.kind = 'message.dead_lettered' and e.reason <> 'circuit_open' and e.actor <> 'leat')
group by e.channel, e.actor`

// Apply updates the projection in one statement.
func (Consumers) Apply(ctx context.Context, tx pgx.Tx, r Range) error {
	log, err := r.readEvents(ctx, tx)
	if err != nil || len(log.otherEvents) == 0 {
		return err
	}
	n := len(log.otherEvents)
	channels := make([]int32, n)
	actors := make([]string, n)
	ats := make([]time.Time, n)
	kinds := make([]string, n)
	reasons := make([]string, n)
	messages := make([]int64, n)
	for i := range log.otherEvents {
		h := &log.otherEvents[i]
		channels[i] = int32(h.Channel)
		actors[i] = h.Actor
		ats[i] = h.At
		kinds[i] = string(h.Kind)
		reasons[i] = h.Reason
		messages[i] = int64(h.Named)
	}
	_, err = tx.Exec(ctx, applyConsumerActivitySQL, r.Generation, channels, actors, ats, kinds, reasons, messages)
	return err
}

const dropConsumersSQL = `-- async.dropConsumers
delete from leat.consumer_activity m
where m.ctid = any (array(
    select x.ctid
    from leat.consumer_activity x
    where x.generation = $1
    limit 10000))`

// Drop removes rows of a generation.
func (Consumers) Drop(ctx context.Context, tx pgx.Tx, generation int) (int64, error) {
	return dropGenerationRows(ctx, tx, generation, dropConsumersSQL)
}
