package queries

import (
	"context"
	"fmt"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/queries/internal/stmt"
)

const pointStartWarningSQL = `-- queries.PointStartWarning
select (select lower(leat_core.given_up_offsets(p, $3)) from leat.points p where p.channel_id = ` + channelByNameSQL + ` and p.name = $2)`

// PointStartWarning returns a warning about a point that has just been created or reset, or "" if it is likely to do what
// was meant.
func (q *Queries) PointStartWarning(ctx context.Context, p *eventstore.Point) (string, error) {
	var givenUp *domain.Offset
	err := q.pool.QueryRow(ctx, pointStartWarningSQL, p.Stream, p.Name, p.Next.Offset).Scan(&givenUp)
	if err != nil || givenUp == nil {
		return "", stmt.Wrap(err, "look at point %q of %q", p.Name, p.Stream)
	}
	return fmt.Sprintf("The point will deliver messages again that it has parked or skipped, the first at offset %d. "+
		"A projector does not apply such a message if its read model has a later one. "+
		"Apply those messages with the projector's handler, or rebuild the read model.", *givenUp), nil
}

const republishWarningSQL = `-- queries.RepublishWarning
with recursive reached (id) as (
    select c.id from leat.channels c where c.name = $2 and c.deleted_at is null
    union
    select l.target_id
    from reached r
    cross join lateral (select l.target_id from leat.links l where l.source_id = r.id and l.enabled offset 0) l
    where not $3
)
select exists (
    select from reached r
    cross join lateral (select from leat.points p where p.channel_id = r.id and p.failures ->> 'parkIn' = $1 limit 1) p)`

// RepublishWarning returns a warning if source is the parking queue of a point, and target is that point's stream or has
// links that lead to it. Otherwise it returns "".
func (q *Queries) RepublishWarning(ctx context.Context, source, target string, skipLinks bool) (string, error) {
	if !eventstore.IsName(source) || !eventstore.IsName(target) {
		return "", nil
	}
	var returnsParked bool
	err := q.pool.QueryRow(ctx, republishWarningSQL, source, target, skipLinks).Scan(&returnsParked)
	if err != nil || !returnsParked {
		return "", stmt.Wrap(err, "look for points that park in %q", source)
	}
	return "A parked message is still in its stream. Republishing it there stores it a second time: every point gets it again, " +
		"and in a versioned stream it becomes a new version of its key. " +
		"Instead, apply the parked messages with the reader's handler, or rebuild its read model.", nil
}
