package commands

import (
	"context"

	"leat/commands/internal/check"
	"leat/commands/internal/core"
	"leat/commands/internal/stmt"
	"leat/eventstore"
)

// CircuitRequest names the circuit of a routing key in a FIFO queue.
type CircuitRequest struct {
	Queue      string
	RoutingKey string // may be empty
	Actor      string
}

// CircuitResult says what a command did with a circuit.
type CircuitResult struct {
	Changed   bool  // false if the circuit was already in this state
	Messages  int64 // messages dead-lettered by opening the circuit, or recovered by closing it
	Remaining int64 // after closing: the key's remaining dead letters, which newer messages will overtake
}

// OpenCircuit opens a circuit by hand. The waiting messages of the key go to the dead
// letters, and so do new messages, until CloseCircuit closes the circuit. A cool-down does
// not close it. The error is busy if an open transaction holds the key.
func (b Broker) OpenCircuit(ctx context.Context, req CircuitRequest) (CircuitResult, error) {
	return b.setCircuit(ctx, req, "open", false)
}

// CloseCircuit closes a circuit by hand. With recoverDead, the dead letters of the key wait
// in the queue again, in order and before new messages. Otherwise they stay dead. The error
// is busy if an open transaction holds the key.
func (b Broker) CloseCircuit(ctx context.Context, req CircuitRequest, recoverDead bool) (CircuitResult, error) {
	return b.setCircuit(ctx, req, "closed", recoverDead)
}

const setCircuitSQL = `-- commands.setCircuit
select c.changed, c.messages, c.remaining
from leat_core.set_circuit($1, $2, $3, $4, nullif($5, '')) c`

func (b Broker) setCircuit(ctx context.Context, req CircuitRequest, state string, recoverDead bool) (result CircuitResult, err error) {
	leave, err := b.env.Enter()
	if err != nil {
		return CircuitResult{}, err
	}
	defer leave()
	if err := req.check(); err != nil {
		return CircuitResult{}, err
	}
	b.env.Channels.Forget(req.Queue) // drop the cache entry: another broker may have recreated the queue in another mode
	ch, err := b.env.Channels.FindQueue(ctx, b.env.DB, req.Queue)
	if err != nil {
		return CircuitResult{}, err
	}
	if !ch.FIFO {
		return CircuitResult{}, notFIFOError(req.Queue)
	}
	err = stmt.QueryRow(ctx, b.env.DB, setCircuitSQL, []any{req.Queue, req.RoutingKey, state, recoverDead, req.Actor},
		&result.Changed, &result.Messages, &result.Remaining)
	if core.IsGone(err) {
		b.env.Channels.Forget(req.Queue)
	}
	if recoverDead && result.Messages > 0 {
		b.env.Notifier.Committed(ch.ID)
	}
	return result, err
}

func (r CircuitRequest) check() error {
	var f check.Faults
	f.Label("actor", r.Actor)
	f.Key(-1, "routingKey", r.RoutingKey)
	return f.Err()
}

func notFIFOError(queue string) *eventstore.Error {
	e := eventstore.NewError(eventstore.InvalidField, "Queue %.300q is not FIFO, so it has no circuits.", queue)
	e.Field = "name"
	return e
}
