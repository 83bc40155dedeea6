package trace

import (
	"context"
	"math"
	"slices"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/queries/internal/history"
	"leat/queries/internal/record"
	"leat/queries/internal/request"
	"leat/queries/internal/stmt"
)

// Lineage is a family of messages: a published message, its copies and corrections, and theirs.
type Lineage struct {
	MessageID domain.MessageID // the message that was asked for
	OriginID  domain.MessageID
	Members   []Member // each after its parent; copies are in the order of their ids
	Truncated bool     // parts were left out; members have the cursors to read them
	// PointFailures lists the replication points that are retrying a member, have parked it, or have stopped at or before
	// it. It is filled only if the filter asks for it.
	PointFailures []FlowStep
	ForeignCauses *domain.ForeignCauses // of the origin
	Missing       [][2]domain.Position  // the gaps of the log since the origin, whose events and copies are lost
	Omitted       []spec.Omission       // says so if retention may have dropped relatives or events
}

// Member is one message in a lineage: the original, a copy or a correction.
type Member struct {
	ID         domain.MessageID
	OriginID   domain.MessageID // the original message that stores the payload; a correction stores its own
	ParentID   domain.MessageID // 0 for the origin
	Depth      int              // 0 for the origin
	Cause      string           // why it was created: link, dead_letter, redrive, republish or correction
	Channel    string
	RoutingKey string
	State      record.State   // "" if events were left out
	Events     []record.Event // without the ids of other messages, and without content
	NextEvents string         // if Events is truncated, the cursor to pass to History for the rest
	NextCopies string         // if copies were omitted, the cursor to pass to Lineage for the rest

	Forwarded *Forwarded // set if its queue has moved it to its dead-letter target
	Returned  *Returned  // set if a return has removed it from an error queue, or has created it
	// SideCopy says that it is, or descends from, a dead-letter copy in which the failed message does not live on: one that
	// was not returned, and is neither in a retry loop nor from a delay queue.
	SideCopy bool
}

// LineageFilter selects a part of a family.
type LineageFilter struct {
	Cursor string // the message's NextCopies from an earlier result, to list more of its copies
	Limit  int    // 1 to MaxLimit; 0 is DefaultLimit; members between the origin and the message do not count

	PointFailures bool // fill Lineage.PointFailures
}

// ReadLineage returns the family of a message, starting at its origin.
func ReadLineage(ctx context.Context, log *history.Log, id domain.MessageID, f LineageFilter) (Lineage, error) {
	after, limit, err := request.ParsePageParams(f.Cursor, f.Limit)
	if err != nil {
		return Lineage{}, err
	}
	var (
		l        Lineage
		streamed []record.Creation
	)
	err = log.Read(ctx, func(v *history.View) error {
		v.ShowEvents()
		path, err := v.Ancestry(ctx, id, MaxAncestors)
		if err == nil && len(path) == 0 {
			return v.MessageNotFound(ctx, id)
		}
		if err == nil {
			// If the chain of ancestors was too long to read in full, the lineage starts partway down it and is marked
			// as truncated.
			l = Lineage{MessageID: id, OriginID: path[len(path)-1].Origin, Truncated: path[len(path)-1].Parent != 0}
			slices.Reverse(path)
			streamed, err = fillLineageMembers(ctx, v, &l, path, domain.MessageID(after), limit)
		}
		if err == nil {
			l.Missing, err = v.Gaps(ctx, domain.Position(l.OriginID), math.MaxInt64)
		}
		if err == nil && l.mayLackEvents() {
			l.Omitted, err = v.DroppedSince(ctx, l.OriginID)
		}
		if err != nil || after != 0 {
			return err
		}
		origin, err := v.Excerpts(ctx, path[:1], 0)
		if len(origin) > 0 {
			l.ForeignCauses = domain.ForeignCausesIn(origin[0].Headers)
		}
		return err
	})
	if err == nil && f.PointFailures && len(streamed) > 0 {
		err = log.ReadCurrentState(func(db *history.Database) error {
			l.PointFailures, err = failedPointSteps(ctx, db, streamed, l.Members)
			return err
		})
	}
	return l, stmt.Wrap(err, "read lineage of message %d", id)
}

// mayLackEvents reports whether retention may have dropped a part of the lineage. For a message that is still in use, retention
// keeps only the message's own events. So a family may have lost its finished copies, and a dead letter its circuit events.
func (l *Lineage) mayLackEvents() bool {
	first := l.Members[0]
	return len(l.Members) > 1 || first.ParentID != 0 || slices.ContainsFunc(first.Events, func(e record.Event) bool {
		return e.Kind == eventstore.MessageRouted || e.Kind == eventstore.MessageDeadLettered
	})
}

// fillLineageMembers fills in the members of a lineage, and returns those that have entered a stream.
func fillLineageMembers(ctx context.Context, v *history.View, l *Lineage, path []record.Creation, after domain.MessageID, limit int) (streamed []record.Creation, err error) {
	depth := 0
	if after != 0 {
		depth = len(path) - 1
	}
	f := &family{view: v, members: map[domain.MessageID]*lineageNode{}, capacityLeft: limit}
	if err := f.addWithDescendants(ctx, path[depth:], after); err != nil {
		return nil, err
	}
	f.members[path[depth].ID].walk(depth, func(m Member) {
		l.Members = append(l.Members, m)
		l.Truncated = l.Truncated || m.NextCopies != "" || m.NextEvents != ""
		if m.State == record.Streamed || m.State == record.Trimmed {
			streamed = append(streamed, f.members[m.ID].creation)
		}
	})
	return streamed, nil
}

// failedPointSteps is like unfinishedPointSteps, but omits the points that only lag or are paused.
func failedPointSteps(ctx context.Context, db *history.Database, streamed []record.Creation, members []Member) (failures []FlowStep, err error) {
	steps, err := unfinishedPointSteps(ctx, db, streamed, members)
	for _, step := range steps {
		if step.Status == StepFailed || step.pointWillRetry {
			failures = append(failures, step)
		}
	}
	return failures, err
}

// ReadFamilyHistory returns a lineage, and completes its truncated histories with up to more events.
func ReadFamilyHistory(ctx context.Context, log *history.Log, id domain.MessageID, more int) (Lineage, error) {
	l, err := ReadLineage(ctx, log, id, LineageFilter{Limit: request.MaxLimit})
	if err != nil || !l.Truncated {
		return l, err
	}
	l.Truncated = l.Members[0].ParentID != 0
	for i := range l.Members {
		m := &l.Members[i]
		for m.NextEvents != "" && more > 0 {
			var page History
			if page, m.NextEvents, err = ReadHistory(ctx, log, m.ID, HistoryFilter{Cursor: m.NextEvents, Limit: request.MaxLimit}); err != nil {
				return l, err
			}
			m.Events = append(m.Events, page.Events...)
			more -= max(len(page.Events), maxEventsPerMember) // even an empty page uses up some of the event budget, so the loop always ends
		}
		l.Truncated = l.Truncated || m.NextEvents != "" || m.NextCopies != ""
	}
	return l, nil
}

// MaxAncestors limits the length of the path from a message to its origin.
const MaxAncestors = 1000
