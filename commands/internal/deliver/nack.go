package deliver

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5/pgtype"

	"leat/commands/internal/check"
	"leat/commands/internal/core"
	"leat/commands/internal/stmt"
)

// Actions of a nack.
const (
	RetryAction      = "retry"      // deliver the message again, as the queue's policy says
	DeadLetterAction = "deadLetter" // move the message to the dead letters, with the reason
	DiscardAction    = "discard"    // drop the message
)

// NackRequest says that a consumer failed to handle messages.
type NackRequest struct {
	SettleRequest
	Action     string         // default RetryAction
	Delay      *time.Duration // retry delay; overrides the policy's backoff
	Reason     string         // stored in the log and the dead letter, truncated to 1,024 bytes
	ErrorClass string         // a class in the queue's NonRetryable list dead-letters the message at once
	Stack      string         // stack trace and chain of causes, of which the log keeps 8 KiB
	// Requeue is for AMQP: "failed" or "returned", as in RabbitMQ's x-delayed-retry-type. If the queue delays such
	// retries, that overrides Delay.
	Requeue string
}

// nackOutcomes are the possible outcomes of each action. For example, a retry dead-letters
// a message that has no attempts left.
var nackOutcomes = map[string][]string{
	RetryAction:      {outcomeRetried, outcomeDeadLettered},
	DeadLetterAction: {outcomeDeadLettered},
	DiscardAction:    {outcomeDiscarded, outcomeDeadLettered},
}

const nackSQL = `-- commands.nack
select s.statuses, (select p.last_value from leat.position_seq p)
from leat_core.settle($1, $2, $3, $4, nullif($8, ''), $5, nullif($6, ''), nullif($7, ''), stack => $9, requeue => nullif($10, '')) s`

// Nack implements commands.Broker.Nack.
func (dl *Deliverer) Nack(ctx context.Context, req NackRequest) (SettleResult, error) {
	leave, err := dl.env.Enter()
	if err != nil {
		return SettleResult{}, err
	}
	defer leave()
	if err := req.setDefaultsAndCheck(); err != nil {
		return SettleResult{}, err
	}
	return dl.settleUnbatched(ctx, req.SettleRequest, func(s settlement) (SettleResult, error) {
		return dl.nackSettlement(ctx, s, req)
	})
}

func (dl *Deliverer) nackSettlement(ctx context.Context, s settlement, req NackRequest) (SettleResult, error) {
	delay := pgtype.Interval{}
	if req.Delay != nil {
		delay = stmt.Interval(*req.Delay)
	}
	deliveries, messages := receiptColumns(s.receipts)
	if req.Action == RetryAction {
		dl.rewindScan(s.channel.ID, s.receipts)
	}
	began := time.Now()
	result, err := dl.settle(ctx, s, nackOutcomes[req.Action], nackSQL, s.channel.ID, deliveries, messages,
		req.Action, delay, req.Reason, req.ErrorClass, s.actor, req.Stack, req.Requeue)
	dl.env.Traces.Settle(ctx, "nack", s.channel.Name, began, s.receipts, err)
	dl.env.Metrics.Nacked[req.Action].Add(float64(result.Settled))
	if err == nil && result.Settled > 0 {
		if req.Action == RetryAction {
			dl.rewindScan(s.channel.ID, s.receipts)
		}
		dl.env.Notifier.Committed(s.channel.ID)
		if req.Action == RetryAction && (req.Delay == nil || core.Short(*req.Delay)) { // sweep early if the retry may be due soon; a nil Delay uses the policy's backoff
			dl.env.Alarm.Set()
		}
	}
	return result, err
}

// setDefaultsAndCheck sets defaults and checks the other fields.
func (r *NackRequest) setDefaultsAndCheck() error {
	if r.Action == "" {
		r.Action = RetryAction
	}
	var f check.Faults
	if _, ok := nackOutcomes[r.Action]; !ok {
		f.Invalid(-1, "action", "must be %s, %s or %s", RetryAction, DeadLetterAction, DiscardAction)
	}
	if r.Delay != nil {
		f.Between(-1, "delay", *r.Delay, 0, check.MaxAhead)
		if r.Action != RetryAction {
			f.Invalid(-1, "delay", "goes with action %s only", RetryAction)
		}
	}
	// Sanitize the error details instead of rejecting them. If the nack failed, the message would be redelivered again
	// and again.
	r.Reason, r.ErrorClass, r.Stack = check.ToStorable(r.Reason), check.ToStorable(r.ErrorClass), check.ToStorable(r.Stack)
	return f.Err()
}
