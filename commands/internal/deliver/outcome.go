package deliver

import (
	"slices"

	"leat/eventstore"
)

// Receipt outcomes returned by leat_core.receipt_outcome.
const (
	outcomeInFlight     = "in_flight"
	outcomeAcked        = "acked"
	outcomeRetried      = "retried"
	outcomeDeadLettered = "dead_lettered"
	outcomeDiscarded    = "discarded"
	outcomeReleased     = "released"
	outcomeLeaseExpired = "lease_expired"
	outcomeWrongQueue   = "wrong_queue"
	outcomeUnknown      = "unknown"
)

// failures are the errors of receipts that are not in flight any more, by outcome.
var failures = map[string]FailedReceipt{
	outcomeInFlight:     {Code: eventstore.LeaseLost, Message: "The lease ended while the message was being settled."},
	outcomeLeaseExpired: {Code: eventstore.LeaseLost, Message: "The lease has ended. The queue's retry policy decides when the message is delivered again."},
	outcomeAcked:        {Code: eventstore.AlreadySettled, Message: "The message was already acknowledged."},
	outcomeRetried:      {Code: eventstore.AlreadySettled, Message: "The message was already nacked for a retry."},
	outcomeDeadLettered: {Code: eventstore.AlreadySettled, Message: "The message was already dead-lettered."},
	outcomeDiscarded:    {Code: eventstore.AlreadySettled, Message: "The message was already discarded."},
	outcomeReleased:     {Code: eventstore.AlreadySettled, Message: "The message was already released."},
	outcomeWrongQueue:   {Code: eventstore.ReceiptUnknown, Message: "The receipt belongs to another queue."},
	outcomeUnknown:      {Code: eventstore.ReceiptUnknown, Message: "No delivery of this queue has this receipt."},
}

// addOutcome records a receipt whose message was no longer in flight. If its outcome is in the given list, it counts as
// an idempotent repeat (AlreadySettled). Otherwise it is added to Failed.
func (r *SettleResult) addOutcome(receipt eventstore.Receipt, outcome string, same []string) {
	if slices.Contains(same, outcome) {
		r.AlreadySettled++
		return
	}
	failed, ok := failures[outcome]
	if !ok {
		failed = FailedReceipt{Code: eventstore.LeaseLost, Message: "The message has left its delivery: " + outcome + "."}
	}
	failed.Receipt = receipt.String()
	r.Failed = append(r.Failed, failed)
}
