package deliver

import (
	"context"
	"errors"
	"time"

	"leat/commands/internal/batch"
	"leat/commands/internal/core"
	"leat/commands/internal/stmt"
	"leat/eventstore"
)

// heldTurn is how long the held acks of a queue wait for a lock before those of the next queue get the connection.
const heldTurn = "500ms"

// heldAcks are the acks of one queue that have met a lock. The deliverer's mu guards callers.
type heldAcks struct {
	batch.Coalescer[*ackJob]
	callers int
}

// ackHeld settles an ack that has met a lock, and waits for that lock up to core.BatchTimeout. Queues never share such a
// transaction. They take turns on a few connections, so that any number of blocked queues leaves the pool to the others.
func (dl *Deliverer) ackHeld(ctx context.Context, job *ackJob) error {
	held, leave := dl.joinHeld(job.channel.ID)
	defer leave()
	for deadline := time.Now().Add(core.BatchTimeout); ; {
		if err := held.Submit(ctx, job); !isBusy(err) || time.Now().After(deadline) {
			return err
		}
	}
}

func (dl *Deliverer) joinHeld(queue eventstore.ChannelID) (held *heldAcks, leave func()) {
	dl.mu.Lock()
	defer dl.mu.Unlock()
	if held = dl.heldAcks[queue]; held == nil {
		held = &heldAcks{Coalescer: batch.Coalescer[*ackJob]{
			Parallel:  1,
			MinItems:  batch.MinItems,
			MaxItems:  batch.MaxItems,
			MaxWeight: batch.MaxBytes,
			Run:       dl.commitHeld,
			Separable: batch.Separable,
			Start:     dl.env.Workers.Run,
		}}
		dl.heldAcks[queue] = held
	}
	held.callers++
	return held, func() {
		dl.mu.Lock()
		defer dl.mu.Unlock()
		if held.callers--; held.callers == 0 {
			delete(dl.heldAcks, queue)
		}
	}
}

func (dl *Deliverer) commitHeld(jobs []*ackJob) error {
	dl.heldTurns <- struct{}{}
	defer func() { <-dl.heldTurns }()
	return dl.env.Commit(dl.env.Metrics.ConsumeCommits, stmt.NoRow(briefLocksSQL, heldTurn), ackAll(jobs, true))
}

func isBusy(err error) bool { return errors.Is(err, &eventstore.Error{Code: eventstore.Busy}) }
