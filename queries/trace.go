package queries

import (
	"context"

	"leat/eventstore/domain"
	"leat/queries/internal/history"
	"leat/queries/internal/stmt"
	"leat/queries/internal/trace"
)

// Message returns where a message is now. It reads the log, so it works without the queue
// views, and also long after the message has left its queue.
func (q *Queries) Message(ctx context.Context, id domain.MessageID) (m Message, err error) {
	err = q.log.Read(ctx, func(v *history.View) error {
		m, err = trace.ReplayMessage(ctx, v, id, nil, nil)
		return err
	})
	if err == nil {
		err = q.log.ReadCurrentState(func(db *history.Database) error {
			if err := fillForwardings(ctx, db.Pool, m.Channel, &m); err != nil {
				return err
			}
			return fillDeadKinds(ctx, db.Pool, m.Channel, &m)
		})
	}
	return m, stmt.Wrap(err, "look at message %d", id)
}

// MessageAsOf returns where a message was at the moment.
func (q *Queries) MessageAsOf(ctx context.Context, id domain.MessageID, m Moment) (message Message, err error) {
	err = q.log.ReadDatabase(ctx, func(db *history.Database) error {
		message, err = trace.ReplayMessage(ctx, db.View(), id, &m, nil)
		return err
	})
	return message, stmt.Wrap(err, "look at message %d as of %d", id, m.Position)
}

// History returns all events that name a message, in order and in pages. The second result
// is the cursor of the next page, or "" on the last page.
func (q *Queries) History(ctx context.Context, id domain.MessageID, f HistoryFilter) (h History, next string, err error) {
	return trace.ReadHistory(ctx, q.log, id, f)
}

// Lineage returns the family of a message, starting at its origin. The result is the same for each member. For a large
// family, it has the members closest to the path from the origin to the message. With a cursor, it has the message, its
// copies after the cursor, and their copies.
func (q *Queries) Lineage(ctx context.Context, id domain.MessageID, f LineageFilter) (Lineage, error) {
	return trace.ReadLineage(ctx, q.log, id, f)
}

// FamilyHistory returns a message's origin and its copies, up to MaxLimit, with their events. Unlike Lineage, it goes
// on to fetch the rest of any truncated history. The last argument limits the number of these extra events.
func (q *Queries) FamilyHistory(ctx context.Context, id domain.MessageID, more int) (Lineage, error) {
	return trace.ReadFamilyHistory(ctx, q.log, id, more)
}

// Flow returns a page of a message's flow: the graph of messages connected to it by causation or copying. It omits
// messages that are no longer in the log.
func (q *Queries) Flow(ctx context.Context, id domain.MessageID, f FlowFilter) (flow Flow, err error) {
	return trace.ReadFlow(ctx, q.log, id, f)
}

// FlowProgress reports the unfinished work of a message and its descendants. The optional allow callback checks that
// the caller may access the message's channel.
func (q *Queries) FlowProgress(ctx context.Context, id domain.MessageID, allow func(channel string) error) (FlowProgress, error) {
	return trace.ConfirmedProgress(ctx, q.log, id, allow, true)
}

// FlowProgressInQueues is FlowProgress without the replication points of streams.
func (q *Queries) FlowProgressInQueues(ctx context.Context, id domain.MessageID, allow func(channel string) error) (FlowProgress, error) {
	return trace.ConfirmedProgress(ctx, q.log, id, allow, false)
}

// Effects returns the messages caused by any of the given messages, in ID order, up to limit. The error is busy if the
// "causes" projection lags too far to find them all.
func (q *Queries) Effects(ctx context.Context, causes []domain.MessageID, limit int) (effects []domain.MessageID, err error) {
	return trace.ReadEffects(ctx, q.log, causes, limit)
}

// FlowScopes lists the scopes.
func FlowScopes() []string { return trace.FlowScopes() }
