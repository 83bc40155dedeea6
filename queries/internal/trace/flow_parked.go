package trace

import (
	"context"
	"slices"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/domain"
	"leat/queries/internal/history"
	"leat/queries/internal/record"
	"leat/queries/internal/stmt"
)

const parkedCopiesSQL = `-- queries.parkedCopies
select a.id, a.parent, coalesce(a.headers #>> '{leat-parked,point}', '')
from leat_core.arrivals(null, $1) a
order by a.id`

// withoutRepairedSteps leaves out the steps of parked messages that have been applied since. A point's outcome stays parked, so
// only the copy in its parking queue can tell. members are the messages of the flow or lineage.
func withoutRepairedSteps(ctx context.Context, db *history.Database, steps []FlowStep, members []Member) ([]FlowStep, error) {
	copiesOf := map[domain.MessageID][]*Member{}
	for i, m := range members {
		copiesOf[m.ParentID] = append(copiesOf[m.ParentID], &members[i])
	}
	applied := map[domain.MessageID]bool{}
	var ids []int64
	for _, step := range steps {
		for _, m := range copiesOf[step.ID] {
			if step.parked && m.Cause == record.CauseDeadLetter {
				applied[m.ID] = wasApplied(m, copiesOf)
				ids = append(ids, int64(m.ID))
			}
		}
	}
	if ids == nil {
		return steps, nil
	}
	slices.Sort(ids)
	type parking struct {
		message domain.MessageID
		point   string
	}
	repaired := map[parking]bool{}
	_, err := stmt.Collect(ctx, db.Pool, func(row pgx.CollectableRow) (id domain.MessageID, err error) {
		var p parking
		err = row.Scan(&id, &p.message, &p.point)
		repaired[p] = applied[id] // the last copy decides, because a point can park a message again after a reset
		return id, err
	}, parkedCopiesSQL, slices.Compact(ids))
	return slices.DeleteFunc(steps, func(s FlowStep) bool { return s.parked && repaired[parking{s.ID, s.Point}] }), err
}

// wasApplied reports whether a consumer has acked a message, or a copy that took its place, such as a correction.
func wasApplied(m *Member, copiesOf map[domain.MessageID][]*Member) bool {
	if m.Forwarded != nil && m.Forwarded.Outcome == ForwardFailed {
		return false
	}
	return m.State == record.Acked || slices.ContainsFunc(copiesOf[m.ID], func(c *Member) bool {
		return c.Cause != "link" && wasApplied(c, copiesOf)
	})
}
