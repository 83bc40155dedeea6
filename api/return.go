package api

import (
	"time"

	"leat/eventstore/domain"
)

// ReturnRequest selects the messages of an error queue that go back to the queues in which they failed, or to the queue To.
// Exactly one of IDs, Filter and All is set.
type ReturnRequest struct {
	IDs    []domain.MessageID `json:"ids,omitempty" nullable:"false" minItems:"1" maxItems:"1000" doc:"their ids in the error queue"`
	Filter *ReturnFilter      `json:"filter,omitempty"`
	All    bool               `json:"all,omitempty"`

	To *string `json:"to,omitempty" doc:"another queue that gets the messages, also those that no queue has forwarded; default: each goes to the queue in which it failed"`

	ToID   domain.MessageID `json:"toId,omitempty" minimum:"0" doc:"only messages up to this id, such as the toId of a dry run; default: all"`
	DryRun bool             `json:"dryRun,omitempty" doc:"whether to count the messages only, and change nothing. The counts assume that each message finds room"`
}

// ReturnFilter selects the messages that match all of its fields.
type ReturnFilter struct {
	From   *string `json:"from,omitempty" doc:"the queue in which they failed; with to, also an earlier one that has forwarded them, whose failure the other fields then describe"`
	Reason *string `json:"reason,omitempty" enum:"rejected,non_retryable,retries_exhausted,expired,circuit_open,queue_full" doc:"why they failed there"`

	RoutingKey *string    `json:"routingKey,omitempty" maxLength:"255" doc:"the routing key that they had before deadLetterKey"`
	WithoutKey bool       `json:"withoutKey,omitempty" doc:"instead of routingKey: messages that had no routing key"`
	Detail     *string    `json:"detail,omitempty" maxLength:"1024" doc:"reason that the last consumer gave, or the detail of a group; \"\": it gave none"`
	ErrorClass *string    `json:"errorClass,omitempty" maxLength:"1024" doc:"error class that the last consumer gave; \"\": it gave none"`
	DiedAfter  *time.Time `json:"diedAfter,omitempty" doc:"messages that failed at this time or later; for one that no queue has forwarded, its arrival counts"`
	DiedBefore *time.Time `json:"diedBefore,omitempty" doc:"messages that failed before this time"`
}

// ReturnResult is the response to a return.
type ReturnResult struct {
	Returned    int64             `json:"returned"`
	CircuitOpen int64             `json:"circuitOpen" doc:"those of returned that are now held as dead letters of their queue, because the circuit of their key is not closed"`
	Queues      []ReturnedToQueue `json:"queues" nullable:"false" doc:"returned by queue, in the order of their names"`
	Remaining   int64             `json:"remaining" doc:"selected messages that have not returned"`
	Skipped     []SkippedReturns  `json:"skipped" nullable:"false" doc:"remaining by reason and queue"`
	Failed      []FailedReturn    `json:"failed" nullable:"false" doc:"with ids: each of the remaining messages"`
	Position    domain.Position   `json:"position" doc:"position of the log; a query with this minPosition sees the change"`

	ToID domain.MessageID `json:"toId,omitempty" doc:"only in a dry run: as toId, it keeps the command from taking later messages"`
}

// ReturnedToQueue counts the messages that have returned to one queue.
type ReturnedToQueue struct {
	Channel  string `json:"channel"`
	Returned int64  `json:"returned"`
}

// ReturnObstacle says why a message has not returned.
type ReturnObstacle struct {
	Reason  string `json:"reason" enum:"not_dead_letter,forbidden,source_gone,kept,delay_queue,in_flight,delayed,dead,busy,not_found,queue_full"`
	Channel string `json:"channel,omitempty" doc:"the queue in which it failed; absent if there is none, or if the user lacks the right recover on it"`
	Detail  string `json:"detail" doc:"the reason in words"`
}

// SkippedReturns counts the messages that have not returned for the same reason.
type SkippedReturns struct {
	ReturnObstacle
	Messages int64 `json:"messages"`
}

// FailedReturn is a message that has not returned, with the reason.
type FailedReturn struct {
	ID domain.MessageID `json:"id"`
	ReturnObstacle
}
