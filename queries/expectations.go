package queries

import (
	"context"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/queries/internal/stmt"
)

// Expectation has the settings by which a channel tells the alerts what is normal for it.
type Expectation struct {
	Channel string        // "" for the default exchange of VHost
	Alerts  []string      // expectedAlerts
	Wait    time.Duration // expectedWait
	VHost   string        // the virtual host of the channel, if that has expectations; otherwise ""
	Kind    string
}

const expectationsSQL = `-- queries.Expectations
select c.name,
       c.expected_alerts,
       c.expected_wait,
       coalesce(v.name, ''),
       c.kind
from leat.channels c
left join leat.vhosts v on v.name = c.amqp ->> 'vhost' and v.expectations is not null
where c.deleted_at is null
  and (c.expected_alerts <> '{}' or c.expected_wait > '0' or v.name is not null)
union all
select '', '{}', '0', v.name, 'exchange'
from leat.vhosts v
where v.expectations is not null`

// Expectations returns the channels that have such settings, or may get them from their virtual host. If any may, it also returns the
// virtual hosts.
func (q *Queries) Expectations(ctx context.Context) ([]Expectation, []VHost, error) {
	list, err := stmt.WithGenericPlan(ctx, q.pool, pgx.RowToStructByPos[Expectation], expectationsSQL)
	if err != nil || !slices.ContainsFunc(list, func(e Expectation) bool { return e.VHost != "" }) {
		return list, nil, stmt.Wrap(err, "read the expectations of channels")
	}
	vhosts, err := stmt.Collect(ctx, q.pool, scanVHost, vhostsSQL)
	return list, vhosts, stmt.Wrap(err, "read the expectations of virtual hosts")
}
