package queries

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/priority"
	"leat/queries/internal/history"
	"leat/queries/internal/revisions"
	"leat/queries/internal/stmt"
)

// CatalogMoment returns the moment of m's position or, if that is 0, of its time. Unlike MomentAt and MomentOf, it
// continues into the archive. Only DeclaredAsOf, Rights and Revisions accept such a moment.
func (q *Queries) CatalogMoment(ctx context.Context, m Moment) (Moment, error) {
	return q.log.CatalogMoment(ctx, m)
}

// DeclaredAsOf returns the declared configuration at a past moment, computed from the log or the archive. Progress,
// failures and secrets do not reflect that moment. The error is events_gone if retention has dropped the moment, and no
// archive has it.
func (q *Queries) DeclaredAsOf(ctx context.Context, m Moment) (d Declared, err error) {
	d, err = q.foldDeclared(ctx, m.Position, nil)
	if history.AsDropped(eventstore.FromPg(err)) != nil {
		d, err = q.foldArchived(ctx, m.Position, err)
	}
	return d, stmt.Wrap(err, "read what was declared at position %d", m.Position)
}

// foldArchived computes the configuration from the archive. It returns the database's refusal if the position is not there.
func (q *Queries) foldArchived(ctx context.Context, p domain.Position, refusal error) (Declared, error) {
	if archived, err := q.log.IsArchived(ctx, p); err != nil || !archived {
		return Declared{}, cmp.Or(err, refusal)
	}
	events, err := revisions.FoldInput(ctx, q.log, p)
	if err != nil {
		return Declared{}, err
	}
	return q.foldDeclared(ctx, p, events)
}

// foldDeclared computes the configuration from archived events or, if they are nil, from the log.
func (q *Queries) foldDeclared(ctx context.Context, p domain.Position, archived []string) (d Declared, err error) {
	ctx = priority.With(ctx, priority.Scan)
	err = pgx.BeginTxFunc(ctx, q.pool, pgx.TxOptions{IsoLevel: pgx.RepeatableRead, AccessMode: pgx.ReadOnly}, func(tx pgx.Tx) error {
		ctx, cancel := context.WithTimeout(ctx, asOfTimeout)
		defer cancel()
		if _, err := tx.Exec(ctx, asOfPlannerSettingsSQL); err != nil {
			return err
		}
		d, err = declaredIn(ctx, catalogAsOfTx{tx, p, archived})
		return err
	})
	return d, err
}

// asOfPlannerSettingsSQL disables nested loops and JIT, because tables reconstructed from the log have no indexes or statistics.
const asOfPlannerSettingsSQL = `-- queries.asOfPlannerSettings
select set_config('enable_nestloop', 'off', true), set_config('jit', 'off', true)`

// declaredPointsAsOfSQL is a statement of its own, because points are not among the tables of the catalog.
const declaredPointsAsOfSQL = `-- queries.declaredPointsAsOf
select c.name,
       p.name,
       p.partitions,
       nullif(p.single_active, false),
       p.match,
       leat_core.failure_policy(jsonb_populate_record(null::leat.points, jsonb_build_object('failures', p.failures)))
from leat.channels c
join leat_core.fold_points($1, settings_only => true, archived => $2::text[]::jsonb[]) p on p.channel_id = c.id and p.partition = 0
where c.deleted_at is null
order by c.name, p.name`

// catalogTablePattern matches the catalog tables to replace with their past state. It ignores joined tables, which only supply
// channel names, because the live table keeps those.
var catalogTablePattern = regexp.MustCompile(`\bfrom leat\.(channels|links|relays|mirrors|schedules|users|vhosts|permissions|configuration)\b`)

// catalogAsOfTx wraps a transaction and rewrites its queries to read the catalog tables as of a log position. This lets
// declaredIn use the same SQL for the present and the past.
type catalogAsOfTx struct {
	pgx.Tx
	position domain.Position
	archived []string // see revisions.FoldInput; nil if the log has the position
}

func (p catalogAsOfTx) Query(ctx context.Context, sql string, args ...any) (pgx.Rows, error) {
	tables := map[string]string{}
	for _, m := range catalogTablePattern.FindAllStringSubmatch(sql, -1) {
		tables[m[1]] = fmt.Sprintf("past_%s as materialized (select * from leat_core.catalog_at(null::%s, $%d, $%d::text[]::jsonb[]))",
			m[1], "leat."+m[1], len(args)+1, len(args)+2)
	}
	sql = "with " + strings.Join(slices.Sorted(maps.Values(tables)), ",\n") + "\n" + catalogTablePattern.ReplaceAllString(sql, "from past_$1")
	return p.Tx.Query(ctx, sql, append(args, p.position, p.archived)...)
}
