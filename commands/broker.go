package commands

import (
	"cmp"
	"context"
	"log/slog"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/errgroup"

	"leat/commands/internal/access"
	"leat/commands/internal/audit"
	"leat/commands/internal/backlog"
	"leat/commands/internal/core"
	"leat/commands/internal/deadletter"
	"leat/commands/internal/deliver"
	"leat/commands/internal/erase"
	"leat/commands/internal/publish"
	"leat/commands/internal/relay"
	"leat/commands/internal/republish"
	"leat/commands/internal/scheduler"
	"leat/commands/internal/telemetry"
	"leat/commands/internal/transact"
	"leat/commands/internal/usage"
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
//
// Its methods are those of its subjects, which the package's documentation lists.
type Broker struct {
	Declarations
	sessions
	*publishing
	*delivering
	*deadLetters
	*backlogs
	*republishing
	*erasing
	*channelUsage
	*auditing
	*transacting
	env *core.Env
}

type (
	publishing   = publish.Broker
	delivering   = deliver.Broker
	deadLetters  = deadletter.Broker
	backlogs     = backlog.Broker
	republishing = republish.Broker
	erasing      = erase.Broker
	channelUsage = usage.Broker
	auditing     = audit.Broker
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
	env := core.Open(&core.Env{
		Pool: cfg.Pool, Logger: cfg.Logger, Notifier: cfg.Notifier, Tasks: cfg.Tasks, Work: cfg.Work, Traces: cfg.Traces,
		Metrics: telemetry.NewMetrics(deliver.RetryAction, deliver.DeadLetterAction, deliver.DiscardAction),
	})
	tracker := usage.NewTracker(env)
	b := &Broker{
		sessions:     access.NewSessions(env),
		delivering:   deliver.New(env, tracker),
		deadLetters:  deadletter.New(env, cmp.Or(cfg.DeadLetterPage, 100_000)),
		backlogs:     backlog.New(env),
		republishing: republish.New(env),
		erasing:      erase.New(env),
		auditing:     audit.New(env),
		env:          env,
	}
	b.Declarations = b.newDeclarations()
	wait := cmp.Or(cfg.PublishWait, 30*time.Second)
	b.publishing = publish.New(env, b.Declarations, b.delivering, wait)
	b.transacting = transact.New(env, b.publishing, b.delivering, wait)
	b.channelUsage = usage.New(tracker, b.Declarations)
	return b
}

// Run does the work that depends on time, until the context ends. After that, new commands
// and waiting polls get the error shutting_down. Run returns nil when all running commands
// have ended. Call it once.
func (b *Broker) Run(ctx context.Context) error {
	sweeper := backlog.Sweeper{Pool: b.env.Pool, Tasks: b.env.Tasks, Wake: b.env.Notifier.Committed}
	relayer := relay.Relayer{Pool: b.env.Pool, Logger: b.env.Logger}
	var parts errgroup.Group
	parts.Go(func() error { return sweeper.Run(ctx) })
	parts.Go(func() error { return relayer.Run(ctx) })
	parts.Go(func() error { return scheduler.Run(ctx, b.env, b.publishing) })
	parts.Go(func() error { return deliver.Run(ctx, b.delivering) })
	parts.Go(func() error { return usage.Run(ctx, b.channelUsage) })
	if err := parts.Wait(); err != nil {
		return err
	}
	b.env.Close()
	deliver.WakeAll(b.delivering) // a dispatcher that rests has to answer its polls, or to end
	b.env.Wait()
	return nil
}

// Go runs a function on another goroutine, which is likely to have a large stack already.
func (b *Broker) Go(f func()) { b.env.Workers.Run(f) }

// Metrics returns what the broker counts, for Prometheus.
func (b *Broker) Metrics() []prometheus.Collector { return b.env.Metrics.All }
