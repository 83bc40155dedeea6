package commands

import (
	"cmp"
	"context"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"

	"leat/commands/internal/stmt"
	"leat/eventstore/domain"
)

// plannedReturn is a row of leat_core.plan_return.
type plannedReturn struct {
	ID       int64
	Run      pgtype.TID
	SourceID domain.ChannelID
	Source   string
	Parent   pgtype.Int8
	Reason   string
	Chosen   bool // by the filter, apart from its source and reason
	Obstacle string
	Keeper   string // the queue that has kept the dead letter
	PageEnd  int64
}

const holdQueueSQL = `-- commands.holdQueue
select (leat_core.hold_queue($1)).id`

const planReturnSQL = `-- commands.planReturn
select p.id, p.run, coalesce(p.source_id, 0), coalesce(p.source, ''), p.parent, coalesce(p.reason, ''), p.chosen,
    coalesce(p.obstacle, ''), coalesce(p.keeper, ''), coalesce(p.page_end, 0)
from leat_core.plan_return($1, $2, $3, $4, $5,
    row($6::text, null, $7::text, $8::text, $9::timestamptz, $10::timestamptz, null)::leat.dead_filter, nullif($11, ''), nullif($12, '')) p`

func (j *returnJob) plan(ctx context.Context, page returnPage) (plan []plannedReturn, err error) {
	if err := j.broker.checkRunning(ctx); err != nil {
		return nil, err
	}
	read := func(rows pgx.Rows) (err error) {
		plan, err = pgx.CollectRows(rows, pgx.RowToStructByPos[plannedReturn])
		return err
	}
	f := &j.filter
	args := []any{
		j.queue.ID, page.ids, page.after, page.upTo, page.size,
		f.RoutingKey, f.Detail, f.ErrorClass, stmt.Time(f.DiedAfter), stmt.Time(f.DiedBefore), j.req.To, f.From,
	}
	err = stmt.Run(ctx, j.broker.env.Pool, stmt.NoRow(holdQueueSQL, j.queue.ID), stmt.Statement{SQL: planReturnSQL, Args: args, Read: read})
	if err != nil {
		return nil, err
	}
	return plan, j.spareDelayedWork(plan)
}

// spareDelayedWork gives an obstacle to the messages whose delay has ended, unless the request asks for them. Back in their delay queue they
// would lack their own TTL, and so wait for ever, or be deleted with that queue.
func (j *returnJob) spareDelayedWork(plan []plannedReturn) (err error) {
	if j.req.MayDelay == nil || j.req.To != "" || j.req.IDs != nil || j.filter.From != "" || j.filter.Reason != "" {
		return nil
	}
	for i, m := range plan {
		if m.Reason != "expired" || m.Obstacle != "" {
			continue
		}
		if _, asked := j.delays[m.Source]; !asked {
			if j.delays[m.Source], err = j.req.MayDelay(m.Source); err != nil {
				return err
			}
		}
		if j.delays[m.Source] {
			plan[i].Obstacle = "delay_queue"
		}
	}
	return nil
}

// sort divides the selected messages of a plan into those that can return and the others.
func (j *returnJob) sort(plan []plannedReturn) (byTarget map[string][]plannedReturn, skipped map[int64]ReturnObstacle) {
	byTarget = map[string][]plannedReturn{}
	skipped = map[int64]ReturnObstacle{}
	f := &j.filter
	for _, m := range plan {
		switch {
		case m.ID > j.last: // its run begins earlier
		case f.From != "" && f.From != m.Source, f.Reason != "" && f.Reason != m.Reason:
		case m.Obstacle == "expired": // the sweeper is about to remove it
		case (f.Detail != nil || f.ErrorClass != nil) && !j.permits(m.Source): // whether it matches would tell what its consumer has said
			skipped[m.ID] = ReturnObstacle{Reason: "forbidden"}
		case !m.Chosen:
		case j.req.To == "" && !j.permits(m.Source):
			skipped[m.ID] = ReturnObstacle{Reason: "forbidden"}
		case m.Obstacle != "":
			skipped[m.ID] = j.obstacle(m.Obstacle, cmp.Or(m.Keeper, m.Source))
		default:
			target := cmp.Or(j.req.To, m.Source)
			byTarget[target] = append(byTarget[target], m)
		}
	}
	return byTarget, skipped
}

// obstacle names the source only if the caller may know it.
func (j *returnJob) obstacle(reason, source string) ReturnObstacle {
	if !j.permits(source) {
		return ReturnObstacle{Reason: reason}
	}
	return ReturnObstacle{Reason: reason, Source: source}
}

func (j *returnJob) permits(source string) bool {
	if _, asked := j.permitted[source]; !asked {
		j.permitted[source] = source == "" || j.req.Permits == nil || j.req.Permits(source)
	}
	return j.permitted[source]
}
