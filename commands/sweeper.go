package commands

import (
	"context"
	"log/slog"
	"time"

	"github.com/jackc/pgx/v5/pgtype"
	"github.com/jackc/pgx/v5/pgxpool"
	"golang.org/x/sync/errgroup"

	"leat/commands/internal/core"
	"leat/commands/internal/stmt"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/supervise"
)

// Sweeper intervals and limits.
const (
	sweepInterval    = core.SweepEvery
	minSweepInterval = core.SweepAtMost
	trimInterval     = time.Second
	trimPageSize     = 5000 // messages trimmed per transaction
)

// Sweeper does the work that depends on time: due messages become ready, leases end,
// messages expire, streams are trimmed. Many Sweepers may run on one database: each skips
// the rows that another has locked. Each Broker has one.
type Sweeper struct {
	Pool   *pgxpool.Pool
	Tasks  *eventstore.Tasks
	Logger *slog.Logger // used only if Tasks is nil
	// Wake gets the channels that have new messages to deliver. It may be nil.
	Wake func(channels ...domain.ChannelID)

	alarm     *core.Alarm
	grace     outageGrace
	scanRange sweepRange

	failingSweeps, failingTrims eventstore.FailingChannels
}

// Run sweeps until the context ends. While the database is unavailable, it tries again.
func (s *Sweeper) Run(ctx context.Context) error {
	if s.Tasks == nil {
		s.Tasks = &eventstore.Tasks{Logger: s.Logger}
	}
	if s.alarm == nil {
		s.alarm = core.NewAlarm()
	}
	var parts errgroup.Group
	parts.Go(func() error { return s.Tasks.RunOrWake(ctx, "sweep", s.alarm.Rings(), s.sweep) })
	parts.Go(func() error { return s.Tasks.Run(ctx, trimStreamsTask, s.trimStreams) })
	return parts.Wait()
}

const trimStreamsSQL = `-- commands.trimStreams
select leat_core.trim_streams($1::integer, $2)`

var trimStreamsTask = supervise.DeclareWork("streams", `exists (
    select from leat.channels c
    where c.deleted_at is null and (c.retention_messages > 0 or c.retention_bytes > 0 or c.retention_age > '0'))`)

// trimStreams removes messages that exceed the retention of their streams, a page at a time.
func (s *Sweeper) trimStreams(ctx context.Context) (pause time.Duration, err error) {
	var more bool
	trim := func(ctx context.Context, scope eventstore.Scope) error {
		ctx, cancel := context.WithTimeout(ctx, core.BatchTimeout)
		defer cancel()
		var full bool
		err := stmt.QueryRow(ctx, s.Pool, trimStreamsSQL, []any{trimPageSize, scope}, &full)
		more = more || full
		return err
	}
	err = s.failingTrims.Check(ctx, s.Pool, trim(ctx, s.failingTrims.Others()), trim)
	if more {
		return 0, err
	}
	return trimInterval, err
}

// sweepSQL runs one sweep. PostgreSQL computes the time until the next work is due, because its clock is authoritative.
// The last column lists the channels in $3 whose TTL is short enough for messages to expire between two sweeps.
// Wrapping $3 in a subquery hides its length from the planner, which would otherwise replan every call.
const sweepSQL = `-- commands.sweep
select s.channels, coalesce(s.next_due - clock_timestamp(), interval '1 hour'), s.more, s.wasted, s.backlog,
    statement_timestamp(), clock_timestamp(),
    array(
        select u.id from unnest((select $3::integer[])) u (id)
        where (select c.message_ttl > '0' and c.message_ttl < $2 from leat.channels c where c.id = u.id))
from leat_core.sweep($1, $2, $4, $5) s`

// sweepCall has the bounds and the result of a call of leat_core.sweep. Its times are by the database's clock.
type sweepCall struct {
	since, expiredBy time.Time // zero: no bound
	scope            eventstore.Scope

	channels     []domain.ChannelID
	untilDue     pgtype.Interval
	more         bool
	wasted       int64
	backlog      pgtype.Timestamptz
	began, ended time.Time
	shortTTL     []domain.ChannelID
}

// sweep processes one batch of due messages, expired leases and expired messages, and returns the delay before the next
// sweep.
func (s *Sweeper) sweep(ctx context.Context) (pause time.Duration, err error) {
	start := time.Now()
	c := sweepCall{since: s.scanRange.next(start), expiredBy: s.grace.beginSweep(start), scope: s.failingSweeps.Others()}
	pause = sweepInterval
	if err = s.call(ctx, &c); err == nil {
		s.scanRange.record(start, &c)
		s.grace.recordSuccess(time.Now(), c.ended)
		pause = s.pauseAfter(start, &c)
	}
	return pause, s.failingSweeps.Check(ctx, s.Pool, err, func(ctx context.Context, scope eventstore.Scope) error {
		return s.call(ctx, &sweepCall{expiredBy: c.expiredBy, scope: scope})
	})
}

// call makes a call of leat_core.sweep, and wakes the consumers for which it has messages.
func (s *Sweeper) call(ctx context.Context, c *sweepCall) error {
	ctx, cancel := context.WithTimeout(ctx, core.BatchTimeout)
	defer cancel()
	unknown, learn := s.alarm.Unknown()
	err := stmt.QueryRow(ctx, s.Pool, sweepSQL, []any{stmt.Time(c.since), sweepInterval, unknown, stmt.Time(c.expiredBy), c.scope},
		&c.channels, &c.untilDue, &c.more, &c.wasted, &c.backlog, &c.began, &c.ended, &c.shortTTL)
	if err != nil {
		return err
	}
	learn(c.shortTTL)
	if len(c.channels) > 0 && s.Wake != nil {
		s.Wake(c.channels...)
	}
	return nil
}

// pauseAfter returns the delay after a successful sweep that began at start.
func (s *Sweeper) pauseAfter(start time.Time, c *sweepCall) time.Duration {
	switch {
	case c.more, s.scanRange.resumesNext:
		return 0
	case s.grace.isActive(start), c.untilDue.Days > 0 || c.untilDue.Months > 0:
		return sweepInterval
	default:
		return min(max(time.Duration(c.untilDue.Microseconds)*time.Microsecond, minSweepInterval), sweepInterval)
	}
}
