package queries

import (
	"context"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/domain"
	"leat/queries/internal/stmt"
)

// Dependent is something that is deleted with a channel, or stops working without it.
type Dependent struct {
	// Kind is point, link, schedule, mirror or relay; deadLetters for a queue that forwards its dead letters to the channel;
	// parking for a point that parks messages in it; or holding if that point also holds keys.
	Kind    string
	Name    string // a link is named by its ends, as in "orders -> billing"
	Channel string // the other end of a link, the forwarding queue or the parking point's stream; otherwise the channel itself
}

// The branches follow leat_core.delete_channel, and the effects of channel.deleted on the catalog.
const dependentsSQL = `-- queries.Dependents
select d.kind, d.name, (select o.name from leat.channels o where o.id = d.channel)
from leat.channels c
cross join lateral (
    select 'point', p.name, c.id from leat.points p where p.channel_id = c.id
    union all
    select 'link', c.name || ' -> ' || o.name, o.id from leat.links l join leat.channels o on o.id = l.target_id where l.source_id = c.id
    union all
    select 'link', o.name || ' -> ' || c.name, o.id from leat.links l join leat.channels o on o.id = l.source_id where l.target_id = c.id
    union all
    select 'schedule', s.name, c.id from leat.schedules s where s.channel_id = c.id
    union all
    select 'mirror', m.name, c.id from leat.mirrors m where m.channel_id = c.id
    union all
    select 'relay', r.name, c.id from leat.relays r where r.channel_id = c.id
    union all
    select 'deadLetters', o.name, o.id from leat_core.dead_letter_sources(c.id) o
    union all
    select case when p.holds then 'holding' else 'parking' end, p.name, p.channel_id from leat_core.parking_points(c.name) p
) d (kind, name, channel)
where c.id = $1
order by 1, 2, 3`

// Dependents lists what the deletion of a channel affects, apart from its messages and clients.
func (q *Queries) Dependents(ctx context.Context, channel domain.ChannelID) ([]Dependent, error) {
	dependents, err := stmt.Collect(ctx, q.pool, pgx.RowToStructByPos[Dependent], dependentsSQL, channel)
	return dependents, stmt.Wrap(err, "list what depends on channel %d", channel)
}

const deletionNeedsForceSQL = `-- queries.DeletionNeedsForce
select exists (select from leat.channels c, leat_core.deletion_refusal(c, $2) r where c.id = $1 and r.errcode is not null)`

// DeletionNeedsForce reports whether a channel that holds so many messages can be deleted only with force. It applies
// the rule of the deletion itself, but takes no locks.
func (q *Queries) DeletionNeedsForce(ctx context.Context, channel domain.ChannelID, messages int64) (needed bool, err error) {
	err = q.pool.QueryRow(ctx, deletionNeedsForceSQL, channel, messages).Scan(&needed)
	return needed, stmt.Wrap(err, "check the deletion of channel %d", channel)
}
