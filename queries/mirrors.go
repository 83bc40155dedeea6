package queries

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"leat/eventstore/domain"
	"leat/queries/internal/request"
	"leat/queries/internal/stmt"
)

// Mirror copies a stream, or the log, to another broker.
type Mirror struct {
	Name       string
	Stream     string // "": the log
	Target     string
	Next       int64 // next stream offset or log position to copy
	Lag        int64 // number of offsets or positions not yet copied
	MirroredAt *time.Time
	Failure    string // why the mirror has stopped; "" while it works
	FailedAt   *time.Time
	DeclaredAt time.Time
	Lost       int64         // offsets or positions that retention removed before the target had them
	Age        time.Duration // age of the oldest message or event not yet mirrored
}

// Pool returns the connections to the primary, on which mirrors keep their checkpoints.
func (q *Queries) Pool() *pgxpool.Pool { return q.pool }

const mirrorColumns = `
select m.name,
       coalesce(c.name, ''),
       m.target,
       m.next,
       greatest(0, coalesce(e.next_offset, leat_core.settled_position() + 1) - m.next),
       m.mirrored_at,
       coalesce(m.failure, ''),
       m.failed_at,
       m.declared_at,
       coalesce(k.lost, 0) + greatest(0, coalesce(s.first_offset, (select b.first_position from leat.log_begin b)) - m.next),
       greatest(interval '0', clock_timestamp() - case
           when m.channel_id is null then (select v.at from leat_core.next_event(m.next) v)
           when greatest(m.next, s.first_offset) < e.next_offset then (
               select v.at from leat_core.stream_event(m.channel_id, greatest(m.next, s.first_offset)) v)
       end)
from leat.mirrors m
left join leat.mirror_checkpoints k on k.target = m.target and k.declared_at = m.declared_at
left join leat.streams s on s.channel_id = m.channel_id
left join leat.channels c on c.id = m.channel_id
left join leat.stream_ends e on e.channel_id = m.channel_id`

const mirrorsSQL = `-- queries.Mirrors` + mirrorColumns + `
order by m.name`

// Mirrors lists all mirrors by name.
func (q *Queries) Mirrors(ctx context.Context) ([]Mirror, error) {
	mirrors, err := stmt.Collect(ctx, q.pool, pgx.RowToStructByPos[Mirror], mirrorsSQL)
	return mirrors, stmt.Wrap(err, "list mirrors")
}

const mirrorSQL = `-- queries.Mirror` + mirrorColumns + `
where m.name = $1`

// Mirror returns one mirror.
func (q *Queries) Mirror(ctx context.Context, name string) (Mirror, error) {
	none := domain.NewError(domain.MirrorNotFound, "There is no mirror %q.", name)
	if request.CheckText("mirror", name) != nil {
		return Mirror{}, none
	}
	rows, err := q.pool.Query(ctx, mirrorSQL, name)
	if err != nil {
		return Mirror{}, stmt.Wrap(err, "look at mirror %s", name)
	}
	mirror, err := rowOrNotFound(rows, pgx.RowToStructByPos[Mirror], none)
	return mirror, stmt.Wrap(err, "look at mirror %s", name)
}

const mirrorsOfBrokerSQL = `-- queries.MirrorsOf` + mirrorColumns + `
where $1 = (
    select b.id
    from leat.brokers b
    where b.until > clock_timestamp()
    order by b.since desc, b.id
    limit 1)`

// MirrorsOf lists the mirrors that a broker has to run. The most recently started broker runs all of them, so one that
// replaces a dead broker takes over at once.
func (q *Queries) MirrorsOf(ctx context.Context, broker string) ([]Mirror, error) {
	mirrors, err := stmt.Collect(ctx, q.pool, pgx.RowToStructByPos[Mirror], mirrorsOfBrokerSQL, broker)
	return mirrors, stmt.Wrap(err, "list the mirrors of a broker")
}
