package queries

import (
	"context"

	"leat/eventstore"
)

// Holder is a session that blocks other work.
//
// Deprecated: Use eventstore.Holder.
type Holder = eventstore.Holder

// Replay is the former name of LogReader.
//
// Deprecated: Use LogReader.
type Replay = LogReader

// ReplaysFilter is the former name of RepublishesFilter.
//
// Deprecated: Use RepublishesFilter.
type ReplaysFilter = RepublishesFilter

// Replay starts reading the log.
//
// Deprecated: Use ReadLog.
func (q *Queries) Replay(ctx context.Context, f EventsFilter) (*LogReader, error) {
	return q.ReadLog(ctx, f)
}

// Replays lists republishes.
//
// Deprecated: Use Republishes.
func (q *Queries) Replays(ctx context.Context, f RepublishesFilter) (page []eventstore.Republish, next string, err error) {
	return q.Republishes(ctx, f)
}

// ReplayState returns the progress of a republish.
//
// Deprecated: Use Republish.
func (q *Queries) ReplayState(ctx context.Context, id eventstore.Position) (eventstore.Republish, error) {
	return q.Republish(ctx, id)
}
