// Package deliver leases queue messages to polls and consumers, and settles them. A query that leases messages is
// called a claim.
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
	env             *core.Env
	tracker         *usage.Tracker
	registry        consumerRegistry
	useScan         quiet.Scan                  // skips scans of leat.queue_uses while the log is idle; used only by watchUses
	rounds          *batch.Coalescer[batch.Job] // batches acks and fast delivery queries into shared transactions
	blockedAckSlots chan struct{}               // semaphore for transactions of acks that are blocked by a lock
	claims          chan struct{}               // semaphore for slow delivery queries, so that other commands still get connections
	ordersMu        sync.Mutex                  // held while processing leat.consumer_orders

	roundTimeout time.Duration // statement timeout of a delivery query in a shared transaction

	mu          sync.Mutex
	dispatchers map[eventstore.ChannelID]*dispatcher
	blockedAcks map[eventstore.ChannelID]*blockedAcks
	idleAcksAt  time.Time     // time of the next or last flush of idle consumers' acks
	checking    bool          // the fallbackCheck goroutine is running
	checkNow    chan struct{} // triggers an immediate check for messages that arrived without a wake-up
}

// New returns a Deliverer.
func New(env *core.Env, tracker *usage.Tracker) *Deliverer {
	dl := &Deliverer{
		env: env, tracker: tracker,
		registry:        consumerRegistry{queues: map[eventstore.ChannelID]*queueUse{}},
		claims:          make(chan struct{}, max(1, env.Pool.Config().MaxConns/2)),
		dispatchers:     map[eventstore.ChannelID]*dispatcher{},
		blockedAcks:     map[eventstore.ChannelID]*blockedAcks{},
		blockedAckSlots: make(chan struct{}, roundBatches),
		checkNow:        make(chan struct{}, 1),

		roundTimeout: roundTimeout,
	}
	dl.rounds = dl.newRounds()
	env.Notifier.Subscribe(dl.wake)
	return dl
}

// roundBatches limits the concurrent rounds (transactions shared by acks and deliveries), and also the concurrent
// batches of acks that wait for a lock.
const roundBatches = 2

// Run keeps the other brokers informed of this one's consumers, until the context ends.
func (dl *Deliverer) Run(ctx context.Context) error {
	return dl.env.Tasks.Every(ctx, time.Second, "consumers", dl.watchUses)
}
