// Package deliver claims messages for polls and consumers, and settles them.
package deliver

import (
	"context"
	"sync"
	"time"

	"leat/commands/internal/batch"
	"leat/commands/internal/core"
	"leat/commands/internal/usage"
	"leat/eventstore"
	"leat/eventstore/quiet"
)

// Deliverer serves the polls and consumers of one broker, with a dispatcher for each queue.
type Deliverer struct {
	env       *core.Env
	tracker   *usage.Tracker
	uses      uses
	useScan   quiet.Scan                  // of leat.queue_uses; only watchUses uses it
	rounds    *batch.Coalescer[batch.Job] // acks and short claims
	heldTurns chan struct{}               // one slot for each transaction of acks that met a lock
	claims    chan struct{}               // one slot for each long claim, so that claims leave connections for other commands
	obeying   sync.Mutex                  // held while orders about consumers are carried out

	roundTimeout time.Duration // of a claim in a round

	mu          sync.Mutex
	dispatchers map[eventstore.ChannelID]*dispatcher
	heldAcks    map[eventstore.ChannelID]*heldAcks
	idleAcksAt  time.Time     // when the acks of idle consumers go next, or went last
	checking    bool          // the fallback check runs
	checkNow    chan struct{} // makes the fallback check ask at once
}

// New returns a Deliverer.
func New(env *core.Env, tracker *usage.Tracker) *Deliverer {
	dl := &Deliverer{
		env: env, tracker: tracker,
		uses:        uses{queues: map[eventstore.ChannelID]*queueUse{}},
		claims:      make(chan struct{}, max(1, env.Pool.Config().MaxConns/2)),
		dispatchers: map[eventstore.ChannelID]*dispatcher{},
		heldAcks:    map[eventstore.ChannelID]*heldAcks{},
		heldTurns:   make(chan struct{}, roundBatches),
		checkNow:    make(chan struct{}, 1),

		roundTimeout: roundTimeout,
	}
	dl.rounds = dl.newRounds()
	env.Notifier.Subscribe(dl.wake)
	return dl
}

// roundBatches is how many rounds may run at once, and how many batches of held acks.
const roundBatches = 2

// Run keeps the other brokers informed of this one's consumers, until the context ends.
func (dl *Deliverer) Run(ctx context.Context) error {
	return dl.env.Tasks.Every(ctx, time.Second, "consumers", dl.watchUses)
}
