package async

import (
	"context"
	"fmt"
	"strings"
	"unicode/utf8"

	"github.com/jackc/pgx/v5"

	"leat/eventstore"
	"leat/eventstore/domain"
)

const lockProjectionSQL = `-- async.lockProjection
select
from leat.projections p
where p.name = $1
order by p.generation
for update`

const stopProjectionSQL = `-- async.stopProjection
with changed as (
    update leat.projections p
    set stopped = $2
    where p.name = $1
      and p.state <> 'retired'
      and p.stopped <> $2
    returning 1
)
select leat_core.append(case when $2 then 'projection.stopped' else 'projection.started' end::leat.event_kind, null, $3, null,
           jsonb_build_object('projection', $1::text))
where exists (select from changed)`

// Stop stops a projection on every broker, and waits for its running batch. It returns false if the projection was
// already stopped.
func (s *Service) Stop(ctx context.Context, name, actor string) (bool, error) {
	return s.updateProjection(ctx, "stop", name, stopProjectionSQL, true, actor)
}

// Start starts a stopped projection. It returns false if the projection was not stopped.
func (s *Service) Start(ctx context.Context, name, actor string) (bool, error) {
	return s.updateProjection(ctx, "start", name, stopProjectionSQL, false, actor)
}

const resumeSQL = `-- async.resume
with failed as materialized (
    select p.*
    from leat.projections p
    where p.name = $1
      and p.state <> 'retired'
      and p.failed_position is not null
), resumed as (
    update leat.projections p
    set position = case when $2 then f.failed_position else p.position end,
        failed_position = null,
        failed_at = null,
        error = null
    from failed f
    where p.name = f.name
      and p.generation = f.generation
)
select leat_core.append(case when $2 then 'projection.skipped' else 'projection.retried' end::leat.event_kind, null, $3, null,
           jsonb_build_object('projection', f.name, 'generation', f.generation, 'position', f.failed_position, 'error', f.error))
from failed f`

// Retry makes a failed projection retry the failing event. It returns false if the projection has not failed.
func (s *Service) Retry(ctx context.Context, name, actor string) (bool, error) {
	return s.updateProjection(ctx, "retry", name, resumeSQL, false, actor)
}

// Skip makes a failed projection skip the failing event and continue. It returns false if the projection has not
// failed.
func (s *Service) Skip(ctx context.Context, name, actor string) (bool, error) {
	return s.updateProjection(ctx, "skip", name, resumeSQL, true, actor)
}

const gaplessLogStartSQL = `-- async.gaplessLogStart
select greatest((select b.first_position from leat.log_begin b), (select max(g.high) + 1 from leat_core.gaps() g where g.restored is null))`

// rebuildSQL retires any rebuild started by an older version of the projection, and starts a new generation. The insert
// reads all of the "retired" CTE to make that update run first, so no older rebuild is left for it to conflict with.
const rebuildSQL = `-- async.rebuild
with retired as (
    update leat.projections p
    set state = 'retired'
    where p.name = $1
      and p.state = 'building'
      and p.version < $2
    returning p.generation
), made as (
    insert into leat.projections (name, generation, version, state, stopped, actor)
    select $1, greatest(max(p.generation), (select max(r.generation) from retired r)) + 1, $2, 'building',
           bool_or(p.stopped and p.state = 'live'), $3
    from leat.projections p
    where p.name = $1
    on conflict do nothing
    returning *
)
select leat_core.append('projection.rebuild_started', null, m.actor, null, jsonb_strip_nulls(jsonb_build_object(
           'projection', m.name, 'generation', m.generation, 'version', m.version, 'logBegins', $4::bigint)))
from made m`

// Rebuild rebuilds a projection from the beginning of the log. Queries read the old generation until the new one has
// caught up. It returns false if a rebuild is already running, but replaces a rebuild for an older code version.
//
// If retention has dropped the beginning of the log, the new generation would lack older data. The error is then
// events_gone, unless force is set.
func (s *Service) Rebuild(ctx context.Context, name, actor string, force bool) (bool, error) {
	p := findProjection(s.cfg.Projections, name)
	if p == nil {
		return false, notFound(name)
	}
	var begins *domain.Position
	if err := s.cfg.Pool.QueryRow(ctx, gaplessLogStartSQL).Scan(&begins); err != nil {
		return false, fmt.Errorf("rebuild projection %s: %w", name, eventstore.FromPg(err))
	}
	if begins != nil && !force {
		e := domain.NewError(domain.EventsGone, "The log is complete only from position %d on: "+
			"a rebuild of %s would lose its earlier data. Force the rebuild to accept this.", *begins, name)
		e.First = *begins
		return false, e
	}
	return s.updateProjection(ctx, "rebuild", name, rebuildSQL, p.Version(), actor, begins)
}

// updateProjection locks a projection's generations, and runs a statement that returns a row for each change. It waits at most 10
// seconds for a running batch, so that a hung database does not block the caller.
func (s *Service) updateProjection(ctx context.Context, what, name, sql string, args ...any) (changed bool, err error) {
	if strings.IndexByte(name, 0) >= 0 || !utf8.ValidString(name) {
		return false, notFound(name)
	}
	err = pgx.BeginTxFunc(ctx, s.cfg.Pool, pgx.TxOptions{BeginQuery: "begin; set local lock_timeout = '10s'"}, func(tx pgx.Tx) error {
		locked, err := tx.Exec(ctx, lockProjectionSQL, name)
		if err != nil {
			return err
		} else if locked.RowsAffected() == 0 {
			return notFound(name)
		}
		done, err := tx.Exec(ctx, sql, append([]any{name}, args...)...)
		changed = done.RowsAffected() > 0
		return err
	})
	if err != nil {
		return false, fmt.Errorf("%s projection %s: %w", what, name, eventstore.FromPg(err))
	}
	s.Wake()
	return changed, nil
}

func notFound(name string) *domain.Error {
	return domain.NewError(domain.ProjectionNotFound, "There is no projection %q.", name)
}
