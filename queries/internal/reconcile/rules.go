package reconcile

import (
	"cmp"
	"encoding/json"
	"slices"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/queries/internal/history"
	"leat/queries/internal/record"
)

// stateWaiting is the state of a message that is in its queue, and not dead. A reconciliation does not read deliveries, so it cannot
// tell whether the message is ready, delayed or in flight.
const stateWaiting record.State = "waiting"

// maxListedEffects is the maximum number of resulting target-channel messages recorded for each message.
const maxListedEffects = 10

// lateEventDistance is the distance in log positions from a message's ID beyond which its events are looked up in the index
// events_late. It must equal the string constant "near", which the SQL queries use.
const lateEventDistance = 16384

// effectNode is a message in a reconciliation's graph: one in the source channel, or a descendant on the way to the
// target channel. Once effectWalk.propagateResults has run, the last six fields include the results of its descendants.
type effectNode struct {
	id, origin         domain.MessageID
	position           domain.Position // of the event that brought it into its channel
	offset             domain.Offset   // in a stream
	channel            *channelIncarnation
	copyOf             *effectNode // the message that it copies or corrects, if the walk has it
	state              record.State
	statePosition      domain.Position // the event that has set the state
	lastChange         domain.Position // when it or a descendant last changed, as far as the outboxes need to know; see dateMessages
	historyEnd         domain.Position // after this position, the message can have no events except republishes
	evicted            bool            // a full queue has evicted it
	deadLettered       bool            // it left its queue as a dead letter, without a user's action, or a replication point has parked it
	passedByPoints     bool            // it is in a stream, and no replication point has yet to process it
	recoveredByUser    bool            // a user has redriven or corrected it, or has returned its copy
	returned           bool            // a user has returned it from an error queue
	moved              bool            // that return went to a queue that the user has named
	onlyForReturn      bool            // it is a copy in an error queue that is not on the way, and is followed only in case it is returned
	activeAfterCutoff  bool            // the message was copied, or caused another, after the reconciliation's cutoff
	withdrawn          bool            // it expired, or a user cancelled or purged it
	delivered          bool            // a consumer got it; read only for withdrawn messages in the target channel
	copiedByRecall     bool            // a recall has copied it into its own channel
	isRerun            bool            // it is a copy that counts as a new run
	isChecked          bool            // it is one of the messages that the reconciliation checks; set only for copies
	isUpstream         bool            // it is an ancestor of a checked message, or a copy of one, that has not reached the source channel
	cameFromDeadLetter bool            // it is a copy or a correction of a dead letter
	hasDedupID         bool
	supersededByRecall bool // a recall has run it again, so its own outcome and effects do not count

	descendantsTruncated       bool           // not all descendants were followed
	targetEffects              []targetEffect // the first messages that it caused in the target channel, by ID
	pendingDescendantsReason   exemption      // strongest reason why descendants still in progress have not reached the target
	stoppedExemption           exemption      // strongest reason why descendants that have stopped never reached the target
	effectWithdrawnUndelivered bool           // it caused a message in the target channel that was withdrawn before any delivery
	keepsEffect                bool           // a superseded run has reached the target through an effect with a dedup ID
}

// targetEffect identifies a message in the target channel that a source message caused, directly or indirectly.
type targetEffect struct {
	id                     domain.MessageID
	atMicros               int64 // Unix microseconds
	withdrawnAfterDelivery bool  // it was withdrawn after a delivery
}

func effectNodeOf(m *arrival, c *channelIncarnation) effectNode {
	n := effectNode{
		id: m.id, origin: m.origin, position: m.position, offset: m.offset, channel: c,
		state: stateWaiting, historyEnd: history.Infinity, hasDedupID: m.hasDedupID,
	}
	switch {
	case c.isExchange:
		n.state = record.Unroutable
	case m.inStream:
		n.state = record.Streamed
	}
	return n
}

// stateChange summarizes an event that affects existing messages of a channel, such as an ack, a purge or the creation of
// copies.
type stateChange struct {
	position      domain.Position
	kind          domain.Kind
	reason        string            // why the event's messages were purged or copied
	isReturn      bool              // it has returned its messages from an error queue
	isMove        bool              // to a named queue
	copyPositions []domain.Position // positions of the events that created the messages' copies or correction
}

// stateByEventKind maps event kinds to the resulting message state. message.routed does not change the state of a message
// in a queue.
// kinds: leaves + message.dead_lettered + message.recovered + message.routed
var stateByEventKind = map[domain.Kind]record.State{
	eventstore.MessageAcked: record.Acked, eventstore.MessageDiscarded: record.Discarded, eventstore.MessagePurged: record.Purged,
	eventstore.MessageExpired: record.Expired, eventstore.MessageDeadLettered: record.Dead, eventstore.MessageRecovered: stateWaiting,
	eventstore.MessageRedriven: record.Redriven, eventstore.MessageRouted: record.Routed,
}

func stateChangeOf(e *record.Event) stateChange {
	c := stateChange{position: e.Position, kind: e.Kind}
	switch e.Kind {
	case eventstore.MessageRouted:
		d := record.ArrivalDataOf(e)
		c.reason = d.Cause
		c.copyPositions = d.To
	case eventstore.MessageRedriven:
		c.isReturn, c.isMove = record.ReturnMarks(e.Data)
		if id := record.CorrectionIDOf(e.Data); id != 0 {
			c.reason = record.CauseCorrection
			c.copyPositions = []domain.Position{domain.Position(id)}
		}
	case eventstore.MessagePurged:
		var d struct {
			Reason string `json:"reason"`
		}
		_ = json.Unmarshal(e.Data, &d) // a purge by hand has no data
		c.reason = d.Reason
	default:
	}
	return c
}

// apply updates the message's state from an event. The result does not depend on the order of the calls.
func (n *effectNode) apply(c *stateChange, judged domain.Position) {
	n.activeAfterCutoff = n.activeAfterCutoff || slices.ContainsFunc(c.copyPositions, func(p domain.Position) bool { return p > judged })
	if c.position > judged {
		return
	}
	n.recoveredByUser = n.recoveredByUser || c.reason == "redrive" || c.reason == record.CauseCorrection
	n.returned = n.returned || c.isReturn
	n.moved = n.moved || c.isMove
	n.deadLettered = n.deadLettered || n.state == record.Streamed && c.reason == record.CauseDeadLetter
	if c.position <= n.statePosition || c.kind == eventstore.MessageRouted && (!n.channel.isExchange || c.reason == record.CauseRepublish) {
		return
	}
	n.state = stateByEventKind[c.kind]
	n.statePosition = c.position
	n.historyEnd = history.Infinity
	n.withdrawn = n.state == record.Expired || n.state == record.Purged && (c.reason == "" || c.reason == "cancelled")
	switch n.state {
	case record.Acked, record.Discarded, record.Purged, record.Redriven:
		n.historyEnd = c.position
		n.evicted = c.reason == "queue_full" || c.reason == "lost"
		n.deadLettered = c.reason == "retention"
	case record.Expired:
		n.historyEnd = c.position + lateEventDistance // the transaction that expired the message may also dead-letter it
	default:
	}
}

// wasForwarded reports whether the message's own queue has moved it to its dead-letter target, and nobody has returned it.
func (n *effectNode) wasForwarded() bool { return n.state == record.Redriven && !n.recoveredByUser }

// An exemption is a legitimate reason why a message has caused nothing in the target channel, such as having expired. It
// keeps the message from being reported as missing. If several apply, the highest rank wins.
type exemption struct {
	rank    exemptionRank
	channel string
}

type exemptionRank int8

const (
	noExemption exemptionRank = iota
	exemptUndecided
	exemptCancelled
	exemptExpired
	exemptDead
	exemptInProgress

	// These are not outcomes of a descendant, so they are never compared.
	exemptRecalled
	exemptWithdrawn
)

var exemptionNames = [...]string{
	exemptUndecided: "undecided", exemptCancelled: "cancelled", exemptExpired: "expired", exemptDead: "dead", exemptInProgress: "underWay", exemptRecalled: "recalled", exemptWithdrawn: "withdrawn",
}

func strongerExemption(a, b exemption) exemption {
	if cmp.Or(cmp.Compare(a.rank, b.rank), cmp.Compare(b.channel, a.channel)) >= 0 {
		return a
	}
	return b
}

// ownExemptionRank returns the reason that the message's own state gives for having caused nothing in the target channel:
// cancelled, dead, expired or still in progress. Being acked, discarded, evicted or passed by all points is not a valid reason.
func (n *effectNode) ownExemptionRank() exemptionRank {
	switch {
	case n.supersededByRecall:
		return noExemption
	case n.state == record.Deleted, n.state == record.Purged && !n.evicted && !n.deadLettered:
		return exemptCancelled
	case n.state == record.Dead, n.deadLettered, n.wasForwarded():
		return exemptDead
	case n.state == record.Expired:
		return exemptExpired
	case n.state == stateWaiting, n.state == record.Streamed && !n.passedByPoints:
		return exemptInProgress
	default:
		return noExemption
	}
}

// recordOwnExemption runs once all of a message's events are applied. It records whether the message's own state explains why it
// has caused nothing in the target channel. If the caller may not see its channel, the reason is reported as undecided.
func (n *effectNode) recordOwnExemption(hidden bool) {
	if n.onlyForReturn {
		return
	}
	if n.channel.deleted && (n.state == stateWaiting || n.state == record.Dead || n.state == record.Streamed) {
		n.state = record.Deleted
	}
	here := func(rank exemptionRank) exemption {
		if hidden {
			return exemption{rank: exemptUndecided}
		}
		return exemption{rank, n.channel.name}
	}
	switch rank := n.ownExemptionRank(); {
	case n.activeAfterCutoff: // it has a descendant after the cutoff, so it counts as in progress even if overdue
		n.stoppedExemption = here(exemptInProgress)
	case rank == exemptInProgress:
		n.pendingDescendantsReason = here(rank)
	case rank != noExemption:
		n.stoppedExemption = here(rank)
	}
}

func (n *effectNode) mergeChildResults(child *effectNode) {
	n.descendantsTruncated = n.descendantsTruncated || child.descendantsTruncated
	n.pendingDescendantsReason = strongerExemption(n.pendingDescendantsReason, child.pendingDescendantsReason)
	n.stoppedExemption = strongerExemption(n.stoppedExemption, child.stoppedExemption)
	n.effectWithdrawnUndelivered = n.effectWithdrawnUndelivered || child.effectWithdrawnUndelivered
	n.keepsEffect = n.keepsEffect || child.keepsEffect
	for _, e := range child.targetEffects {
		n.addEffect(e)
	}
}

// addEffect records a message that this one caused in the target channel. It is counted once, however many paths lead
// to it.
func (n *effectNode) addEffect(e targetEffect) {
	i, known := slices.BinarySearchFunc(n.targetEffects, e, func(a, b targetEffect) int { return cmp.Compare(a.id, b.id) })
	if !known && i < maxListedEffects {
		n.targetEffects = slices.Insert(n.targetEffects[:min(len(n.targetEffects), maxListedEffects-1)], i, e)
	}
}

// exemption returns the reason, if any, why a source message need not have caused a message in the target channel. Still
// being in progress is a valid reason only until the message is overdue.
func (n *effectNode) exemption(overdue bool) exemption {
	switch rank := n.ownExemptionRank(); {
	case rank != noExemption && rank != exemptInProgress && n.state != record.Redriven && !n.activeAfterCutoff:
		return exemption{rank, n.channel.name} // the message's own outcome is more informative than a copy that is still waiting
	case overdue:
		return n.stoppedExemption
	default:
		return strongerExemption(n.pendingDescendantsReason, n.stoppedExemption)
	}
}
