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
	// retries, that overrides Delay. "interrupted" says that the consumer has stopped, perhaps because of another message.
	Requeue string
}

// interrupted is a value of NackRequest.Requeue, and the mark that such a nack leaves on its messages.
const interrupted = "interrupted"

// nackOutcomes are the possible outcomes of each action. For example, a retry dead-letters
// a message that has no attempts left.
var nackOutcomes = map[string][]string{
	RetryAction:      {outcomeRetried, outcomeDeadLettered},
	DeadLetterAction: {outcomeDeadLettered},
	DiscardAction:    {outcomeDiscarded, outcomeDeadLettered},
}

const nackSQL = `-- commands.nack
select s.statuses, pg_sequence_last_value('leat.position_seq')
from leat_core.nack_many($1, $2, $3, $4, nullif($5, ''), $6, $7, $8, $9, $10, $11) s (statuses)`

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
	return dl.settleByName(ctx, req.SettleRequest, func(s settlement) (SettleResult, error) {
		call := &nackCall{request: req, settlement: s}
		dl.nack(ctx, call)
		return call.result, call.err
	})
}

// nackCall is a validated nack, with its outcome.
type nackCall struct {
	settlement
	request NackRequest
	result  SettleResult
	err     error
}

// nack runs nacks of one queue and actor, in order and in one statement.
func (dl *Deliverer) nack(ctx context.Context, calls ...*nackCall) {
	var (
		began                                       = time.Now()
		job                                         = &settleJob{queue: calls[0].channel.ID, isNack: true}
		starts                                      []int32
		actions, reasons, classes, stacks, requeues []string
		delays                                      = make(pgtype.FlatArray[pgtype.Interval], len(calls))
	)
	for i, c := range calls {
		r := &c.request
		starts = append(starts, int32(len(job.receipts)+1))
		job.receipts = append(job.receipts, c.receipts...)
		actions = append(actions, r.Action)
		reasons = append(reasons, r.Reason)
		classes = append(classes, r.ErrorClass)
		stacks = append(stacks, r.Stack)
		requeues = append(requeues, r.Requeue)
		if r.Delay != nil {
			delays[i] = stmt.Interval(*r.Delay)
		}
		if r.Action == RetryAction {
			dl.rewindScan(job.queue, c.receipts)
		}
	}
	err := dl.settle(ctx, job, nackSQL, []any{starts, calls[0].actor, actions, delays, reasons, classes, stacks, requeues})
	for i, c := range calls {
		c.err = err
		if err == nil {
			statuses := job.statuses[starts[i]-1:][:len(c.receipts)]
			c.result, c.err = dl.buildSettleResult(ctx, c.settlement, statuses, job.position, nackOutcomes[c.request.Action]...)
		}
		dl.afterNack(ctx, c, began)
	}
}

// afterNack does the follow-up work after a nack's transaction.
func (dl *Deliverer) afterNack(ctx context.Context, c *nackCall, began time.Time) {
	req := &c.request
	dl.env.Traces.Settle(ctx, "nack", c.channel.Name, began, c.receipts, c.err)
	dl.env.Metrics.Nacked[req.Action].Add(float64(c.result.Settled))
	if c.err == nil && c.result.Settled > 0 {
		if req.Action == RetryAction {
			dl.rewindScan(c.channel.ID, c.receipts)
		}
		dl.env.Notifier.Committed(c.channel.ID)
		if req.Action == RetryAction && (req.Delay == nil || core.Short(*req.Delay)) { // sweep early if the retry may be due soon; a nil Delay uses the policy's backoff
			dl.env.Alarm.Set()
		}
	}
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
	r.Reason = check.ToStorable(r.Reason)
	r.ErrorClass = check.ToStorable(r.ErrorClass)
	r.Stack = check.ToStorable(r.Stack)
	return f.Err()
}
