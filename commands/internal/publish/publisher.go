// Package publish validates, routes and batches messages, and hands them to one of two SQL functions, so a change to one may
// need a change to the other. leat_core.write_messages writes to one channel, and defines the result. leat_core.write_shared
// stores the common messages of many channels with the same statements (shared.go).
//
// A stream is like a FIFO queue with a single key, whose append lock also orders the version checks of a versioned stream.
// A broker sends the publishes of a stream in one batch at a time, and waits in line for those of other brokers
// (leat_core.hold_keys). The same holds for a queue with a limit, whose size is in leat.queue_sizes.
package publish

import (
	"time"

	"leat/commands/internal/batch"
	"leat/commands/internal/catalog"
	"leat/commands/internal/core"
	"leat/commands/internal/deliver"
	"leat/commands/internal/routing"
)

// Publisher merges the publishes of one broker into shared transactions.
type Publisher struct {
	env                *core.Env
	catalog            catalog.Declarations
	deliverer          *deliver.Deliverer
	maxLockWait        time.Duration // how long a publish retries while another transaction holds a key
	routes             routing.Cache
	producerRates      producerRates
	standardCoalescer  *batch.Coalescer[*publishJob]   // publishes to standard queues
	fifoCoalescer      *batch.Coalescer[*publishJob]   // publishes to FIFO queues, and to exchanges
	shardedCoalescers  []*batch.Coalescer[*publishJob] // for streams and size-limited queues; a channel always uses the same one
	busyCoalescer      *batch.Coalescer[*publishJob]   // retries of publishes that found their size-limited queue busy
	blockedCoalescer   *batch.Coalescer[*publishJob]   // publishes that were blocked by a lock
	durableAppendSlots chan struct{}                   // limits concurrent AppendDurable calls, so that other commands still get connections
}

// New returns a Publisher.
func New(env *core.Env, d catalog.Declarations, consumers *deliver.Deliverer, wait time.Duration) *Publisher {
	pub := &Publisher{
		env: env, catalog: d, deliverer: consumers, maxLockWait: wait,
		producerRates:      producerRates{rates: map[producer]*core.Rate{}},
		durableAppendSlots: make(chan struct{}, max(1, env.Pool.Config().MaxConns/4)),
	}
	pub.standardCoalescer = pub.newCoalescer(standardParallelism, batch.MaxItems, 0)
	pub.fifoCoalescer = pub.newCoalescer(fifoParallelism, batch.MaxItems, fifoLockTimeout)
	for range shardedCoalescerCount {
		pub.shardedCoalescers = append(pub.shardedCoalescers, pub.newCoalescer(fifoParallelism, batch.MaxItems, StreamLockTimeout))
	}
	pub.busyCoalescer = pub.newCoalescer(fifoParallelism, batch.MaxItems, StreamLockTimeout)
	pub.blockedCoalescer = pub.newCoalescer(blockedParallelism, 1, 0)
	pub.blockedCoalescer.Channel = nil // light channels would share a batch, in which one lock blocks them all
	return pub
}

// How many batches of each kind may run at once. FIFO publishes have one batch at a time,
// so a broker never competes with itself for the append lock of a key. The same holds for
// the publishes of each stream.
const (
	standardParallelism   = 2
	fifoParallelism       = 1
	shardedCoalescerCount = 2
	blockedParallelism    = 2
)

// Lock timeouts for a batch while another transaction publishes to the same stream, which delays every publish in the
// batch. The timeout for FIFO batches is shorter, because all of the broker's FIFO publishes wait behind them.
const (
	StreamLockTimeout = 100 * time.Millisecond
	fifoLockTimeout   = 20 * time.Millisecond
)
