package publish

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"slices"
	"time"

	"leat/commands/internal/check"
	"leat/commands/internal/core"
	"leat/commands/internal/telemetry"
	"leat/eventstore/domain"
)

// submission is a publish in progress. Some of its messages have an outcome, and the others are pending.
type submission struct {
	channel          core.Channel
	actor            string
	messages         []Message
	detached         bool // messages shares no memory with the caller
	allowPartial     bool
	viaAMQP          bool
	keepsOrder       bool             // its transaction has to be written in the order of the request
	withCancel       bool             // its transaction also cancels messages
	defaultCause     domain.MessageID // default cause for messages without CausedBy; 0: none
	expectedVersions string           // ExpectedVersions as JSON
	outcomes         []Published
	pendingIndexes   []int // indexes of messages that have no outcome yet
	pendingCount     int   // number of pending messages
	approxBytes      int
	hasUndelayed     bool   // at least one message is not delayed
	needsEarlySweep  bool   // at least one message has a short TTL or delay
	channelGone      bool   // the cached channel ID no longer exists
	unsizedQueue     string // a queue with a limit whose size the last attempt could not know, because of a rebuild
	position         domain.Position
	refusalReasons   check.Faults // why the request was refused
	storedCount      int          // number of messages that were stored
}

// publishStatus is the SQL type leat.write_status.
type publishStatus string

const (
	stored             publishStatus = "stored"
	duplicate          publishStatus = "duplicate"
	dedupConflict      publishStatus = "dedup_conflict"
	busy               publishStatus = "busy"
	channelGone        publishStatus = "no_channel"
	refusedWithRequest publishStatus = "refused_with_request"
	queueFull          publishStatus = "queue_full"
	overLimit          publishStatus = "over_limit"
	producerRefused    publishStatus = "producer_refused"
	versionConflict    publishStatus = "version_conflict"
	notVersioned       publishStatus = "not_versioned"
	causeUnknown       publishStatus = "unknown_cause"
)

// messageResult is the outcome of one transaction for one message.
type messageResult struct {
	id                 domain.MessageID
	status             publishStatus
	deadLettered       bool           // the message went to the dead letters
	otherContent       bool           // it is a duplicate although its content differs, because its cause is the same
	offset             *domain.Offset // set only in a stream
	routedTo           []routedCopy
	refusingQueueOrKey string // the queue's name for queueFull, overLimit and busy during a rebuild; the routing key for versionConflict
	version            int64  // the message's version, or the key's current version for versionConflict
	publishedAt        time.Time
}

// routedCopy is a channel that got a copy.
type routedCopy struct {
	channelID    domain.ChannelID
	channelName  string
	deadLettered bool // the copy went to the dead letters
}

func newSubmission(ch core.Channel, req PublishRequest) *submission {
	return &submission{
		channel:      ch,
		actor:        req.Actor,
		messages:     req.Messages,
		allowPartial: req.Partial,
		viaAMQP:      req.AMQP,
		outcomes:     make([]Published, len(req.Messages)),
	}
}

// detach replaces the caller's messages with copies.
func (p *submission) detach() {
	if !p.detached {
		p.messages = cloneMessages(p.messages)
		p.detached = true
	}
}

// refuse notes why a message was not stored.
func (p *submission) refuse(i int, e domain.Error) {
	p.outcomes[i].Err = &e
	if !p.allowPartial && !p.refusalReasons.Full() {
		p.refusalReasons.List = append(p.refusalReasons.List, e)
	}
}

// initPending makes all messages pending that were not refused.
func (p *submission) initPending(now time.Time) {
	p.pendingIndexes = make([]int, 0, len(p.messages))
	for i := range p.messages {
		if p.outcomes[i].Err != nil {
			continue
		}
		p.pendingIndexes = append(p.pendingIndexes, i)
		p.approxBytes += p.messages[i].approxBytes()
		p.hasUndelayed = p.hasUndelayed || !p.messages[i].isDelayed(now)
		p.needsEarlySweep = p.needsEarlySweep || p.messages[i].needsEarlySweep(now)
	}
	p.pendingCount = len(p.pendingIndexes)
}

// recordResults records the per-message results of a transaction.
func (p *submission) recordResults(responses []messageResult) {
	p.unsizedQueue = ""
	asked := p.pendingIndexes
	still := p.pendingIndexes[:0:0]
	for n, i := range asked {
		if !p.recordOutcome(i, responses[n]) {
			still = append(still, i)
		}
	}
	p.keepPendingForRetry(asked, still)
}

// recordFinalResults is recordResults for a transaction that no retry follows, so that every message gets an outcome.
func (p *submission) recordFinalResults(responses []messageResult) {
	p.recordResults(responses)
	if !p.channelGone {
		p.refusePendingAsBusy()
	}
}

// keepPendingForRetry decides which messages stay pending for a retry. A rejected request has none. Unless the request is partial, it
// is atomic, so all messages stay pending if any does.
func (p *submission) keepPendingForRetry(asked, still []int) {
	switch {
	case p.refusalReasons.Err() != nil:
		still = nil
	case !p.allowPartial && len(still) > 0:
		still = asked
	}
	p.pendingIndexes = still
	p.pendingCount = len(still)
}

// recordOutcome records the outcome of a message. It returns false if the message is still pending.
func (p *submission) recordOutcome(i int, a messageResult) bool {
	switch a.status {
	case stored, duplicate:
		if a.status == stored {
			p.storedCount++
		}
		outcome := Published{
			MessageID: a.id, OriginMessageID: a.id, Offset: a.offset, Duplicate: a.status == duplicate, DeadLettered: a.deadLettered,
			Version: a.version, OtherContent: a.otherContent,
		}
		if a.status == stored && p.messages[0].ExpectedBasis != "" {
			outcome.PublishedAt = a.publishedAt
		}
		outcome.Unroutable = a.status == stored && p.channel.Exchange && len(a.routedTo) == 0 && !p.messages[i].CalledAt.IsZero()
		for _, to := range a.routedTo {
			outcome.RoutedTo = append(outcome.RoutedTo, to.channelName)
			if to.deadLettered {
				outcome.DeadLetteredIn = append(outcome.DeadLetteredIn, to.channelName)
			}
		}
		p.outcomes[i] = outcome
		p.position = max(p.position, domain.Position(a.id))
		if a.refusingQueueOrKey != "" && p.refusesPerQueue() {
			return p.refuseRequest(i, queueFullError(a.refusingQueueOrKey))
		}
		return true
	case dedupConflict:
		p.refuse(i, domain.Error{
			Code: domain.DedupConflict, Index: i, Field: "dedupId",
			Message: "was used for message " + a.id.String() + ", which has other content",
		})
		p.outcomes[i].MessageID = a.id
		p.outcomes[i].OriginMessageID = a.id
		return true
	case versionConflict:
		p.refuse(i, p.messages[i].conflictError(i, a.refusingQueueOrKey, a.version))
		return true
	case notVersioned:
		p.refuse(i, notVersionedError(i, "expectedVersion"))
		return true
	case causeUnknown:
		p.refuse(i, domain.Error{Code: domain.InvalidField, Index: i, Field: "causedBy", Message: "has an id that no earlier message can have"})
		return true
	case queueFull:
		return p.refuseRequest(i, queueFullError(a.refusingQueueOrKey))
	case overLimit:
		return p.refuseRequest(i, domain.NewError(domain.BatchTooLarge,
			"The request is larger than the limit of the queue %s. Send several requests.", a.refusingQueueOrKey))
	case producerRefused:
		return p.refuseRequest(i, domain.NewError(domain.ProducerRefused,
			"The channel %s does not take messages of the producer %q.", p.channel.Name, producerOf(p.actor)))
	case channelGone:
		p.channelGone = true
	case busy:
		p.unsizedQueue = cmp.Or(a.refusingQueueOrKey, p.unsizedQueue)
	case refusedWithRequest:
	}
	return false
}

// refusesPerQueue reports whether a full queue refuses only its own copy of a message.
func (p *submission) refusesPerQueue() bool { return p.viaAMQP && p.allowPartial }

func queueFullError(name string) *domain.Error {
	e := domain.NewError(domain.QueueFull, "The queue %s is full.", name)
	e.RetryAfter = domain.RetryFull
	return e
}

// refuseRequest notes an error that concerns the whole request, or a single message if the request is
// partial.
func (p *submission) refuseRequest(i int, e *domain.Error) (settled bool) {
	if p.allowPartial {
		e.Index = i
	}
	if p.allowPartial || p.refusalReasons.Err() == nil {
		p.refuse(i, *e)
	}
	return true
}

// switchChannel switches to a channel that was recreated under the same name, which may reject messages that the old one
// allowed.
func (p *submission) switchChannel(ch core.Channel) {
	p.channel = ch
	p.channelGone = false
	if p.viaAMQP {
		p.messages = withoutRejectedOptions(p.messages, ch)
	}
	still := p.pendingIndexes[:0:0]
	for _, i := range p.pendingIndexes {
		var f check.Faults
		p.messages[i].checkAllowedFields(&f, i, ch)
		if len(f.List) > 0 {
			p.refuse(i, f.List[0])
		} else {
			still = append(still, i)
		}
	}
	p.keepPendingForRetry(p.pendingIndexes, still)
}

// refusePendingAsBusy refuses the pending messages as busy.
func (p *submission) refusePendingAsBusy() {
	reason := "An open transaction holds its routing key, its stream or its dedupId."
	if p.unsizedQueue != "" {
		reason = "The queue " + p.unsizedQueue + " has a limit, and its size is unknown until the queue views are rebuilt."
	}
	for _, i := range p.pendingIndexes {
		p.refuse(i, domain.Error{Code: domain.Busy, Index: i, RetryAfter: time.Second, Message: reason})
	}
	p.pendingIndexes = nil
}

// fail ends a publish with an error. If some messages are already stored, the error is reported only for the rest.
func (p *submission) fail(err error) (PublishResult, error) {
	e, ok := errors.AsType[*domain.Error](err)
	if !ok || !p.allowPartial || p.position == 0 {
		return PublishResult{}, err
	}
	for _, i := range p.pendingIndexes {
		one := *e
		one.Index = i
		p.refuse(i, one)
	}
	p.pendingIndexes = nil
	return p.result()
}

func (p *submission) result() (PublishResult, error) {
	if err := p.refusalReasons.Err(); err != nil {
		return PublishResult{}, err
	}
	if p.channelGone {
		return PublishResult{}, core.ChannelNotFound(p.channel.Name)
	}
	return PublishResult{Messages: p.outcomes, Position: p.position}, nil
}

// startSpan begins the span of the publish.
func (p *submission) startSpan(ctx context.Context, t *telemetry.Traces) (context.Context, func(error)) {
	if t == nil {
		return ctx, func(error) {}
	}
	p.messages = slices.Clone(p.messages) // copy, to leave the caller's messages unchanged
	headers := make([]*json.RawMessage, len(p.messages))
	for i := range p.messages {
		headers[i] = &p.messages[i].Headers
	}
	return telemetry.StartPublish(ctx, t, p.channel.Name, headers)
}
