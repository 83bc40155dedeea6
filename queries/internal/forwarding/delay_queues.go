package forwarding

import (
	"context"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/domain"
	"leat/queries/internal/stmt"
)

// HasTargetSQL reports whether the queue c sends its dead letters to a fixed channel, or to the queue that their key names.
const HasTargetSQL = `(c.dead_letter_to is not null or leat_core.dead_letters_by_key(c))`

// forwardsExpiredSQL reports whether the queue c forwards its messages when they expire.
const forwardsExpiredSQL = `(c.dead_letter_expired and ` + HasTargetSQL + `)`

// neverAckedSQL reports whether no message of the queue c was ever acked. It is null if the statistics do not know the queue yet.
const neverAckedSQL = `(
    select t.acked = 0 from leat.channel_totals t where t.generation = ` + stmt.LiveStatisticsSQL + ` and t.channel_id = c.id)`

// OnlyForwardsSQL reports whether the queue c forwards its messages when they expire, and none was ever acked. The alerts about expiry
// spare such a queue. Unlike the other rules, they do so also if it has an expectedWait, and not before the statistics know it.
const OnlyForwardsSQL = `(` + forwardsExpiredSQL + ` and coalesce(` + neverAckedSQL + `, false))`

// isWorkQueueSQL reports whether the queue c is certainly no delay queue, whatever its policy was when a message expired.
const isWorkQueueSQL = `(c.expected_wait > '0' or coalesce(not ` + neverAckedSQL + `, false))`

// queueRole has what tells a delay queue from a work queue. The zero value is that of an unknown queue.
type queueRole struct {
	ID              domain.ChannelID
	IsWorkQueue     bool
	ForwardsExpired bool
}

const queueRolesSQL = `-- queries.queueRoles
select c.id, ` + isWorkQueueSQL + `, ` + forwardsExpiredSQL + `
from leat.channels c
where c.id = any ($1::integer[])`

func readRoles(ctx context.Context, db stmt.Batcher, queues []domain.ChannelID) (map[domain.ChannelID]queueRole, error) {
	list, err := stmt.WithGenericPlan(ctx, db, pgx.RowToStructByPos[queueRole], queueRolesSQL, stmt.Int32s(queues))
	roles := make(map[domain.ChannelID]queueRole, len(list))
	for _, role := range list {
		roles[role.ID] = role
	}
	return roles, err
}

const workQueueSQL = `-- queries.workQueue
select c.id from leat.channels c where c.name = $1 and c.deleted_at is null and ` + isWorkQueueSQL

// MayDelay reports whether an expiry in a queue may be the end of a delay, and so no failure.
func MayDelay(ctx context.Context, db stmt.Batcher, queue string) (bool, error) {
	found, err := stmt.WithGenericPlan(ctx, db, pgx.RowTo[domain.ChannelID], workQueueSQL, queue)
	return len(found) == 0, err
}
