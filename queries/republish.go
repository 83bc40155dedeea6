package queries

import (
	"context"
	"math"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype/zeronull"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/queries/internal/request"
	"leat/queries/internal/stmt"
)

// RepublishesFilter selects a page of republishes.
type RepublishesFilter struct {
	Cursor string // from an earlier page
	Limit  int    // 1 to MaxLimit; 0 is DefaultLimit
}

const republishColumns = eventstore.RepublishColumns + `, coalesce(r.acked_by, ''), r.again is true, r.skip_links is true,
       r.gone_until,
       r.skip_recalled is true,
       coalesce(r.waiting, 0),
       coalesce(r.superseded, 0),
       coalesce(r.recalled, 0),
       coalesce(r.newer, ''),
       coalesce(r.newer_messages, 0),
       not r.finished and r.changed_at < clock_timestamp() - interval '5s'`

const republishesSQL = `-- queries.Republishes
select ` + republishColumns + `
from leat.republishes r
where r.id < $1
order by r.id desc
limit $2`

// Republishes lists all republishes, the newest first. The second result is the cursor of the next
// page, or "" on the last page.
func (q *Queries) Republishes(ctx context.Context, f RepublishesFilter) (page []eventstore.Republish, next string, err error) {
	before, limit, err := request.ParsePageParams(f.Cursor, f.Limit)
	if err != nil {
		return nil, "", err
	}
	if before == 0 {
		before = math.MaxInt64
	}
	page, err = stmt.Collect(ctx, q.pool, scanRepublish, republishesSQL, before, limit+1)
	if err != nil {
		return nil, "", stmt.Wrap(err, "list republishes")
	}
	if len(page) > limit {
		page = page[:limit]
		next = request.Cursor(page[limit-1].ID).String()
	}
	return page, next, nil
}

const republishSQL = `-- queries.Republish
select ` + republishColumns + `
from leat.republishes r
where r.id = $1`

// Republish returns the state of one republish.
func (q *Queries) Republish(ctx context.Context, id domain.Position) (eventstore.Republish, error) {
	rows, err := q.pool.Query(ctx, republishSQL, id)
	if err != nil {
		return eventstore.Republish{}, stmt.Wrap(err, "look at republish %d", id)
	}
	r, err := rowOrNotFound(rows, scanRepublish, domain.NewError(domain.RepublishNotFound, "There is no republish %d.", id))
	return r, stmt.Wrap(err, "look at republish %d", id)
}

func scanRepublish(row pgx.CollectableRow) (r eventstore.Republish, err error) {
	return r, row.Scan(append(r.Columns(), &r.AckedBy, &r.Again, &r.SkipLinks,
		(*zeronull.Timestamptz)(&r.GoneUntil), &r.SkipRecalled, &r.Waiting, &r.Superseded, &r.Recalled, &r.Newer, &r.NewerMessages, &r.Stalled)...)
}
