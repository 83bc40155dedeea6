package trace

import (
	"context"
	"slices"

	"leat/eventstore/domain"
	"leat/queries/internal/forwarding"
	"leat/queries/internal/history"
	"leat/queries/internal/record"
)

// What it means that a queue has moved a dead letter to its dead-letter target.
const (
	ForwardFailed   = forwarding.Failed   // it went to an error queue, and has failed whatever becomes of the copy
	ForwardReturned = "returned"          // an operator has returned it from there since, so the returned message decides
	ForwardRetrying = forwarding.Retrying // it went into a retry loop, or into a delay queue in which it expires
	ForwardDelayed  = forwarding.Delayed  // a delay queue has passed it on
)

// Forwarded describes a dead letter that its queue has moved to its dead-letter target, instead of keeping it.
type Forwarded struct {
	Outcome string   // ForwardFailed, ForwardReturned, ForwardRetrying or ForwardDelayed
	Reason  string   // why it was dead-lettered
	Error   string   // the error class and text that its last consumer gave
	To      []string // the queues and streams that got a copy, sorted

	carriers []domain.MessageID // the copies in which the message lives on; none if it has failed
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
	if err := judge.readRules(ctx, f.view, forwarded); err != nil {
		return err
	}
	for _, r := range forwarded {
		r.Forwarded = judge.judge(r)
	}
	return nil
}

// forwardJudge has what decides the meaning of forwards. The log shows whether a message has come back. Whether it will is
// known only from the current rules, of which an archive alone has none.
type forwardJudge struct {
	moves   moves
	rules   forwarding.Rules
	parents map[domain.MessageID]record.Creation // of the dead-letter copies that have expired
}

func (j *forwardJudge) readRules(ctx context.Context, v *history.View, forwarded []*lineageNode) error {
	var forwards []forwarding.Forward
	for _, r := range forwarded {
		for _, c := range j.moves[r.ID] {
			forwards = append(forwards, j.forward(r, c))
		}
	}
	err := v.ReadCurrentState(func(db *history.Database) (err error) {
		j.rules, err = forwarding.ReadRules(ctx, db.Pool, forwards)
		return err
	})
	if err != nil {
		return err
	}
	return j.readParents(ctx, v, forwarded)
}

// readParents finds out where the messages came from that may have been waiting in a retry loop.
func (j *forwardJudge) readParents(ctx context.Context, v *history.View, forwarded []*lineageNode) error {
	var ids []domain.MessageID
	for _, r := range forwarded {
		if r.Cause == record.CauseDeadLetter && r.departure.hasExpired() {
			ids = append(ids, r.ParentID)
		}
	}
	if len(ids) == 0 {
		return nil
	}
	parents, err := v.Creations(ctx, ids)
	j.parents = map[domain.MessageID]record.Creation{}
	for _, b := range parents {
		j.parents[b.ID] = b
	}
	return err
}

// forward describes the copy c of the dead letter r.
func (j *forwardJudge) forward(r, c *lineageNode) forwarding.Forward {
	queueOf := func(b record.Creation) forwarding.Queue { return forwarding.Queue{ID: b.ChannelID, Name: b.Channel} }
	f := forwarding.Forward{
		From: queueOf(r.creation), To: queueOf(c.creation), Earlier: queueOf(j.parents[r.ParentID]), Reason: r.departure.reason,
		Expires:    record.WaitsWithTTL(&c.currentState) && !c.creation.Deleted,
		PassedOn:   c.departure.isForward() && c.departure.hasExpired(),
		HasReached: func(queue string) bool { return j.moves.arrivalIn(queue, c) != nil },
	}
	if c.RoutingKey != r.RoutingKey {
		f.Key = c.RoutingKey
	}
	return f
}

// judge returns nil if it cannot tell: retention has dropped the copies, or the message has expired in a queue that only the
// archive knows.
func (j *forwardJudge) judge(r *lineageNode) *Forwarded {
	var to []string
	copies := map[string][]domain.MessageID{} // by their outcome
	for _, c := range j.moves[r.ID] {
		to = append(to, c.Channel)
		outcome := j.outcomeOf(r, c)
		copies[outcome] = append(copies[outcome], c.ID)
	}
	slices.Sort(to)
	f := &Forwarded{Outcome: ForwardFailed, Reason: r.departure.reason, Error: r.departure.consumerError, To: slices.Compact(to)}
	switch {
	case len(copies[ForwardReturned]) > 0:
		f.Outcome = ForwardReturned
		f.carriers = slices.Concat(copies[ForwardReturned], copies[ForwardRetrying])
	case len(copies) == 0, r.departure.hasExpired() && r.creation.ChannelID == 0:
		return nil
	case len(copies[ForwardDelayed]) > 0:
		f.Outcome = ForwardDelayed
		f.carriers = copies[ForwardDelayed]
	case len(copies[ForwardRetrying]) > 0:
		f.Outcome = ForwardRetrying
		f.carriers = copies[ForwardRetrying]
	}
	return f
}

// outcomeOf returns what the copy c means for the dead letter r.
func (j *forwardJudge) outcomeOf(r, c *lineageNode) string {
	if back := j.moves.arrivalIn(r.Channel, c); back != nil && back.Cause == record.CauseRedrive {
		return ForwardReturned
	}
	outcome := j.rules.Judge(new(j.forward(r, c)))
	if outcome == ForwardFailed && j.moves.leadsToMove(c) {
		return ForwardReturned
	}
	return outcome
}
