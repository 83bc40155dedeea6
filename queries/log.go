package queries

import (
	"context"
	"time"

	"leat/eventstore/archive"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/queries/internal/stmt"
)

// Events reads a page of the log. The second result is the cursor of the next page, or ""
// on the last page. The key index finds the events of a routing key, a dedup id or a channel. Otherwise
// each page reads only a bounded part of the log, so it may be empty although it is not the last.
//
// If an open transaction holds the log back, the page ends there. The next page is Busy
// until that transaction ends. A page also ends at a gap of the log, and the next one is EventsGone.
func (q *Queries) Events(ctx context.Context, f EventsFilter) (page []Event, next string, err error) {
	return q.log.Events(ctx, f)
}

// ReadLog begins to read the log up to its current end. If an open transaction holds events
// back, it waits some seconds. Then the error is Busy, and names the session.
func (q *Queries) ReadLog(ctx context.Context, f EventsFilter) (*LogReader, error) {
	return q.log.ReadLog(ctx, f)
}

// FollowLog opens the log for a reader that copies all of it from a position on. The reader passes over gaps that a
// restore has left, because it also gets the log.restored event that lists them.
func (q *Queries) FollowLog(ctx context.Context, from domain.Position) (*LogReader, error) {
	return q.log.FollowLog(ctx, from)
}

// Settled returns the position up to which nothing can change in the log. A reader that follows the log page by
// page reads up to it, and later from the next position.
func (q *Queries) Settled(ctx context.Context) (domain.Position, error) {
	settled, err := q.store.ReplicatedPosition(ctx)
	return settled, stmt.Wrap(err, "read the settled position")
}

// MissingRanges returns the first and last positions of the log's gaps that overlap a range.
// A gap comes from a restore without a damaged file, or from a partition that was dropped by hand.
func (q *Queries) MissingRanges(ctx context.Context, low, high domain.Position) (gaps [][2]domain.Position, err error) {
	return q.log.MissingRanges(ctx, low, high)
}

// Pruned says what retention and gaps have taken from statistics and the other summaries of the log in a period, whose
// ends may be zero.
func (q *Queries) Pruned(ctx context.Context, since, until time.Time) ([]spec.Omission, error) {
	return q.log.Pruned(ctx, since, until)
}

// Dropped says if events from a position and a time on are in neither the log nor the archive. Either may be zero.
func (q *Queries) Dropped(ctx context.Context, from domain.Position, since time.Time) ([]spec.Omission, error) {
	return q.log.Dropped(ctx, from, since)
}

// ChannelNames returns the names of all channels that there have been.
func (q *Queries) ChannelNames(ctx context.Context) (channels []ChannelName, err error) {
	return q.log.ChannelNames(ctx)
}

// MomentAt returns the moment of a position. It refuses positions that are beyond the end
// of the log, or before its beginning. Like ReadLog, it waits for open transactions that may
// append below the position.
func (q *Queries) MomentAt(ctx context.Context, p domain.Position) (m Moment, err error) {
	return q.db.MomentAt(ctx, p)
}

// MomentOf returns the moment for a time: the position of the last event at or before it. It rejects times in the
// future or before the beginning of the log. Like ReadLog, it waits for open transactions that may append older events.
func (q *Queries) MomentOf(ctx context.Context, at time.Time) (m Moment, err error) {
	return q.db.MomentOf(ctx, at)
}

// PlanErasure returns what an erasure would remove from the continuous archive. The plan is empty if there is no such
// archive, or if retention has dropped nothing from the log. If only other brokers can read the archive, the plan is
// empty too, and the "unread" result is the archive's location.
func (q *Queries) PlanErasure(ctx context.Context, selection archive.Selection) (plan *archive.ErasurePlan, unread string, err error) {
	state, err := q.Archive(ctx)
	if err != nil {
		return nil, "", err
	}
	if state == nil {
		return &archive.ErasurePlan{}, "", nil
	}
	return q.log.PlanErasure(ctx, selection, state.Location, state.To)
}
