package deliver

import (
	"context"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"

	"leat/commands/internal/check"
	"leat/commands/internal/core"
	"leat/commands/internal/stmt"
	"leat/eventstore/domain"
)

// SettleRequest identifies deliveries of one queue by their receipts. A malformed receipt fails the whole request,
// whereas a stale one does not affect the other receipts.
type SettleRequest struct {
	Queue    string
	Actor    string // name of the consumer, for the log; "" when not known
	Receipts []string
}

// SettleResult is the outcome of a settlement. Each receipt is either counted or listed in Failed.
type SettleResult struct {
	Settled        int
	AlreadySettled int // settled before in the same way, or named twice in this request
	Failed         []FailedReceipt
	Position       domain.Position // upper bound on the positions of the request's events
}

// FailedReceipt is a receipt that changed nothing.
type FailedReceipt struct {
	Receipt string
	Code    domain.Code // LeaseLost, AlreadySettled or ReceiptUnknown
	Message string
}

// receiptStatus is the per-receipt status that an SQL function returns.
type receiptStatus int16

const (
	statusSettled receiptStatus = iota
	statusNotInFlight
)

// settlement is a validated SettleRequest.
type settlement struct {
	channel        core.Channel
	actor          string
	receipts       []domain.Receipt
	duplicateCount int // number of duplicate receipts in the request
}

// prepareSettle checks a request and looks up its queue.
func (dl *Deliverer) prepareSettle(ctx context.Context, req SettleRequest) (settlement, error) {
	s, err := dl.parseSettlement(req, "receipts")
	if err != nil {
		return settlement{}, err
	}
	s.channel, err = dl.env.Channels.FindQueue(ctx, dl.env.Pool, req.Queue)
	return s, err
}

// parseSettlement parses the receipts. field is their name in errors.
func (dl *Deliverer) parseSettlement(req SettleRequest, field string) (settlement, error) {
	switch n := len(req.Receipts); {
	case n == 0:
		return settlement{}, domain.NewError(domain.BatchEmpty, "The request holds no receipts.")
	case n > check.MaxReceipts:
		return settlement{}, domain.NewError(domain.BatchTooLarge,
			"The request holds %d receipts, more than %d.", n, check.MaxReceipts)
	}
	var f check.Faults
	f.Label("actor", req.Actor)
	s := settlement{actor: req.Actor, receipts: make([]domain.Receipt, 0, len(req.Receipts))}
	seen := make(map[domain.Receipt]struct{}, len(req.Receipts))
	for i, text := range req.Receipts {
		receipt, err := domain.ParseReceipt(text)
		if err != nil {
			f.Add(domain.ReceiptMalformed, i, field, "%.300q is not a receipt: give the receipt of a delivery, such as 57:12", text)
			continue
		}
		if _, ok := seen[receipt]; ok {
			s.duplicateCount++
			continue
		}
		seen[receipt] = struct{}{}
		s.receipts = append(s.receipts, receipt)
	}
	return s, f.Err()
}

// receiptColumns splits receipts into two arrays.
func receiptColumns(receipts []domain.Receipt) (deliveries, messages []int64) {
	deliveries = make([]int64, len(receipts))
	messages = make([]int64, len(receipts))
	for i, r := range receipts {
		deliveries[i] = int64(r.Delivery)
		messages[i] = int64(r.Message)
	}
	return deliveries, messages
}

// settleByName validates a settlement request and runs it. If the cached queue ID is stale, it looks the queue up again and
// retries once.
func (dl *Deliverer) settleByName(
	ctx context.Context, req SettleRequest, run func(settlement) (SettleResult, error),
) (SettleResult, error) {
	s, err := dl.prepareSettle(ctx, req)
	if err != nil {
		return SettleResult{}, err
	}
	result, err := run(s)
	if core.IsGone(err) {
		dl.env.Channels.Forget(req.Queue)
		if s.channel, err = dl.env.Channels.FindQueue(ctx, dl.env.Pool, req.Queue); err != nil {
			return SettleResult{}, err
		}
		result, err = run(s)
	}
	return result, err
}

const receiptOutcomesSQL = `-- commands.receiptOutcomes
select leat_core.receipt_outcome($1, u.delivery, u.message)
from unnest($2::bigint[], $3::bigint[]) with ordinality u (delivery, message, n)
order by u.n`

// buildSettleResult builds the result of an ack, nack or release from the status of each receipt. A receipt that was settled
// earlier with one of the given outcomes counts as an idempotent repeat.
func (dl *Deliverer) buildSettleResult(
	ctx context.Context, s settlement, statuses []receiptStatus, position domain.Position, same ...string,
) (SettleResult, error) {
	result := SettleResult{AlreadySettled: s.duplicateCount, Position: position}
	if len(statuses) != len(s.receipts) {
		return result, fmt.Errorf("settle in %s: got %d statuses for %d receipts", s.channel.Name, len(statuses), len(s.receipts))
	}
	var lost []domain.Receipt
	for i, status := range statuses {
		if status == statusSettled {
			result.Settled++
		} else {
			lost = append(lost, s.receipts[i])
		}
	}
	if len(lost) == 0 {
		return result, nil
	}
	deliveries, messages := receiptColumns(lost)
	// A consumer's context has no deadline. If its settlement hung on a silent connection, its messages would stay in flight forever.
	ctx, cancel := context.WithTimeout(ctx, core.BatchTimeout)
	defer cancel()
	rows, err := dl.env.Pool.Query(ctx, receiptOutcomesSQL, s.channel.ID, deliveries, messages)
	if err != nil {
		return result, stmt.MaybeExecuted(err)
	}
	outcomes, err := pgx.CollectRows(rows, pgx.RowTo[string])
	if err != nil {
		return result, stmt.MaybeExecuted(err)
	}
	for i, outcome := range outcomes {
		result.addOutcome(lost[i], outcome, same)
	}
	return result, nil
}

// Receipt outcomes returned by leat_core.receipt_outcome.
const (
	outcomeInFlight     = "in_flight"
	outcomeAcked        = "acked"
	outcomeRetried      = "retried"
	outcomeDeadLettered = "dead_lettered"
	outcomeDiscarded    = "discarded"
	outcomeReleased     = "released"
	outcomeLeaseExpired = "lease_expired"
	outcomePurged       = "purged"
	outcomeWrongQueue   = "wrong_queue"
	outcomeUnknown      = "unknown"
)

// failureByOutcome are the errors of receipts that are not in flight any more, by outcome.
var failureByOutcome = map[string]FailedReceipt{
	outcomeInFlight:     {Code: domain.LeaseLost, Message: "The lease ended while the message was being settled."},
	outcomeLeaseExpired: {Code: domain.LeaseLost, Message: "The lease has ended. The queue's retry policy decides when the message is delivered again."},
	outcomeAcked:        {Code: domain.AlreadySettled, Message: "The message was already acknowledged."},
	outcomeRetried:      {Code: domain.AlreadySettled, Message: "The message was already nacked for a retry."},
	outcomeDeadLettered: {Code: domain.AlreadySettled, Message: "The message was already dead-lettered."},
	outcomeDiscarded:    {Code: domain.AlreadySettled, Message: "The message was already discarded."},
	outcomeReleased:     {Code: domain.AlreadySettled, Message: "The message was already released."},
	outcomePurged:       {Code: domain.LeaseLost, Message: "The message was cancelled or erased while it was in flight. It is not delivered again."},
	outcomeWrongQueue:   {Code: domain.ReceiptUnknown, Message: "The receipt belongs to another queue."},
	outcomeUnknown:      {Code: domain.ReceiptUnknown, Message: "No delivery of this queue has this receipt."},
}

// addOutcome records a receipt whose message was no longer in flight. If its outcome is in the given list, it counts as
// an idempotent repeat (AlreadySettled). Otherwise it is added to Failed.
func (r *SettleResult) addOutcome(receipt domain.Receipt, outcome string, same []string) {
	if slices.Contains(same, outcome) {
		r.AlreadySettled++
		return
	}
	failed, ok := failureByOutcome[outcome]
	if !ok {
		failed = FailedReceipt{Code: domain.LeaseLost, Message: "The message has left its delivery: " + outcome + "."}
	}
	failed.Receipt = receipt.String()
	r.Failed = append(r.Failed, failed)
}
