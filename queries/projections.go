package queries

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/domain"
	"leat/queries/internal/stmt"
)

// Projection is the status of one generation (build) of an asynchronous projection.
type Projection struct {
	Name           string
	Generation     int
	Version        int    // version of the projection's code
	State          string // live, building or retired
	Stopped        bool
	Position       domain.Position // last position of the log that it includes
	Settled        domain.Position // the log's settled position, up to which the projection can read
	MovedAt        time.Time
	Lag            time.Duration // age of the first event that it does not include
	FailedPosition *domain.Position
	FailedAt       *time.Time
	Error          string
}

const projectionsSQL = `-- queries.Projections
select p.name,
       p.generation,
       p.version,
       p.state,
       p.stopped,
       p.position,
       greatest(s.settled, p.position),
       p.moved_at,
       greatest(coalesce(clock_timestamp() - n.at, '0'), '0'),
       p.failed_position,
       p.failed_at,
       coalesce(p.error, '')
from (select leat_core.settled_position() as settled) s
cross join leat.projections p
left join lateral leat_core.next_event(p.position + 1) n on n.position <= s.settled
order by p.name, p.generation`

// Projections lists the asynchronous projections with their lag.
func (q *Queries) Projections(ctx context.Context) ([]Projection, error) {
	list, err := stmt.Collect(ctx, q.pool, pgx.RowToStructByPos[Projection], projectionsSQL)
	return list, stmt.Wrap(err, "list projections")
}

const liveProjectionPositionSQL = `-- queries.livePosition
select coalesce(max(p.position), 0)
from leat.projections p
where p.name = $1
  and p.state = 'live'`

// projectionPollInterval is the time between two checks of a projection's position.
const projectionPollInterval = 25 * time.Millisecond

// Arrive waits until a projection includes all events up to a position, or until the timeout, and returns the
// projection's position. With the position that a command returned, a client can read its own writes.
func (q *Queries) Arrive(ctx context.Context, projection string, at domain.Position, timeout time.Duration) (domain.Position, error) {
	deadline := time.NewTimer(timeout)
	defer deadline.Stop()
	for {
		var position domain.Position
		if err := q.pool.QueryRow(ctx, liveProjectionPositionSQL, projection).Scan(&position); err != nil {
			return 0, stmt.Wrap(err, "look how far %s is", projection)
		}
		if position >= at {
			return position, nil
		}
		select {
		case <-ctx.Done():
			return position, ctx.Err()
		case <-deadline.C:
			return position, q.projectionLagError(ctx, projection, position, at)
		case <-time.After(projectionPollInterval):
		}
	}
}

// projectionLagError is the error for a projection that is behind. It names the transaction that holds
// the projection back.
func (q *Queries) projectionLagError(ctx context.Context, projection string, position, at domain.Position) error {
	holder, err := q.store.OpenAppend(ctx, at)
	if err != nil {
		return stmt.Wrap(err, "look what holds back %s", projection)
	}
	e := domain.NewError(domain.Busy, "The projection %s is at position %d and has not reached %d yet.", projection, position, at)
	if holder != nil {
		e.Message += fmt.Sprintf(" An open transaction that has published holds it back: %s.", holder)
	}
	e.RetryAfter = time.Second
	return e
}
