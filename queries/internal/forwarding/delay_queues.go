// Package forwarding tells why a queue moves its dead letters to another channel: to retry them, to pass them on after a delay,
// or because they have failed. Alerts, flows and schedules share these rules.
//
// A retry loop is recognized by its routes (routes.go), and a delay queue by its policy and statistics (delay_queues.go).
package forwarding

import (
	"context"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"leat/eventstore"
	"leat/queries/internal/stmt"
)

// HasTargetSQL reports whether the queue c sends its dead letters to a fixed channel, or to the queue that their key names.
const HasTargetSQL = `(c.dead_letter_to is not null or leat_core.dead_letters_by_key(c))`

// neverAckedSQL reports whether no message of the queue c was ever acked. It is null if the statistics do not know the queue yet.
const neverAckedSQL = `(
    select t.acked = 0 from leat.channel_totals t where t.generation = ` + stmt.LiveStatisticsSQL + ` and t.channel_id = c.id)`

// IsDelayQueueSQL reports whether the queue c only serves to delay messages: it forwards them when they expire, and none was ever acked.
// A queue that the statistics do not know yet may have acked some.
const IsDelayQueueSQL = `(c.dead_letter_expired and ` + HasTargetSQL + ` and coalesce(` + neverAckedSQL + `, false))`

const workQueuesSQL = `-- queries.workQueues
select c.id from unnest($1::integer[]) c (id) where not ` + neverAckedSQL

// WorkQueues returns those of the queues that are certainly no delay queues, whatever their policy was when a message expired.
func WorkQueues(ctx context.Context, pool *pgxpool.Pool, queues []eventstore.ChannelID) ([]eventstore.ChannelID, error) {
	return stmt.WithGenericPlan(ctx, pool, pgx.RowTo[eventstore.ChannelID], workQueuesSQL, stmt.Int32s(queues))
}
