package commands

import (
	"cmp"
	"context"
	"log/slog"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/errgroup"

	"leat/commands/internal/batch"
	"leat/commands/internal/catalog"
	"leat/commands/internal/core"
	"leat/commands/internal/deliver"
	"leat/commands/internal/publish"
	"leat/commands/internal/telemetry"
	"leat/commands/internal/usage"
	"leat/eventstore"
	"leat/eventstore/domain"
)

// Config configures a Broker. Only Pool is required.
type Config struct {
	// Pool reaches a migrated database, directly or through a transaction pooler.
	Pool *pgxpool.Pool
	// LogID is the result of leat.log_id(). Default: unknown, so all causes count as local.
	LogID domain.LogID
	// Logger gets messages about background work. Default: slog.Default().
	Logger *slog.Logger
	// PublishWait is how long a publish retries while another transaction has locked its routing key. Default: 30 s.
	PublishWait time.Duration
	// DeadLetterPage is about how many dead letters a transaction recovers or purges. Default:
	// 100,000.
	DeadLetterPage int
	// Notifier wakes waiting polls after commits of this broker and of other brokers.
	// Default: a notifier that knows only this broker.
	Notifier *eventstore.Notifier
	// Tasks runs the background jobs: schedules, and sweeps for expired leases, delays and TTLs. Default: a task runner
	// for this Broker alone.
	Tasks *eventstore.Tasks
	// Traces records OpenTelemetry spans for publishes, deliveries and settlements. Default: no tracing.
	Traces *Traces
	// Work is the context of work that callers share: batches, and the release of messages
	// whose consumer went away. Cancel it when a stop takes too long. Default:
	// context.Background().
	Work context.Context //nolint:containedctx // it belongs to the batches, not to a call
	// OutageGrace is how long after an outage of the database this broker leaves expired leases alone, so that any broker
	// can restart them with [Broker.Hold]. Default: 0, which ends them at once.
	OutageGrace time.Duration
}

// Broker runs commands: [Broker.Publish], [Broker.Poll], [Broker.Ack] and the others. The embedded [Declarations]
// add those for channels, links, schedules, relays, mirrors and users.
//
// It is safe for concurrent use, and copies of it share their state. Commands work as soon as New has returned.
// Leases, delays and expiry need Run as well. The package's documentation describes the errors.
type Broker struct {
	Declarations

	env                *core.Env
	publisher          *publish.Publisher
	deliverer          *deliver.Deliverer
	usageTracker       *usage.Tracker
	auditedReads       *auditedReads
	queueLengths       *lengthCache
	transactionGroups  *batch.Coalescer[*groupMember]
	transactSemaphore  chan struct{} // limits the transactions that run alone, so that lookups and other commands get connections
	maxPublishLockWait time.Duration
	deadLetterPageSize int
	outageGrace        time.Duration
}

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
	env := core.Open(&core.Env{
		Pool: cfg.Pool, LogID: cfg.LogID, Logger: cfg.Logger, Notifier: cfg.Notifier, Tasks: cfg.Tasks, Work: cfg.Work, Traces: cfg.Traces,
		Metrics: telemetry.NewMetrics(deliver.RetryAction, deliver.DeadLetterAction, deliver.DiscardAction),
	})
	b := &Broker{
		env: env, usageTracker: usage.NewTracker(env), auditedReads: &auditedReads{}, queueLengths: &lengthCache{queues: map[string]cachedLength{}},
		transactionGroups:  newTransactionGroups(env),
		transactSemaphore:  make(chan struct{}, max(1, cfg.Pool.Config().MaxConns/4)),
		maxPublishLockWait: cmp.Or(cfg.PublishWait, 30*time.Second),
		deadLetterPageSize: cmp.Or(cfg.DeadLetterPage, 100_000),
		outageGrace:        cfg.OutageGrace,
	}
	b.deliverer = deliver.New(env, b.usageTracker)
	b.Declarations = catalog.New(&catalog.Host{Env: env, Deleted: b.deliverer.Gone, CheckMessage: checkScheduleMessage, Outdate: b.invalidateCaches})
	b.publisher = publish.New(env, b.Declarations, b.deliverer, b.maxPublishLockWait)
	return b
}

// invalidateCaches invalidates the caches for a channel. It implements catalog.Host.Outdate.
func (b Broker) invalidateCaches(channel string) {
	if channel == "" {
		b.env.Channels.ForgetAll()
	} else {
		b.env.Channels.Forget(channel)
		b.deliverer.PolicyChanged(channel)
	}
}

// Run runs the time-driven background tasks until the context ends. After that, new commands and waiting polls fail
// with shutting_down. Run returns nil when all running commands have finished. Call it once.
func (b Broker) Run(ctx context.Context) error {
	sweeper := Sweeper{Pool: b.env.Pool, Tasks: b.env.Tasks, Wake: b.env.Notifier.Committed, alarm: b.env.Alarm, grace: outageGrace{length: b.outageGrace}}
	b.env.Notifier.Subscribe(b.env.Alarm.Arrived)
	relays := relayer{Pool: b.env.Pool, Logger: b.env.Logger}
	var parts errgroup.Group
	parts.Go(func() error { return sweeper.Run(ctx) })
	parts.Go(func() error { return relays.Run(ctx) })
	parts.Go(func() error { return b.env.Tasks.Run(ctx, schedulesTask, b.runSchedules) })
	parts.Go(func() error { return b.deliverer.Run(ctx) })
	parts.Go(func() error { return b.env.Tasks.Run(ctx, autoDeleteTask, b.deleteIdleChannels) })
	if err := parts.Wait(); err != nil {
		return err
	}
	b.env.Close()
	b.deliverer.WakeAll() // wake each queue's delivery goroutine, so that it ends its waiting polls or exits
	b.env.Wait()
	return nil
}

// Go runs a function on a pooled goroutine, whose stack has probably grown already.
func (b Broker) Go(f func()) { b.env.Workers.Run(f) }

// Metrics returns the broker's Prometheus collectors.
func (b Broker) Metrics() []prometheus.Collector { return b.env.Metrics.All }
