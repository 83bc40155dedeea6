package queries

import (
	"context"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"leat/eventstore"
	"leat/queries/internal/stmt"
)

// DeclaredAsOf returns the declared configuration at a past moment, computed from the log. Progress, failures and
// secrets are not logged, so they do not reflect that moment. The error is events_gone if retention has dropped the
// moment.
func (q *Queries) DeclaredAsOf(ctx context.Context, m Moment) (d Declared, err error) {
	ctx, cancel := context.WithTimeout(ctx, asOfTimeout)
	defer cancel()
	err = pgx.BeginTxFunc(ctx, q.pool, pgx.TxOptions{IsoLevel: pgx.RepeatableRead, AccessMode: pgx.ReadOnly}, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, asOfPlannerSettingsSQL); err != nil {
			return err
		}
		d, err = DeclaredIn(ctx, catalogAsOfTx{tx, m.Position})
		return err
	})
	return d, stmt.Wrap(err, "read what was declared at position %d", m.Position)
}

// asOfPlannerSettingsSQL disables nested loops and JIT, because tables reconstructed from the log have no indexes or statistics.
const asOfPlannerSettingsSQL = `-- queries.asOfPlannerSettings
select set_config('enable_nestloop', 'off', true), set_config('jit', 'off', true)`

// declaredPointsAsOfSQL is a statement of its own, because points are not among the tables of the catalog.
const declaredPointsAsOfSQL = `-- queries.declaredPointsAsOf
select c.name,
       p.name,
       p.partitions,
       p.single_active,
       p.match,
       leat_core.failure_policy(jsonb_populate_record(null::leat.points, jsonb_build_object('failures', p.failures)))
from leat.channels c
join leat_core.fold_points($1, settings_only => true) p on p.channel_id = c.id and p.partition = 0
where c.deleted_at is null
order by c.name, p.name`

// catalogTablePattern matches the catalog tables to replace with their past state. It ignores joined tables, which only supply
// channel names, because the live table keeps those.
var catalogTablePattern = regexp.MustCompile(`\bfrom leat\.(channels|links|relays|mirrors|schedules|users|vhosts|permissions|configuration)\b`)

// catalogAsOfTx wraps a transaction and rewrites its queries to read the catalog tables as of a log position. This lets
// DeclaredIn use the same SQL for the present and the past.
type catalogAsOfTx struct {
	pgx.Tx
	position eventstore.Position
}

func (p catalogAsOfTx) Query(ctx context.Context, sql string, args ...any) (pgx.Rows, error) {
	tables := map[string]string{}
	for _, m := range catalogTablePattern.FindAllStringSubmatch(sql, -1) {
		tables[m[1]] = fmt.Sprintf("past_%s as materialized (select * from leat_core.catalog_at(null::%s, $%d))", m[1], "leat."+m[1], len(args)+1)
	}
	sql = "with " + strings.Join(slices.Sorted(maps.Values(tables)), ",\n") + "\n" + catalogTablePattern.ReplaceAllString(sql, "from past_$1")
	return p.Tx.Query(ctx, sql, append(args, p.position)...)
}
