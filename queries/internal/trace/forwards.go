package trace

import (
	"context"
	"slices"

	"leat/eventstore"
	"leat/queries/internal/forwarding"
	"leat/queries/internal/history"
	"leat/queries/internal/record"
)

// What it means that a queue has moved a dead letter to its dead-letter target.
const (
	ForwardFailed   = "failed"   // it went to an error queue, and has failed whatever becomes of the copy
	ForwardReturned = "returned" // an operator has sent it back to its queue since, so the returned message decides
	ForwardRetrying = "retrying" // it went into a retry loop
	ForwardDelayed  = "delayed"  // a delay queue has passed it on
)

// Forwarded describes a dead letter that its queue has moved to its dead-letter target, instead of keeping it.
type Forwarded struct {
	Outcome string   // ForwardFailed, ForwardReturned, ForwardRetrying or ForwardDelayed
	Reason  string   // why it was dead-lettered
	Error   string   // the error class and text that its last consumer gave
	To      []string // the queues and streams that got a copy, sorted

	carriers []eventstore.MessageID // the copies in which the message lives on; none if it has failed
}

// isSideCopy reports whether a message is a dead-letter copy that does not carry its parent on, such as one for a logger.
func (m *Member) isSideCopy(parent *Forwarded) bool {
	return m.Cause == record.CauseDeadLetter && (parent == nil || !slices.Contains(parent.carriers, m.ID))
}

// judgeForwards sets Forwarded for those of the given members that their queue has forwarded.
func (f *family) judgeForwards(ctx context.Context, members []*lineageNode) error {
	forwarded := slices.DeleteFunc(slices.Clone(members), func(r *lineageNode) bool { return !r.departure.isForward() })
	if len(forwarded) == 0 {
		return nil
	}
	moves, err := f.readMoves(ctx, forwarded)
	if err != nil {
		return err
	}
	judge := forwardJudge{moves: moves}
	if err := judge.readQueues(ctx, f.view, forwarded); err != nil {
		return err
	}
	for _, r := range forwarded {
		r.Forwarded = judge.judge(r)
	}
	return nil
}

// forwardJudge has what decides the meaning of forwards. The log shows whether a message has come back. Whether it will is
// known only from the current routes, of which an archive alone has none.
type forwardJudge struct {
	moves      moves
	routes     forwarding.Routes
	workQueues []eventstore.ChannelID                   // of the queues in which one of the messages has expired
	parents    map[eventstore.MessageID]record.Creation // of the dead-letter copies that have expired in a work queue
}

func (j *forwardJudge) readQueues(ctx context.Context, v *history.View, forwarded []*lineageNode) error {
	var targets, expiredIn []eventstore.ChannelID
	for _, r := range forwarded {
		for _, c := range j.moves[r.ID] {
			targets = append(targets, c.creation.ChannelID)
		}
		if r.departure.hasExpired() {
			expiredIn = append(expiredIn, r.creation.ChannelID)
		}
	}
	err := v.ReadCurrentState(func(db *history.Database) (err error) {
		if j.routes, err = forwarding.ReadRoutes(ctx, db.Pool, targets); err != nil || len(expiredIn) == 0 {
			return err
		}
		slices.Sort(expiredIn)
		j.workQueues, err = forwarding.WorkQueues(ctx, db.Pool, slices.Compact(expiredIn))
		return err
	})
	if err != nil {
		return err
	}
	return j.readParents(ctx, v, forwarded)
}

// readParents finds out where the messages came from that may have been waiting in a retry loop. Its queue counts as a work
// queue once somebody has acked a single message there.
func (j *forwardJudge) readParents(ctx context.Context, v *history.View, forwarded []*lineageNode) error {
	var ids []eventstore.MessageID
	for _, r := range forwarded {
		if r.Cause == record.CauseDeadLetter && r.departure.hasExpired() && !j.leftDelayQueue(r) {
			ids = append(ids, r.ParentID)
		}
	}
	if len(ids) == 0 {
		return nil
	}
	parents, err := v.Creations(ctx, ids)
	j.parents = map[eventstore.MessageID]record.Creation{}
	for _, b := range parents {
		j.parents[b.ID] = b
	}
	return err
}

func (j *forwardJudge) leftDelayQueue(r *lineageNode) bool {
	return r.departure.hasExpired() && !slices.Contains(j.workQueues, r.creation.ChannelID)
}

// judge returns nil if it cannot tell: retention has dropped the copies, or the message has expired in a queue that only the
// archive knows.
func (j *forwardJudge) judge(r *lineageNode) *Forwarded {
	copies := j.moves[r.ID]
	if len(copies) == 0 {
		return nil
	}
	var to []string
	var all, returned, looping []eventstore.MessageID
	for _, c := range copies {
		to = append(to, c.Channel)
		all = append(all, c.ID)
		if back := j.moves.arrivalIn(r.Channel, c); back != nil && back.Cause == record.CauseRedrive {
			returned = append(returned, c.ID)
		} else if j.loops(r, c) {
			looping = append(looping, c.ID)
		}
	}
	slices.Sort(to)
	f := &Forwarded{Outcome: ForwardFailed, Reason: r.departure.reason, Error: r.departure.consumerError, To: slices.Compact(to)}
	switch {
	case len(returned) > 0:
		f.Outcome = ForwardReturned
		f.carriers = slices.Concat(returned, looping)
	case r.departure.hasExpired() && r.creation.ChannelID == 0:
		return nil
	case j.leftDelayQueue(r):
		f.Outcome = ForwardDelayed
		f.carriers = all
	case len(looping) > 0:
		f.Outcome = ForwardRetrying
		f.carriers = looping
	}
	return f
}

// loops reports whether the copy c of the dead letter r has come back without anybody's help, or may still do so.
func (j *forwardJudge) loops(r, c *lineageNode) bool {
	start := forwarding.Waypoint{Channel: c.creation.ChannelID}
	if c.RoutingKey != r.RoutingKey { // otherwise the key counts as unknown, because an AMQP message may have further ones
		start.Key = c.RoutingKey
	}
	leadsTo := func(home record.Creation) bool {
		inCatalog := start.Channel != 0 && home.ChannelID != 0
		return j.moves.arrivalIn(home.Channel, c) != nil || inCatalog && j.routes.MayReach(start, home.ChannelID, home.Channel)
	}
	parent, waited := j.parents[r.ParentID]
	return leadsTo(r.creation) || waited && r.departure.hasExpired() && leadsTo(parent)
}
