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
)

// Broker has the commands of this package. commands.Broker embeds it, so its exported methods are public.
type Broker struct {
	env      *core.Env
	tracker  *usage.Tracker
	uses     uses
	rounds   *batch.Coalescer[batch.Job] // acks and short claims
	heldAcks *batch.Coalescer[*ackJob]   // acks that met a lock
	claims   chan struct{}               // one slot for each long claim, so that claims leave connections for other commands

	mu          sync.Mutex
	dispatchers map[eventstore.ChannelID]*dispatcher
	checking    bool          // the fallback check runs
	checkNow    chan struct{} // makes the fallback check ask at once
}

// New returns a Broker.
func New(env *core.Env, tracker *usage.Tracker) *Broker {
	b := &Broker{
		env: env, tracker: tracker,
		uses:        uses{queues: map[eventstore.ChannelID]*queueUse{}},
		claims:      make(chan struct{}, max(1, env.Pool.Config().MaxConns/2)),
		dispatchers: map[eventstore.ChannelID]*dispatcher{},
		checkNow:    make(chan struct{}, 1),
	}
	b.rounds, b.heldAcks = b.newRounds(), b.newHeldAcker()
	env.Notifier.Subscribe(b.wake)
	return b
}

// roundBatches is how many batches of each coalescer may run at once.
const roundBatches = 2

// Run keeps the other brokers informed of this one's consumers, until the context ends.
func Run(ctx context.Context, b *Broker) error {
	return b.env.Tasks.Every(ctx, time.Second, "consumers", b.watchUses)
}
