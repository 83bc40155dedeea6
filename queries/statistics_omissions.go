package queries

import (
	"context"
	"fmt"
	"slices"
	"time"

	"leat/eventstore/spec"
	"leat/queries/internal/stmt"
)

// statisticsBounds says what retention has done to the statistics. A zero time means that it has done nothing of that kind.
type statisticsBounds struct {
	completeFrom time.Time // earlier counts are lost
	hourlyUntil  time.Time // earlier counts are rolled up into hours
}

const statisticsBoundsSQL = `-- queries.statisticsBounds
select coalesce(b.complete_from, s.began, '0001-01-01 00:00Z'),
       coalesce(b.hourly_until, '0001-01-01 00:00Z')
from (select) one
left join leat.statistics_bounds b on true
left join lateral (
    select date_trunc('minute', e.at) as began from leat.log_begin l, leat_core.next_event(l.first_position) e where b.singleton is null
) s on true`

// StatisticsOmissions says what a result of Statistics lacks. Pass the filter that Statistics has returned.
func (q *Queries) StatisticsOmissions(ctx context.Context, f StatisticsFilter) ([]spec.Omission, error) {
	omitted, err := q.Pruned(ctx, f.From, f.To)
	if err != nil {
		return nil, err
	}
	var b statisticsBounds
	if err := q.pool.QueryRow(ctx, statisticsBoundsSQL).Scan(&b.completeFrom, &b.hourlyUntil); err != nil {
		return nil, stmt.Wrap(err, "find the beginning of the statistics")
	}
	omitted = slices.DeleteFunc(omitted, func(o spec.Omission) bool { return o.Reason == "retention" }) // counts outlast their events
	return append(omitted, b.omissions(f)...), nil
}

func (b statisticsBounds) omissions(f StatisticsFilter) (omitted []spec.Omission) {
	note := func(format string, at time.Time) {
		omitted = append(omitted, spec.Omission{Reason: "retention", Detail: fmt.Sprintf(format, at.UTC().Format(time.RFC3339))})
	}
	if f.From.Before(b.completeFrom) {
		note("Retention has dropped the statistics before %s, or a gap in the log has left them incomplete.", b.completeFrom)
	}
	if !f.From.Before(b.hourlyUntil) || !b.completeFrom.Before(f.To) || !b.completeFrom.Before(b.hourlyUntil) {
		return omitted
	}
	note("Before %s, retention has kept only hourly counts, without latencies and without temporary queues.", b.hourlyUntil)
	if b.splitsAnHour(f) {
		note("The period or its step splits an hour before %s. Such an hour counts in full, in the first interval that it touches.", b.hourlyUntil)
	}
	return omitted
}

// splitsAnHour reports whether an interval begins or ends within an hour that was rolled up.
func (b statisticsBounds) splitsAnHour(f StatisticsFilter) bool {
	splits := func(at time.Time) bool { return at.Before(b.hourlyUntil) && !at.Truncate(time.Hour).Equal(at) }
	second := f.From.Add(f.Step) // if the first two intervals begin on the hour, all do
	return splits(f.From) || splits(f.To) || second.Before(f.To) && splits(second)
}
