package commands

import (
	"cmp"
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"golang.org/x/sync/errgroup"

	"leat/commands/internal/access"
	"leat/commands/internal/core"
	"leat/commands/internal/routing"
	"leat/eventstore"
)

// Config says what a Broker works with. Only Pool is required.
type Config struct {
	// Pool reaches a migrated database, directly or through a transaction pooler.
	Pool *pgxpool.Pool
	// Logger gets messages about background work. Default: slog.Default().
	Logger *slog.Logger
	// PublishWait is how long a publish tries again while another transaction holds a key.
	// Default: 30 s.
	PublishWait time.Duration
	// DeadLetterPage is about how many dead letters a transaction recovers or purges. Default:
	// 100,000.
	DeadLetterPage int
	// Notifier wakes waiting polls after commits of this broker and of other brokers.
	// Default: a notifier that knows only this broker.
	Notifier *eventstore.Notifier
	// Tasks runs the sweeps and the schedules. Default: tasks of this Broker only.
	Tasks *eventstore.Tasks
	// Traces makes spans of publishes, deliveries and settlements. Default: none.
	Traces *Traces
	// Work is the context of work that callers share: batches, and the release of messages
	// whose consumer went away. Cancel it when a stop takes too long. Default:
	// context.Background().
	Work context.Context //nolint:containedctx // it belongs to the batches, not to a call
}

// Broker runs commands. It is safe for concurrent use. Commands work as soon as New has
// returned. Leases, delays and expiry need Run as well.
type Broker struct {
	Declarations
	sessions
	cfg       Config
	env       *core.Env
	channels  channelCache
	routes    routing.Cache
	metrics   *metrics
	producers producerRates
	uses      uses
	reads     reads
	standard  *coalescer[*publishJob]   // publishes to standard queues
	fifo      *coalescer[*publishJob]   // publishes to FIFO queues, and to exchanges
	streams   []*coalescer[*publishJob] // publishes to streams and to queues with a limit; a channel always uses the same coalescer
	held      *coalescer[*publishJob]   // publishes that met a lock
	rounds    *coalescer[job]           // acks and short claims
	heldAcks  *coalescer[*ackJob]       // acks that met a lock
	workers   workers                   // run batches and dispatchers
	claims    chan struct{}             // one slot for each long claim, so that claims leave connections for other commands
	durable   chan struct{}             // the same for each AppendDurable

	mu          sync.Mutex
	running     int // commands that have not ended
	closed      bool
	idle        chan struct{} // closed when closed is true and running is 0
	dispatchers map[eventstore.ChannelID]*dispatcher
	checking    bool          // the fallback check runs
	checkNow    chan struct{} // makes the fallback check ask at once

	stopping chan struct{} // closed together with the broker; ends waiting polls
}

// How many batches of each kind may run at once. FIFO publishes have one batch at a time,
// so a broker never competes with itself for the append lock of a key. The same holds for
// the publishes of each stream.
const (
	standardBatches  = 2
	fifoBatches      = 1
	streamCoalescers = 2
	roundBatches     = 2
	heldBatches      = 2
)

// How long a batch waits while another transaction publishes to the same stream. All
// publishes of the batch wait with it. fifoPatience is shorter, because all FIFO publishes
// of the broker wait too.
const (
	streamPatience = 100 * time.Millisecond
	fifoPatience   = 20 * time.Millisecond
)

// Bounds of a batch. A batch that runs longer than batchTimeout fails.
const (
	batchMinItems = 100 // so many messages or receipts are worth a commit of their own
	batchItems    = 5000
	batchBytes    = 8 << 20
	batchTimeout  = 30 * time.Second
)

// New makes a Broker. It does not connect to the database.
func New(cfg Config) *Broker {
	if cfg.Logger == nil {
		cfg.Logger = slog.Default()
	}
	if cfg.Tasks == nil {
		cfg.Tasks = &eventstore.Tasks{Logger: cfg.Logger}
	}
	if cfg.Notifier == nil {
		cfg.Notifier = eventstore.NewNotifier(eventstore.NotifierConfig{})
	}
	if cfg.Work == nil {
		cfg.Work = context.Background()
	}
	cfg.PublishWait = cmp.Or(cfg.PublishWait, 30*time.Second)
	cfg.DeadLetterPage = cmp.Or(cfg.DeadLetterPage, 100_000)
	b := &Broker{
		cfg:         cfg,
		channels:    channelCache{byName: map[string]channel{}, names: map[eventstore.ChannelID]string{}},
		metrics:     newMetrics(),
		producers:   producerRates{rates: map[producer]*rate{}},
		uses:        uses{queues: map[eventstore.ChannelID]*queueUse{}},
		claims:      make(chan struct{}, max(1, cfg.Pool.Config().MaxConns/2)),
		durable:     make(chan struct{}, max(1, cfg.Pool.Config().MaxConns/4)),
		idle:        make(chan struct{}),
		dispatchers: map[eventstore.ChannelID]*dispatcher{},
		checkNow:    make(chan struct{}, 1),
		stopping:    make(chan struct{}),
	}
	b.env = &core.Env{
		Pool: cfg.Pool, Logger: cfg.Logger, Notifier: cfg.Notifier, Tasks: cfg.Tasks, Work: cfg.Work, Enter: b.enter, Stopping: b.stopping,
	}
	b.Declarations = b.newDeclarations()
	b.sessions = access.NewSessions(b.env)
	b.workers = workers{functions: make(chan func()), stopping: b.stopping}
	b.standard = b.newPublisher(standardBatches, batchItems, 0)
	b.fifo = b.newPublisher(fifoBatches, batchItems, fifoPatience)
	for range streamCoalescers {
		b.streams = append(b.streams, b.newPublisher(fifoBatches, batchItems, streamPatience))
	}
	b.held = b.newPublisher(heldBatches, 1, 0)
	b.rounds = b.newRounds()
	b.heldAcks = b.newHeldAcker()
	cfg.Notifier.Subscribe(b.wake)
	return b
}

// Run does the work that depends on time, until the context ends. After that, new commands
// and waiting polls get the error shutting_down. Run returns nil when all running commands
// have ended. Call it once.
func (b *Broker) Run(ctx context.Context) error {
	sweeper := Sweeper{Pool: b.cfg.Pool, Tasks: b.cfg.Tasks, Wake: b.cfg.Notifier.Committed}
	relayer := Relayer{Pool: b.cfg.Pool, Logger: b.cfg.Logger}
	var parts errgroup.Group
	parts.Go(func() error { return sweeper.Run(ctx) })
	parts.Go(func() error { return relayer.Run(ctx) })
	parts.Go(func() error { return b.cfg.Tasks.Run(ctx, "schedules", b.runSchedules) })
	parts.Go(func() error { return b.cfg.Tasks.Every(ctx, time.Second, "consumers", b.watchUses) })
	parts.Go(func() error { return b.cfg.Tasks.Run(ctx, "unused queues", b.expire) })
	if err := parts.Wait(); err != nil {
		return err
	}
	b.mu.Lock()
	b.closed = true
	close(b.stopping)
	for _, d := range b.dispatchers {
		d.wake() // a dispatcher that rests has to answer its polls, or to end
	}
	if b.running == 0 {
		close(b.idle)
	}
	b.mu.Unlock()
	<-b.idle
	b.workers.busy.Wait() // a batch may run on after its callers have gone
	return nil
}

// enter counts a command that begins. The command calls leave when it ends.
func (b *Broker) enter() (leave func(), err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.closed {
		return nil, shuttingDown()
	}
	b.running++
	return b.leave, nil
}

func (b *Broker) leave() {
	b.cfg.Notifier.Committed()
	b.mu.Lock()
	defer b.mu.Unlock()
	b.running--
	if b.closed && b.running == 0 {
		close(b.idle)
	}
}

func shuttingDown() *eventstore.Error {
	e := eventstore.NewError(eventstore.ShuttingDown, "The broker is shutting down.")
	e.RetryAfter = time.Second
	return e
}

// batchContext bounds the time of a batch. It does not use the context of a caller, because
// other callers wait for the same batch.
func (b *Broker) batchContext() (context.Context, context.CancelFunc) {
	return context.WithTimeout(b.cfg.Work, batchTimeout)
}
