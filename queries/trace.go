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
//
// Fields:
//
//	OriginID eventstore.MessageID
//	Events   []record.Event
//	Missing  [][2]eventstore.Position // the gaps of the log since the message was created
//	Omitted  []spec.Omission          // says so if the archive could not be read
type History = trace.History

// HistoryFilter selects a page of a history.
//
// Fields:
//
//	Cursor string // from an earlier page
//	Limit  int    // 1 to MaxLimit; 0 is DefaultLimit
type HistoryFilter = trace.HistoryFilter

// Lineage is a family of messages: a published message, its copies and corrections, and theirs.
//
// Fields:
//
//	MessageID eventstore.MessageID // the message that was asked for
//	OriginID  eventstore.MessageID
//	Members   []Member // each after its parent; copies are in the order of their ids
//	Truncated bool     // parts were left out; members have the cursors to read them
//	// PointFailures lists the replication points that are retrying a member, have parked it, or have stopped at or before
//	// it. It is filled only if the filter asks for it.
//	PointFailures []FlowStep
//	ForeignCauses *domain.ForeignCauses    // of the origin
//	Missing       [][2]eventstore.Position // the gaps of the log since the origin, whose events and copies are lost
//	Omitted       []spec.Omission          // says so if retention may have dropped relatives or events
type Lineage = trace.Lineage

// Member is one message in a lineage: the original, a copy or a correction.
//
// Fields:
//
//	ID         eventstore.MessageID
//	OriginID   eventstore.MessageID // the original message that stores the payload; a correction stores its own
//	ParentID   eventstore.MessageID // 0 for the origin
//	Depth      int                  // 0 for the origin
//	Cause      string               // why it was created: link, dead_letter, redrive, republish or correction
//	Channel    string
//	RoutingKey string
//	State      record.State   // "" if events were left out
//	Events     []record.Event // without the ids of other messages, and without content
//	NextEvents string         // if Events is truncated, the cursor to pass to History for the rest
//	NextCopies string         // if copies were omitted, the cursor to pass to Lineage for the rest
//	Forwarded *Forwarded // set if its queue has moved it to its dead-letter target
//	Returned  *Returned  // set if a return has removed it from an error queue, or has created it
//	// SideCopy says that it is, or descends from, a dead-letter copy in which the failed message does not live on: one that
//	// was not returned, and is neither in a retry loop nor from a delay queue.
//	SideCopy bool
type Member = trace.Member

// LineageFilter selects a part of a family.
//
// Fields:
//
//	Cursor string // the message's NextCopies from an earlier result, to list more of its copies
//	Limit  int    // 1 to MaxLimit; 0 is DefaultLimit; members between the origin and the message do not count
//	PointFailures bool // fill Lineage.PointFailures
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
//
// Fields:
//
//	Scope  string // "" is FlowAll
//	Cursor string // Next of the previous page
//	Limit  int    // 1 to MaxLimit; 0 is DefaultLimit
//	// Allow gets the channel of the message before anything else is read. Its error ends the query. nil allows all.
//	Allow func(channel string) error
//	// Visible selects the channels whose messages are returned. Messages in other channels are still traversed. nil
//	// selects all.
//	Visible func(channel string) bool
type FlowFilter = trace.FlowFilter

// Flow is a page of the messages that are connected to a message by causes and copies. Pages go outward: first the message, then
// its ancestors, its descendants, and the other descendants of its ancestors, each from near to far.
//
// Fields:
//
//	Messages  []FlowMessage // sorted by ID, so causes precede their effects within the page
//	Next      string        // cursor of the next page; "" on the last one
//	Truncated bool          // the flow may have messages that no page includes
//	Behind    string        // why the newest effects are missing: "transaction", "projection" or ""
//	Missing [][2]eventstore.Position // the gaps of the log since the oldest message that the page shows or names
//	Omitted []spec.Omission          // says so if retention may have dropped messages of the flow
type Flow = trace.Flow

// FlowMessage is one message in a Flow, the graph of causes and copies. The embedded Member's Depth, NextCopies and
// SideCopy are not set.
//
// Fields:
//
//	Member
//	CausedBy    []eventstore.MessageID // set for a published message; a copy has a parent instead
//	Attempts    int
//	PublishedAt time.Time  // for a copy, when it was copied
//	DeliveredAt *time.Time // time of the first delivery
//	SettledAt   *time.Time // when it left its queue, or died
//	Reason      string     // why it was dead-lettered, if it was
//	Cancelled   bool       // it was purged by a cancellation
//	Publisher string // the client that has published it, or made the copy
//	Type      string // its header type, ce-type or amqp-type
//	Preview   string // the start of its payload, if that is text
//	Erased    bool
//	ForeignCauses *domain.ForeignCauses // set for a published message, like CausedBy
type FlowMessage = trace.FlowMessage

// Statuses of a FlowStep.
const (
	StepFailed  = trace.StepFailed  // "failed"
	StepPending = trace.StepPending // "pending"
	StepDelayed = trace.StepDelayed // "delayed": delayed on purpose, so waiting for the flow ignores it
)

// FlowProgress says what is left of the work that a message has set off.
//
// Fields:
//
//	Steps []FlowStep
//	// Unconfirmed says that the message may have more descendants, which a later call will find.
//	Unconfirmed bool
//	// TooLarge means that the descendants exceed the size limits of a flow.
//	TooLarge bool
type FlowProgress = trace.FlowProgress

// FlowStep is a message that its queue, or a replication point of its stream, has not finished.
//
// Fields:
//
//	ID      eventstore.MessageID
//	Channel string
//	Point   string
//	Status  string
//	State   record.State // of the message in its queue; "" for a point
//	Error   string       // why the message or its last attempt failed, or why the replication point is paused
//	Forwarded *Forwarded // set if it has failed, and its queue has moved it to an error queue
//	// These say what keeps a ready message from its consumers.
//	Behind      eventstore.MessageID // an earlier message of its FIFO key that is delayed or in flight
//	BehindUntil *time.Time           // when that message is due; nil if it is in flight
//	Paused      string               // why the queue is paused
type FlowStep = trace.FlowStep

// What it means that a queue has moved a dead letter to its dead-letter target.
const (
	ForwardFailed   = trace.ForwardFailed
	ForwardReturned = trace.ForwardReturned
	ForwardRetrying = trace.ForwardRetrying
	ForwardDelayed  = trace.ForwardDelayed
)

// Forwarded describes a dead letter that its queue has moved to its dead-letter target, instead of keeping it.
//
// Fields:
//
//	Outcome string   // ForwardFailed, ForwardReturned, ForwardRetrying or ForwardDelayed
//	Reason  string   // why it was dead-lettered
//	Error   string   // the error class and text that its last consumer gave
//	To      []string // the queues and streams that got a copy, sorted
type Forwarded = trace.Forwarded

// Returned describes an operator's return of a message from an error queue, to the queue in which it had failed or to a named one.
//
// Fields:
//
//	By       string
//	At       time.Time
//	From, To string
type Returned = trace.Returned
