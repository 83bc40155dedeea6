package commands

import (
	"context"
	"time"

	"leat/commands/internal/check"
	"leat/commands/internal/stmt"
	"leat/eventstore"
)

// RecoverRequest asks to deliver dead letters again.
type RecoverRequest struct {
	DeadLetters
	To  string        // another channel, which gets them as new messages; "": their own queue, under the same ids
	TTL time.Duration // counted from the recovery; 0: the queue's TTL, if any

	Overtake bool // IDs may pass earlier dead letters of their FIFO key, which its circuit can still deliver after them

	CloseCircuits bool // close the circuits that block selected dead letters, which recovers all failed and held ones of their keys
	RenewTTL      bool // as in CircuitRequest; needs CloseCircuits
	LetExpire     bool // as in CircuitRequest; needs CloseCircuits

	OpenedBefore *time.Time // as in CloseCircuitsRequest; needs CloseCircuits
}

// redrivePageSize is how many dead letters go to another channel in one transaction. There,
// each of them costs as much as a publish.
const redrivePageSize = 10_000

// Recover makes dead letters ready in their queue. They keep their ids, and their attempts
// count from the start. A recovered message of a FIFO key comes before all newer messages.
// IDs are recovered even if the circuit of their key is open, but fail as WouldOvertake if
// they leave an earlier dead letter behind it. Filter and All skip keys whose circuit is not closed.
//
// With To, the messages go to another channel instead. There they are new messages with the
// same origins, and they follow the links of the channel. Messages that no link takes stay
// dead. A message that other queues have forwarded gets back its routing key, as in a move by
// Return. It stays dead if it would reach a queue that has forwarded it and kept it too.
//
// With CloseCircuits and To, the selected dead letters leave first, also from behind their circuits. A circuit then
// closes only if none of them has stayed.
//
// A queue that evicts gets only as many messages as it has room for. One that rejects gets all.
//
// Many dead letters take several transactions. The messages of a FIFO key share one. After
// an error, or when the context has ended, call Recover again for the rest. Messages that
// die again meanwhile stay dead.
func (b Broker) Recover(ctx context.Context, req RecoverRequest) (DeadLettersResult, error) {
	leave, err := b.env.Enter()
	if err != nil {
		return DeadLettersResult{}, err
	}
	defer leave()
	if err := b.checkDeadLetterRequest(&req.DeadLetters, false); err != nil {
		return DeadLettersResult{}, err
	}
	var f check.Faults
	if req.To != "" {
		f.Name("to", req.To)
	}
	f.Between(-1, "ttl", req.TTL, 0, check.MaxAhead)
	if req.RenewTTL && !req.CloseCircuits {
		f.Invalid(-1, "renewTtl", "needs closeCircuits")
	}
	if req.LetExpire && !req.CloseCircuits {
		f.Invalid(-1, "letExpire", "needs closeCircuits")
	}
	if req.OpenedBefore != nil && !req.CloseCircuits {
		f.Invalid(-1, "openedBefore", "needs closeCircuits")
	}
	if req.TTL > 0 && req.CloseCircuits && req.To == "" {
		f.Invalid(-1, "ttl", "does not apply to the messages that closing a circuit recovers: use renewTtl")
	}
	if err := f.Err(); err != nil {
		return DeadLettersResult{}, err
	}
	cmd := deadLetterCommand{eventKind: eventstore.MessageRecovered, overtake: req.Overtake, pageSize: b.deadLetterPageSize, afterCommit: b.env.Notifier.Committed}
	if req.To != "" {
		// The transaction itself wakes the pollers of the target queues (leat_core.wake).
		cmd = deadLetterCommand{eventKind: eventstore.MessageRedriven, pageSize: min(b.deadLetterPageSize, redrivePageSize), redriveTarget: req.To}
	}
	cmd.closeCircuits, cmd.renewTTL, cmd.letExpire, cmd.openedBefore = req.CloseCircuits, req.RenewTTL, req.LetExpire, req.OpenedBefore
	if req.TTL > 0 {
		cmd.ttl = stmt.Interval(req.TTL)
	}
	return b.runOnDeadLetters(ctx, req.DeadLetters, cmd)
}
