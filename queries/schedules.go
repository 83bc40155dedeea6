package queries

import (
	"context"
	"encoding/json"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/domain"
	"leat/queries/internal/request"
	"leat/queries/internal/stmt"
)

// Schedule publishes a message whenever it is due.
type Schedule struct {
	Name        string
	Channel     string
	Cron        string
	Zone        string
	RoutingKey  string
	Payload     []byte
	ContentType string
	Headers     json.RawMessage
	Priority    int
	TTL         time.Duration // 0: the messages do not expire
	Actor       string        // the actor recorded for the schedule's messages
	DeclaredAt  time.Time
	NextAt      time.Time        // when the schedule is due next; during a pause, the current time, from which a resume would continue
	DueAt       *time.Time       // when the last message was due; nil if there was none
	MessageID   domain.MessageID // ID of the last published message; 0: none yet
	Failure     string           // why the message that is due could not be published; "" if it was
	FailedAt    *time.Time
	Unroutable  bool // the channel is an exchange, and no link took the last message; set only by Schedules

	Overlap      string           // allow or skip
	Paused       string           // why the schedule is paused; "" if it is not
	SkippedSince *time.Time       // since when each run was skipped; nil if the latest was not
	SkippedFor   domain.MessageID // the message that was unfinished at these times
}

const scheduleColumns = `
select s.name,
       c.name,
       s.cron,
       s.zone,
       s.routing_key,
       s.payload,
       s.content_type,
       s.headers::text,
       s.priority,
       coalesce(s.ttl, '0'),
       s.actor,
       s.declared_at,
       case when s.paused = '' then s.next_at else now() end,
       s.due_at,
       coalesce(s.message_id, 0),
       coalesce(s.failure, ''),
       s.failed_at,
       s.overlap,
       s.paused,
       s.skipped_since,
       coalesce(case when s.skipped_since is not null then s.regular_message_id end, 0)
from leat.schedules s
join leat.channels c on c.id = s.channel_id`

const schedulesSQL = `-- queries.Schedules` + scheduleColumns + `
order by s.name`

// Schedules lists all schedules by name.
func (q *Queries) Schedules(ctx context.Context) ([]Schedule, error) {
	schedules, err := stmt.Collect(ctx, q.pool, scanSchedule, schedulesSQL)
	if err == nil {
		err = q.markUnroutable(ctx, schedules)
	}
	return schedules, stmt.Wrap(err, "list schedules")
}

// A message is routed in the transaction of its publish, so the event that says so follows closely.
const unroutableRunsSQL = `-- queries.unroutableRuns
select m.n
from unnest($1::text[], $2::bigint[]) with ordinality m (channel, id, n)
cross join lateral (
    select c.id from leat.channels c where c.name = m.channel and c.deleted_at is null and c.kind = 'exchange' offset 0
) c
cross join lateral (select from leat_core.event(m.id) e where e.channel_id = c.id limit 1) e
where not exists (
    select
    from leat_core.closed_batches(c.id, m.id, m.id, m.id + $3, m.id + $3) b
    where b.kind = 'message.routed' and m.id = any (b.message_ids))`

// routingDistance is how many positions after a scheduled message its routing is searched for.
const routingDistance = 100_000

// markUnroutable sets the field Unroutable.
func (q *Queries) markUnroutable(ctx context.Context, schedules []Schedule) error {
	if len(schedules) == 0 {
		return nil
	}
	channels := make([]string, len(schedules))
	ids := make([]int64, len(schedules))
	for i := range schedules {
		channels[i] = schedules[i].Channel
		ids[i] = int64(schedules[i].MessageID)
	}
	ordinals, err := stmt.WithGenericPlan(ctx, q.pool, pgx.RowTo[int], unroutableRunsSQL, channels, ids, routingDistance)
	for _, n := range ordinals {
		schedules[n-1].Unroutable = true
	}
	return err
}

const scheduleSQL = `-- queries.Schedule` + scheduleColumns + `
where s.name = $1`

// Schedule returns one schedule.
func (q *Queries) Schedule(ctx context.Context, name string) (Schedule, error) {
	none := domain.NewError(domain.ScheduleNotFound, "There is no schedule %q.", name)
	if request.CheckText("schedule", name) != nil {
		return Schedule{}, none
	}
	rows, err := q.pool.Query(ctx, scheduleSQL, name)
	if err != nil {
		return Schedule{}, stmt.Wrap(err, "look at schedule %s", name)
	}
	schedule, err := rowOrNotFound(rows, scanSchedule, none)
	return schedule, stmt.Wrap(err, "look at schedule %s", name)
}

func scanSchedule(row pgx.CollectableRow) (s Schedule, err error) {
	err = row.Scan(&s.Name, &s.Channel, &s.Cron, &s.Zone, &s.RoutingKey, &s.Payload, &s.ContentType, &s.Headers, &s.Priority, &s.TTL,
		&s.Actor, &s.DeclaredAt, &s.NextAt, &s.DueAt, &s.MessageID, &s.Failure, &s.FailedAt,
		&s.Overlap, &s.Paused, &s.SkippedSince, &s.SkippedFor)
	return s, err
}
