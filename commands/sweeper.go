package commands

import (
	"context"
	"log/slog"
	"time"

	"github.com/jackc/pgx/v5/pgtype"
	"github.com/jackc/pgx/v5/pgtype/zeronull"
	"github.com/jackc/pgx/v5/pgxpool"
	"golang.org/x/sync/errgroup"

	"leat/commands/internal/core"
	"leat/commands/internal/stmt"
	"leat/eventstore"
	"leat/eventstore/supervise"
)

// Sweeper intervals and limits.
const (
	sweepInterval       = core.SweepEvery
	minSweepInterval    = core.SweepAtMost
	sweepLookback       = 10 * time.Second // an incremental sweep looks back to this long before the previous sweep
	maxDeadIndexEntries = 1000             // if a full sweep reads more dead index entries, delay the next full one by sweepLookback
	trimInterval        = time.Second
	trimPageSize        = 5000 // messages trimmed per transaction
)

// Sweeper does the work that depends on time: due messages become ready, leases end,
// messages expire, streams are trimmed. Many Sweepers may run on one database: each skips
// the rows that another has locked. Each Broker has one.
type Sweeper struct {
	Pool   *pgxpool.Pool
	Tasks  *eventstore.Tasks
	Logger *slog.Logger // used only if Tasks is nil
	// Wake gets the channels that have new messages to deliver. It may be nil.
	Wake func(channels ...eventstore.ChannelID)

	alarm          *core.Alarm
	grace          outageGrace
	fullSweepPacer core.Pacer // limits full sweeps, which are slow while any session holds an old snapshot
	nextFullSweep  time.Time  // there is no full sweep before this time
	lastSweepAt    time.Time  // time of the last successful sweep, by the server's clock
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
select leat_core.trim_streams($1::integer)`

var trimStreamsTask = supervise.DeclareWork("streams", `exists (
    select from leat.channels c
    where c.deleted_at is null and (c.retention_messages > 0 or c.retention_bytes > 0 or c.retention_age > '0'))`)

// trimStreams removes messages that exceed the retention of their streams, a page at a time.
func (s *Sweeper) trimStreams(ctx context.Context) (pause time.Duration, err error) {
	ctx, cancel := context.WithTimeout(ctx, core.BatchTimeout)
	defer cancel()
	var more bool
	err = stmt.QueryRow(ctx, s.Pool, trimStreamsSQL, []any{trimPageSize}, &more)
	if more {
		return 0, nil
	}
	return trimInterval, err
}

// sweepSQL runs one sweep. PostgreSQL computes the time until the next work is due, because its clock is authoritative.
// The last column lists the channels in $3 whose TTL is short enough for messages to expire between two sweeps.
// Wrapping $3 in a subquery hides its length from the planner, which would otherwise replan every call.
const sweepSQL = `-- commands.sweep
select s.channels, coalesce(s.next_due - clock_timestamp(), interval '1 hour'), s.more, s.wasted, clock_timestamp(),
    array(
        select u.id from unnest((select $3::integer[])) u (id)
        where (select c.message_ttl > '0' and c.message_ttl < $2 from leat.channels c where c.id = u.id))
from leat_core.sweep($1, $2, $4) s`

// sweep processes one batch of due messages, expired leases and expired messages, and returns the delay before the next
// sweep.
func (s *Sweeper) sweep(ctx context.Context) (pause time.Duration, err error) {
	ctx, cancel := context.WithTimeout(ctx, core.BatchTimeout)
	defer cancel()
	var (
		start    = time.Now()
		_, full  = s.fullSweepPacer.Due(start)
		since    = pgtype.Timestamptz{Time: s.lastSweepAt.Add(-sweepLookback), Valid: (!full || start.Before(s.nextFullSweep)) && !s.lastSweepAt.IsZero()}
		channels []eventstore.ChannelID
		due      pgtype.Interval
		more     bool
		wasted   int64
		now      time.Time
		short    []eventstore.ChannelID
	)
	unknown, learn := s.alarm.Unknown()
	expiredBy := zeronull.Timestamptz(s.grace.beginSweep(start))
	if err := stmt.QueryRow(ctx, s.Pool, sweepSQL, []any{since, sweepInterval, unknown, expiredBy}, &channels, &due, &more, &wasted, &now, &short); err != nil {
		return sweepInterval, err
	}
	learn(short)
	if !since.Valid {
		s.fullSweepPacer.Ran(time.Since(start), time.Since(start))
		if wasted > maxDeadIndexEntries && !more {
			s.nextFullSweep = start.Add(sweepLookback)
		}
	}
	s.grace.recordSuccess(time.Now(), now)
	sparedLeases := s.grace.isActive(start)
	if !sparedLeases { // otherwise, a later sweep has to look back to them
		s.lastSweepAt = now
	}
	if len(channels) > 0 && s.Wake != nil {
		s.Wake(channels...)
	}
	switch {
	case more:
		return 0, nil
	case sparedLeases, due.Days > 0 || due.Months > 0:
		return sweepInterval, nil
	default:
		return min(max(time.Duration(due.Microseconds)*time.Microsecond, minSweepInterval), sweepInterval), nil
	}
}
