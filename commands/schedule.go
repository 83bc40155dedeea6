package commands

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"

	"leat/commands/internal/check"
	"leat/commands/internal/core"
	"leat/commands/internal/publish"
	"leat/commands/internal/schedule"
	"leat/commands/internal/stmt"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/supervise"
)

// Scheduler intervals.
const (
	scheduleCheckInterval = time.Second            // longest pause between checks for due schedules
	minSchedulePause      = 20 * time.Millisecond  // after a publish, the pause before the next check is cut to this
	scheduleRetryDelay    = 250 * time.Millisecond // pause after an error
	scheduleTimeout       = 10 * time.Second
)

// Schedules that have failed come last, so that they do not delay others.
const dueSchedulesSQL = `-- commands.dueSchedules
select s.name, s.cron, s.zone, s.next_at, clock_timestamp()
from leat.schedules s
where s.next_at <= clock_timestamp() + $1 and s.paused = ''
order by s.failed_at nulls first, s.next_at`

// dueSchedule is a schedule that is due soon.
type dueSchedule struct {
	Name string
	Cron string
	Zone string
	At   time.Time
	Now  time.Time // the database's current time, which decides what is due
}

func (b Broker) dueSchedules(ctx context.Context) ([]dueSchedule, error) {
	ctx, cancel := context.WithTimeout(ctx, scheduleTimeout)
	defer cancel()
	rows, err := b.env.Pool.Query(ctx, dueSchedulesSQL, scheduleCheckInterval)
	if err != nil {
		return nil, err
	}
	return pgx.CollectRows(rows, pgx.RowToStructByPos[dueSchedule])
}

// The condition looks beyond the next idle check, so that the task can set its timer to the exact time.
var schedulesTask = supervise.DeclareWork("schedules",
	`exists (select from leat.schedules s where s.paused = '' and s.next_at < (select clock_timestamp() + '3 s'))`)

// runSchedules publishes the messages of schedules that are due. Every broker does this.
func (b Broker) runSchedules(ctx context.Context) (pause time.Duration, err error) {
	soon, err := b.dueSchedules(ctx)
	if err != nil {
		return scheduleCheckInterval, err
	}
	began := time.Now()
	pause = scheduleCheckInterval
	for _, s := range soon {
		if left := s.At.Sub(s.Now); left > 0 {
			pause = min(pause, left)
			continue
		}
		switch err := b.runSchedule(ctx, s); {
		case eventstore.Unreachable(err):
			return scheduleCheckInterval, err
		case errors.Is(err, errRebuilding):
			pause = min(pause, scheduleRetryDelay)
		case err != nil:
			b.recordScheduleError(ctx, s, err)
			pause = min(pause, scheduleRetryDelay)
			if time.Since(began) > scheduleCheckInterval {
				return 0, nil // other schedules may be due now
			}
		default:
			pause = min(pause, minSchedulePause) // the schedule may be due again soon
		}
	}
	return pause, nil
}

// Returns no row if the schedule has moved on or was paused since it was found due, or if another transaction holds it.
const claimScheduleRunSQL = `-- commands.claimScheduleRun
with claimed as materialized (
    select s as schedule from leat.schedules s where s.name = $1 and s.next_at = $2 and s.paused = '' for update skip locked
)
select case when (c.schedule).overlap = 'skip' then leat_core.has_unfinished_message(c.schedule) else false end
from claimed c`

// errRebuilding says that a schedule has to wait for a rebuild, which is no failure of the schedule.
var errRebuilding = errors.New("the views are being rebuilt")

// claimScheduleRun locks a schedule, and reports whether it has to skip the run. The error is pgx.ErrNoRows if the run
// is not this transaction's to make.
func claimScheduleRun(ctx context.Context, tx pgx.Tx, s dueSchedule) (skip bool, err error) {
	err = stmt.Run(ctx, tx, stmt.NoRow(scheduleLockTimeoutSQL), stmt.OneRow(claimScheduleRunSQL, []any{s.Name, s.At}, &skip))
	// The statement waits for no row, so busy means that a whole table is locked, as at the start of a rebuild.
	if errors.Is(err, &domain.Error{Code: domain.ViewsRebuilding}) || errors.Is(err, &domain.Error{Code: domain.Busy}) {
		return false, errRebuilding
	}
	return skip, err
}

const scheduledMessageSQL = `-- commands.scheduledMessage
select c.name, s.routing_key, s.payload, s.content_type, s.priority, s.ttl, s.actor,
    (s.headers || jsonb_build_object('leat-schedule', s.name, 'leat-due-at', $2::text))::text
from leat.schedules s
join leat.channels c on c.id = s.channel_id
where s.name = $1`

const advanceScheduleSQL = `-- commands.advanceSchedule
select leat_core.advance_schedule($1, $2, $3, $4, $5)`

const skipScheduleSQL = `-- commands.skipSchedule
select leat_core.skip_schedule($1, $2, $3)`

// Records a range of missed runs, for which no message was published.
const recordMissedRunsSQL = `-- commands.recordMissedRuns
select leat_core.append('schedule.skipped', s.channel_id, 'leat', null,
    jsonb_build_object('schedule', s.name, 'from', $2::text, 'before', $3::text))
from leat.schedules s
where s.name = $1`

const scheduleLockTimeoutSQL = `-- commands.scheduleLockTimeout
select set_config('lock_timeout', '250ms', true)`

// runSchedule publishes or skips the last run that is due, and moves the schedule on, in one transaction.
func (b Broker) runSchedule(ctx context.Context, s dueSchedule) error {
	ctx, cancel := context.WithTimeout(ctx, scheduleTimeout)
	defer cancel()
	at, err := schedule.Parse(s.Cron, s.Zone)
	if err != nil {
		return err
	}
	last := at.Last(s.At, s.Now)
	next := at.Next(last)
	if next.IsZero() {
		return errors.New("the cron expression is not due again")
	}
	err = pgx.BeginFunc(ctx, b.env.Pool, func(tx pgx.Tx) error {
		switch skip, err := claimScheduleRun(ctx, tx, s); {
		case errors.Is(err, pgx.ErrNoRows):
			return nil
		case err != nil:
			return err
		case skip:
			return stmt.Run(ctx, tx, stmt.NoRow(skipScheduleSQL, s.Name, rfc3339(s.At), rfc3339(next)))
		}
		_, err := b.publishScheduled(ctx, tx, scheduleRun{schedule: s.Name, due: last, next: next})
		if err != nil || !last.After(s.At) {
			return err
		}
		return stmt.Run(ctx, tx, stmt.NoRow(recordMissedRunsSQL, s.Name, rfc3339(s.At), rfc3339(last)))
	})
	return eventstore.FromPg(err)
}

// scheduleRun is one occurrence of a schedule.
type scheduleRun struct {
	schedule string
	actor    string // "" is the user who declared the schedule
	manual   bool
	due      time.Time // for the header leat-due-at
	next     time.Time // next_at after the run
}

// publishScheduled publishes the message of a run, and records the run. The transaction has locked the schedule.
func (b Broker) publishScheduled(ctx context.Context, tx pgx.Tx, run scheduleRun) (Published, error) {
	var (
		request = PublishRequest{Messages: make([]Message, 1)}
		m       = &request.Messages[0]
		ttl     pgtype.Interval
		headers string
	)
	err := stmt.QueryRow(ctx, tx, scheduledMessageSQL, []any{run.schedule, rfc3339(run.due)},
		&request.Channel, &m.RoutingKey, &m.Payload, &m.ContentType, &m.Priority, &ttl, &request.Actor, &headers)
	if err != nil {
		return Published{}, err
	}
	request.Actor = cmp.Or(run.actor, request.Actor)
	m.Headers = json.RawMessage(headers)
	m.TTL = time.Duration(ttl.Microseconds) * time.Microsecond
	result, err := b.publisher.PublishTx(ctx, tx, request)
	if errors.Is(err, &domain.Error{Code: domain.ChannelNotFound}) {
		b.env.Channels.Forget(request.Channel) // the channel may have been recreated
	}
	if err != nil {
		return Published{}, err
	}
	published := result.Messages[0]
	return published, stmt.Run(ctx, tx, stmt.NoRow(advanceScheduleSQL, run.schedule, run.next, run.due, published.MessageID, run.manual))
}

const lockScheduleSQL = `-- commands.lockSchedule
select s.cron, s.zone, s.next_at, clock_timestamp() from leat.schedules s where s.name = $1 for update`

// RunSchedule publishes the message of a schedule now, in the name of the actor. The schedule's regular times stay as they
// are, and it returns to them if it is misdated (see ScheduleIsMisdated). The error is schedule_not_found, or that of a publish.
// Neither a pause nor an unfinished run prevents it.
func (b Broker) RunSchedule(ctx context.Context, actor, name string) (published Published, err error) {
	leave, err := b.env.Enter()
	if err != nil {
		return published, err
	}
	defer leave()
	ctx, cancel := context.WithTimeout(ctx, scheduleTimeout)
	defer cancel()
	err = pgx.BeginFunc(ctx, b.env.Pool, func(tx pgx.Tx) error {
		var cron, zone string
		run := scheduleRun{schedule: name, actor: actor, manual: true}
		err := stmt.Run(ctx, tx, stmt.OneRow(lockScheduleSQL, []any{check.ToStorable(name)}, &cron, &zone, &run.next, &run.due),
			stmt.NoRow(scheduleLockTimeoutSQL))
		if errors.Is(err, pgx.ErrNoRows) {
			return domain.NewError(domain.ScheduleNotFound, "There is no schedule %q.", name)
		} else if err != nil {
			return err
		}
		// Keep the next due time, but record this manual run like a regular one, because an erasure uses that event to
		// find the schedule that published a message.
		run.next = correctedNextRun(cron, zone, run.next, run.due)
		published, err = b.publishScheduled(ctx, tx, run)
		return err
	})
	return published, eventstore.FromPg(err)
}

// scheduleClockTolerance is the step back of the clock that a schedule simply waits out.
const scheduleClockTolerance = 5 * time.Minute

// ScheduleIsMisdated reports whether a schedule's next run was set by a clock that was ahead, so that the schedule will miss
// runs. The first run after now does not count, because it may be the one that has fired early.
func ScheduleIsMisdated(cron, zone string, next, now time.Time) bool {
	return !correctedNextRun(cron, zone, next, now).Equal(next)
}

// correctedNextRun returns next, or the first run after now if next is misdated.
func correctedNextRun(cron, zone string, next, now time.Time) time.Time {
	timetable, err := schedule.Parse(cron, zone)
	if err != nil {
		return next // the scheduler reports the error when the run is due
	}
	first := timetable.Next(now.Add(scheduleClockTolerance))
	if first.IsZero() || !next.After(first) || !next.After(timetable.Next(first)) {
		return next
	}
	return timetable.Next(now)
}

func rfc3339(t time.Time) string { return t.UTC().Format(time.RFC3339) }

const recordScheduleErrorSQL = `-- commands.recordScheduleError
update leat.schedules s
set failure = $2, failed_at = clock_timestamp()
where s.name = $1 and s.next_at = $3 and s.paused = ''`

// recordScheduleError stores why a message could not be published, for the API to show.
func (b Broker) recordScheduleError(ctx context.Context, s dueSchedule, failure error) {
	b.env.Logger.Debug("publish the message of a schedule", "schedule", s.Name, "error", failure)
	if _, err := b.env.Pool.Exec(ctx, recordScheduleErrorSQL, s.Name, check.ToStorable(failure.Error()), s.At); err != nil && !eventstore.Unreachable(err) {
		b.env.Logger.Warn("store the failure of a schedule", "schedule", s.Name, "error", err)
	}
}

// checkScheduleMessage validates a schedule's message against its channel, and returns the database's time. It implements
// catalog.Host.CheckMessage. It bypasses the channel cache, because db may be a transaction that has just declared the
// channel.
func checkScheduleMessage(ctx context.Context, db stmt.Querier, all *check.Faults, s ScheduleSpec) (now time.Time, err error) {
	ch, err := core.NewChannelCache().Find(ctx, db, s.Channel)
	if err != nil {
		return now, err
	}
	if err := stmt.QueryRow(ctx, db, publish.ClockSQL, nil, &now); err != nil {
		return now, err
	}
	m := Message{RoutingKey: s.RoutingKey, Payload: s.Payload, ContentType: s.ContentType, Headers: s.Headers, Priority: s.Priority, TTL: s.TTL}
	publish.CheckMessage(&m, all, -1, ch, now, check.APIPayload)
	return now, nil
}
