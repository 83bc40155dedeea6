package queries

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/domain"
	"leat/queries/internal/request"
	"leat/queries/internal/stmt"
)

// Relay publishes the rows of a table to a channel.
type Relay struct {
	Name       string
	Table      string // schema-qualified, and quoted if necessary
	Channel    string
	Key        string // metadata whose value becomes the routing key; "" if there is none
	Remove     bool
	Every      time.Duration
	Moved      int64
	MovedAt    *time.Time // nil: no row was moved yet
	Lag        int64      // number of waiting rows, counted up to 10,000
	RestoredAt *time.Time // when the relay last had to reset its position; nil: never
	Failure    string     // why the relay has stopped; "" while it works
	FailedAt   *time.Time
	DeclaredAt time.Time
}

const relayColumns = `
select r.name,
       r.source,
       c.name,
       r.key,
       r.remove,
       r.every,
       r.moved,
       r.moved_at,
       case
           when to_regclass(r.source) is null then 0
           else (select count(*) from leat_core.relay_rows(r, 10000, false))
       end,
       r.restored_at,
       coalesce(r.failure, ''),
       r.failed_at,
       r.declared_at
from leat.relays r
join leat.channels c on c.id = r.channel_id`

const relaysSQL = `-- queries.Relays` + relayColumns + `
order by r.name`

// Relays lists all relays by name.
func (q *Queries) Relays(ctx context.Context) ([]Relay, error) {
	relays, err := stmt.Collect(ctx, q.pool, scanRelay, relaysSQL)
	return relays, stmt.Wrap(err, "list relays")
}

const relaySQL = `-- queries.Relay` + relayColumns + `
where r.name = $1`

// Relay returns one relay.
func (q *Queries) Relay(ctx context.Context, name string) (Relay, error) {
	none := domain.NewError(domain.RelayNotFound, "There is no relay %q.", name)
	if request.CheckText("relay", name) != nil {
		return Relay{}, none
	}
	rows, err := q.pool.Query(ctx, relaySQL, name)
	if err != nil {
		return Relay{}, stmt.Wrap(err, "look at relay %s", name)
	}
	relay, err := rowOrNotFound(rows, scanRelay, none)
	return relay, stmt.Wrap(err, "look at relay %s", name)
}

func scanRelay(row pgx.CollectableRow) (r Relay, err error) {
	err = row.Scan(&r.Name, &r.Table, &r.Channel, &r.Key, &r.Remove, &r.Every, &r.Moved, &r.MovedAt, &r.Lag, &r.RestoredAt,
		&r.Failure, &r.FailedAt, &r.DeclaredAt)
	return r, err
}
