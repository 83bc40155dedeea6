package queries

import (
	"context"
	"fmt"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/queries/internal/stmt"
)

const pointStartWarningSQL = `-- queries.PointStartWarning
select $4::timestamptz > clock_timestamp(),
       (select lower(leat_core.given_up_offsets(p, $3)) from leat.points p where p.channel_id = ` + channelByNameSQL + ` and p.name = $2)`

// PointStartWarning returns a warning about a point that has just been created or reset at start, or "" if it is likely
// to do what was meant.
func (q *Queries) PointStartWarning(ctx context.Context, p *eventstore.Point, start domain.Start) (string, error) {
	var (
		inFuture bool
		givenUp  *domain.Offset
	)
	err := q.pool.QueryRow(ctx, pointStartWarningSQL, p.Stream, p.Name, p.Next.Offset, start.Time).Scan(&inFuture, &givenUp)
	switch {
	case err != nil:
		return "", stmt.Wrap(err, "look at point %q of %q", p.Name, p.Stream)
	case inFuture:
		return fmt.Sprintf("The time is in the future, so the point is at the end of the stream, and skips any backlog before offset %d. "+
			"Its readers get new messages at once, without waiting for that time.", p.Next.Offset), nil
	case givenUp != nil:
		return fmt.Sprintf("The point will deliver messages again that it has parked or skipped, the first at offset %d. "+
			"A projector passes such a message without applying it if its read model has a later one. "+
			"Apply those messages with the projector's handler, or rebuild the read model.", *givenUp), nil
	}
	return "", nil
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
