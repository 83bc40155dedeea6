package queries

import (
	"context"

	"leat/eventstore"
	"leat/queries/internal/history"
	"leat/queries/internal/record"
	"leat/queries/internal/stmt"
	"leat/queries/internal/trace"
)

// Message returns where a message is now. It reads the log, so it works without the queue
// views, and also long after the message has left its queue.
func (q *Queries) Message(ctx context.Context, id eventstore.MessageID) (m Message, err error) {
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
func (q *Queries) MessageAsOf(ctx context.Context, id eventstore.MessageID, m Moment) (message Message, err error) {
	err = q.log.ReadDatabase(ctx, func(db *history.Database) error {
		message, err = trace.ReplayMessage(ctx, db.View(), id, &m, nil)
		return err
	})
	return message, stmt.Wrap(err, "look at message %d as of %d", id, m.Position)
}

// History returns all events that name a message, in order and in pages. The second result
// is the cursor of the next page, or "" on the last page.
func (q *Queries) History(ctx context.Context, id eventstore.MessageID, f HistoryFilter) (h History, next string, err error) {
	return trace.ReadHistory(ctx, q.log, id, f)
}

// Lineage returns the family of a message, starting at its origin. The result is the same for each member. For a large
// family, it has the members closest to the path from the origin to the message. With a cursor, it has the message, its
// copies after the cursor, and their copies.
func (q *Queries) Lineage(ctx context.Context, id eventstore.MessageID, f LineageFilter) (Lineage, error) {
	return trace.ReadLineage(ctx, q.log, id, f)
}

// FamilyHistory returns a message's origin and its copies, up to MaxLimit, with their events. Unlike Lineage, it goes
// on to fetch the rest of any truncated history. The last argument limits the number of these extra events.
func (q *Queries) FamilyHistory(ctx context.Context, id eventstore.MessageID, more int) (Lineage, error) {
	return trace.ReadFamilyHistory(ctx, q.log, id, more)
}

// Flow returns a page of a message's flow: the graph of messages connected to it by causation or copying. It omits
// messages that are no longer in the log.
func (q *Queries) Flow(ctx context.Context, id eventstore.MessageID, f FlowFilter) (flow Flow, err error) {
	return trace.ReadFlow(ctx, q.log, id, f)
}

// FlowProgress reports the unfinished work of a message and its descendants. The optional allow callback checks that
// the caller may access the message's channel.
func (q *Queries) FlowProgress(ctx context.Context, id eventstore.MessageID, allow func(channel string) error) (FlowProgress, error) {
	return trace.ConfirmedProgress(ctx, q.log, id, allow, true)
}

// FlowProgressInQueues is FlowProgress without the replication points of streams.
func (q *Queries) FlowProgressInQueues(ctx context.Context, id eventstore.MessageID, allow func(channel string) error) (FlowProgress, error) {
	return trace.ConfirmedProgress(ctx, q.log, id, allow, false)
}

// Effects returns the messages caused by any of the given messages, in ID order, up to limit. The error is busy if the
// "causes" projection lags too far to find them all.
func (q *Queries) Effects(ctx context.Context, causes []eventstore.MessageID, limit int) (effects []eventstore.MessageID, err error) {
	return trace.ReadEffects(ctx, q.log, causes, limit)
}

// Reasons why a message was derived from its parent, besides "link" and "redrive". CauseDeadLetter: the parent was
// dead-lettered. CauseRepublish: the parent was published again. CauseCorrection: the message is not a copy, but a
// corrected replacement for a dead-lettered parent.
const (
	CauseDeadLetter = record.CauseDeadLetter // "dead_letter"
	CauseRepublish  = record.CauseRepublish  // "republish"
	CauseCorrection = record.CauseCorrection // "correction"
)

// History is a page of the events of a message.
type History = trace.History

// HistoryFilter selects a page of a history.
type HistoryFilter = trace.HistoryFilter

// Lineage is a family of messages: a published message, its copies and corrections, and theirs.
type Lineage = trace.Lineage

// Member is one message in a lineage: the original, a copy or a correction.
type Member = trace.Member

// LineageFilter selects a part of a family.
type LineageFilter = trace.LineageFilter

// Scopes of a flow. Each includes the message itself.
const (
	FlowAll         = trace.FlowAll         // "all": the ancestors, and everything that descends from them
	FlowDirect      = trace.FlowDirect      // "direct": the ancestors and the descendants, without other relatives
	FlowAncestors   = trace.FlowAncestors   // "ancestors"
	FlowDescendants = trace.FlowDescendants // "descendants"
)

// FlowScopes lists the scopes.
func FlowScopes() []string { return trace.FlowScopes() }

// FlowFilter selects a page of a flow.
type FlowFilter = trace.FlowFilter

// Flow is a page of the messages that are connected to a message by causes and copies. Pages go outward: first the message, then
// its ancestors, its descendants, and the other descendants of its ancestors, each from near to far.
type Flow = trace.Flow

// FlowMessage is one message in a Flow, the graph of causes and copies. The embedded Member's Depth, NextCopies and
// SideCopy are not set.
type FlowMessage = trace.FlowMessage

// Statuses of a FlowStep.
const (
	StepFailed  = trace.StepFailed  // "failed"
	StepPending = trace.StepPending // "pending"
	StepDelayed = trace.StepDelayed // "delayed": delayed on purpose, so waiting for the flow ignores it
)

// FlowProgress says what is left of the work that a message has set off.
type FlowProgress = trace.FlowProgress

// FlowStep is a message that its queue, or a replication point of its stream, has not finished.
type FlowStep = trace.FlowStep

// What it means that a queue has moved a dead letter to its dead-letter target.
const (
	ForwardFailed   = trace.ForwardFailed
	ForwardReturned = trace.ForwardReturned
	ForwardRetrying = trace.ForwardRetrying
	ForwardDelayed  = trace.ForwardDelayed
)

// Forwarded describes a dead letter that its queue has moved to its dead-letter target, instead of keeping it.
type Forwarded = trace.Forwarded

// Returned describes an operator's return of a message from an error queue, to the queue in which it had failed or to a named one.
type Returned = trace.Returned
