package deliver

import (
	"context"
	"sync"
	"time"

	"leat/commands/internal/batch"
	"leat/commands/internal/core"
	"leat/commands/internal/telemetry"
	"leat/commands/internal/usage"
	"leat/eventstore"
	"leat/eventstore/domain"
)

// Deliverer serves the polls and consumers of one broker, with a dispatcher for each queue.
type Deliverer struct {
	env               *core.Env
	usageTracker      *usage.Tracker
	registry          consumerRegistry
	stallStrikes      stallStrikes
	registryScan      eventstore.QuietScan        // skips scans of leat.queue_uses while the log is idle; used only by reconcileConsumers
	reconcileNow      chan struct{}               // runs reconcileConsumers before its time
	rounds            *batch.Coalescer[batch.Job] // batches acks and fast claims into rounds
	blockedAckSlots   chan struct{}               // semaphore for transactions of acks that are blocked by a lock
	slowClaimSlots    chan struct{}               // semaphore for slow claims, so that other commands still get connections
	releaseRequestsMu sync.Mutex                  // held while processing leat.consumer_orders

	roundStatementTimeout time.Duration // statement timeout of a claim in a round

	mu               sync.Mutex
	dispatchers      map[domain.ChannelID]*dispatcher
	blockedAcks      map[domain.ChannelID]*blockedAcks
	idleAckFlushAt   time.Time     // time of the next or last flush of idle consumers' acks
	fallbackRunning  bool          // the fallbackCheckLoop goroutine is running
	fallbackCheckNow chan struct{} // triggers an immediate check for messages that arrived without a wake-up
}

// New returns a Deliverer.
func New(env *core.Env, tracker *usage.Tracker) *Deliverer {
	dl := &Deliverer{
		env: env, usageTracker: tracker,
		registry:         consumerRegistry{queues: map[domain.ChannelID]*queueConsumers{}},
		reconcileNow:     make(chan struct{}, 1),
		slowClaimSlots:   make(chan struct{}, max(1, env.Pool.Config().MaxConns/2)),
		dispatchers:      map[domain.ChannelID]*dispatcher{},
		blockedAcks:      map[domain.ChannelID]*blockedAcks{},
		blockedAckSlots:  make(chan struct{}, maxConcurrentRounds),
		fallbackCheckNow: make(chan struct{}, 1),

		roundStatementTimeout: roundStatementTimeout,
	}
	dl.rounds = dl.newRoundCoalescer()
	env.Notifier.Subscribe(dl.wake)
	return dl
}

// maxConcurrentRounds limits the concurrent rounds (transactions shared by acks and deliveries), and also the concurrent
// batches of acks that wait for a lock.
const maxConcurrentRounds = 2

// Run keeps the other brokers informed of this one's consumers, until the context ends.
func (dl *Deliverer) Run(ctx context.Context) error {
	return dl.env.Tasks.RunOrWake(ctx, "consumers", dl.reconcileNow, func(ctx context.Context) (time.Duration, error) {
		return time.Second, dl.reconcileConsumers(ctx)
	})
}

// wake makes the dispatchers of these channels look for messages.
func (dl *Deliverer) wake(channels ...domain.ChannelID) {
	dl.mu.Lock()
	defer dl.mu.Unlock()
	for _, id := range channels {
		if id == eventstore.AnyChannel {
			dl.env.Channels.ForgetAll() // the settings of a channel may have changed
			for _, d := range dl.dispatchers {
				d.wake()
			}
			select {
			case dl.fallbackCheckNow <- struct{}{}: // the notifier may want more frequent checks now
			default:
			}
		} else if d := dl.dispatchers[id]; d != nil {
			d.wake()
		}
	}
}

// Gone makes the dispatcher of a deleted queue notify its consumers. Consumers on other brokers notice within a second.
func (dl *Deliverer) Gone(queue string) {
	dl.mu.Lock()
	defer dl.mu.Unlock()
	for _, d := range dl.dispatchers {
		if d.channel.Name == queue {
			d.wake()
		}
	}
}

// WakeAll makes every dispatcher look at its queue and its waiters.
func (dl *Deliverer) WakeAll() { dl.wake(eventstore.AnyChannel) }

// countDeliveries counts messages that a consumer gets.
func countDeliveries(m *telemetry.Metrics, deliveries []Delivery) {
	redelivered := 0
	for i := range deliveries {
		if deliveries[i].Attempt > 1 {
			redelivered++
		}
	}
	m.Delivered.Add(float64(len(deliveries)))
	m.Redelivered.Add(float64(redelivered))
}

func traceDeliveries(ctx context.Context, t *telemetry.Traces, channel string, began time.Time, deliveries []Delivery) {
	if t == nil {
		return
	}
	messages := make([]telemetry.Received, len(deliveries))
	for i, d := range deliveries {
		messages[i] = telemetry.Received{Receipt: d.Receipt, MessageID: d.MessageID, Origin: d.OriginMessageID, Headers: d.Headers}
	}
	t.Receive(ctx, channel, began, messages)
}
