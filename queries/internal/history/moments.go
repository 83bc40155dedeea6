package history

import (
	"context"
	"errors"
	"time"

	"leat/eventstore"
	"leat/eventstore/archive"
	"leat/eventstore/domain"
	"leat/eventstore/wire"
	"leat/queries/internal/stmt"
)

// Moment is a position in the log, with its time. A query as of a moment returns what the same query would have
// returned then. Messages that were due count as ready. A lease that had expired, but was not yet swept, still exists.
type Moment struct {
	Position domain.Position // all events up to it had happened; 0 is before the first event
	At       time.Time
}

// timeOfPositionSQL returns the time of a log position. It takes the latest timestamp of the last 20 events up to there,
// because an event that waited for a lock is stamped too early.
const timeOfPositionSQL = `-- queries.timeOfPosition
select coalesce(max(e.at), 'epoch')
from leat_core.events_before($1, 20) e`

// MomentAt returns the moment of a position that the database has.
func (db *Database) MomentAt(ctx context.Context, p domain.Position) (m Moment, err error) {
	settled, drawn, _, err := db.HeadAndTime(ctx)
	if err == nil && settled < p && p <= drawn {
		_, err = db.Store.Settle(ctx, p, time.Time{}, db.OpenTxTimeout)
	}
	switch {
	case err != nil:
	case p > drawn:
		err = domain.NewError(domain.PositionAhead, "The log has not reached this position: its last position is %d.", drawn)
	default:
		err = db.Pool.QueryRow(ctx, timeOfPositionSQL, p).Scan(&m.At)
		m.Position = p
		err = errors.Join(err, db.CheckPositionRetained(ctx, p))
	}
	return m, stmt.Wrap(err, "find position %d", p)
}

// positionAtTimeSQL finds the position of the last event at or before time $2, up to position $1. It returns 0 if there is
// none.
const positionAtTimeSQL = `-- queries.positionAtTime
select coalesce(leat_core.position_until($1, $2), 0)`

// MomentOf returns the moment of the last event at or before a time.
func (db *Database) MomentOf(ctx context.Context, at time.Time) (m Moment, err error) {
	settled, drawn, now, err := db.HeadAndTime(ctx)
	if err == nil && at.After(now) {
		err = domain.NewError(domain.PositionAhead, "That time is in the future: it is %s now.", now.UTC().Format(time.RFC3339Nano))
	}
	if err != nil {
		return m, stmt.Wrap(err, "find a time")
	}
	end, err := db.firstPositionSince(ctx, at.Add(eventstore.ClockSlack), 1, settled+1)
	if err == nil && end > settled && settled < drawn {
		settled, err = db.Store.Settle(ctx, drawn, at, db.OpenTxTimeout)
		end = settled + 1
	}
	if err == nil {
		err = db.Pool.QueryRow(ctx, positionAtTimeSQL, end-1, at).Scan(&m.Position)
	}
	if err == nil {
		err = db.CheckPositionRetained(ctx, m.Position)
	}
	m.At = at
	return m, stmt.Wrap(err, "find a time")
}

// CheckPositionRetained refuses positions before the beginning of the log.
func (db *Database) CheckPositionRetained(ctx context.Context, p domain.Position) error {
	err := db.CheckRetained(ctx, p+1)
	if gone := AsDropped(err); gone != nil {
		gone.Message += " For an earlier moment, the statistics (leat stats) have the numbers of messages, " +
			"and leat restore --until brings the messages back from an archive into another database."
	}
	return err
}

// CatalogMoment returns the moment of m's position or, if that is 0, of its time, also if only the archive has it. An
// archived position gets no time.
func (l *Log) CatalogMoment(ctx context.Context, m Moment) (found Moment, err error) {
	if m.Position > 0 {
		found, err = l.primary.MomentAt(ctx, m.Position)
	} else {
		found, err = l.primary.MomentOf(ctx, m.At)
	}
	gone := AsDropped(err)
	if gone == nil {
		return found, err
	}
	archived, err := l.readArchive(ctx, func(a *Archive) (err error) {
		found = m
		if m.Position == 0 {
			if found.Position, err = a.positionAtTime(m.At); err != nil {
				return err
			}
		}
		return a.checkRetained(found.Position + 1)
	})
	if err == nil && !archived {
		err = eventsGoneError(gone.First)
	}
	return found, stmt.Wrap(err, "find a moment in the archive")
}

// positionAtTime is the Go equivalent of positionAtTimeSQL.
func (a *Archive) positionAtTime(at time.Time) (p domain.Position, err error) {
	end, err := a.Files.FirstSince(at.Add(eventstore.ClockSlack), 1, a.End)
	if err != nil {
		return 0, err
	}
	err = a.Files.Scan(&archive.Query{Until: at.Add(time.Microsecond)}, 1, end-1, true, func(e *wire.Event) (bool, error) {
		if !e.At.After(at) {
			p = e.Position
		}
		return p == 0, nil
	})
	return p, err
}

// IsArchived reports whether the state at a position can be known only from the archive.
func (l *Log) IsArchived(ctx context.Context, p domain.Position) (bool, error) {
	if l.archive == nil {
		return false, nil
	}
	begin, err := l.primary.Begin(ctx)
	return p+1 < begin, err
}

// ChannelExistedSQL is true if channel c is $2 or, if $2 is null, if c existed at position $1.
const ChannelExistedSQL = `c.id = any ((select leat_core.channels_at($1, $2))::integer[])`

// canReconstructQueuesSQL reports whether the content of queues at position $1 can be reconstructed. That needs a usable snapshot,
// or all events since the queues were declared, or a checkpoint that replaces the missing events.
const canReconstructQueuesSQL = `-- queries.canReconstructQueues
with queues as materialized (
    select c.id, c.epoch
    from leat.channels c
    where ` + ChannelExistedSQL + `
      and c.kind = 'queue'
)
select leat_core.replay_base($1, array(select q.id from queues q)) is not null
       or (not exists (select from leat.log_begin b join queues q on q.epoch < b.first_position)
           and not exists (select from leat.log_gaps g join queues q on q.epoch <= g.high where g.low <= $1))
       or exists (
           select
           from leat.checkpoints c
           where c.position <= $1
             and $1 >= all (c.included)
             and not exists (select from leat.log_gaps g where g.high > c.position and g.low <= $1))`

const reconstructableFromSQL = `-- queries.reconstructableFrom
select coalesce(least(
    (select max(c.position) from leat.checkpoints c),
    (select greatest(max(g.restored), (select coalesce((leat_core.snapshot_before(null)).known_from, b.event) from leat.log_begin b))
     from leat_core.gaps() g
     having count(g.restored) = count(*))), 0)`

// CheckReconstructable refuses a moment at which queues held messages that have left the log. With a
// channel it checks only that queue.
func (db *Database) CheckReconstructable(ctx context.Context, m Moment, channel *domain.ChannelID) error {
	var (
		all   bool
		first domain.Position
	)
	// Fail if retention has dropped this position since m was looked up, because then it is not even known which
	// channels existed.
	if err := db.CheckPositionRetained(ctx, m.Position); err != nil {
		return err
	}
	if err := db.Pool.QueryRow(ctx, canReconstructQueuesSQL, m.Position, channel).Scan(&all); err != nil || all {
		return err
	}
	if err := db.Pool.QueryRow(ctx, reconstructableFromSQL).Scan(&first); err != nil {
		return err
	}
	e := domain.NewError(domain.EventsGone,
		"The messages of queues are known from position %d on: parts of the log before it were dropped or lost.", first)
	e.First = first
	return e
}

const checkSettingsKnownSQL = `-- queries.checkSettingsKnown
with older as materialized (
    select c.id
    from leat.log_begin b
    join leat.channels c on c.epoch < b.first_position
    where ` + ChannelExistedSQL + `
      and c.kind <> 'stream'
), changed as (
    select o.id
    from older o
    where o.id not in (select d.channel_id from leat_core.last_events('{channel.declared,channel.altered}', array(table older), $1) d)
)
select coalesce(max(x.position), 0)
from (
    select min(e.position) as position
    from leat_core.rare_log('{channel.declared,channel.altered}', $1, channels => array(table changed)) e
    where exists (table changed)
    group by e.channel_id
) x`

// CheckSettingsKnown returns events_gone if some channel's settings at moment m are unknown, because retention dropped their
// events and they have changed since. If channel is not nil, only that channel is checked.
func (db *Database) CheckSettingsKnown(ctx context.Context, m Moment, channel *domain.ChannelID) error {
	var first domain.Position
	if err := db.Pool.QueryRow(ctx, checkSettingsKnownSQL, m.Position, channel).Scan(&first); err != nil || first == 0 {
		return err
	}
	e := domain.NewError(domain.EventsGone,
		"The settings of channels are known from position %d on: retention has dropped the events before it.", first)
	e.First = first
	return e
}
