package async

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"golang.org/x/sync/errgroup"
)

// Config says how projections follow the log.
type Config struct {
	Pool        *pgxpool.Pool
	Logger      *slog.Logger  // default slog.Default()
	Projections []Projection  // default All()
	BatchSize   int           // positions of the log that one transaction handles; default 5000, or 20,000 for the live default Projections
	Look        time.Duration // polling interval for new events when no wake-up arrives; default 1 s
	Off         bool          // process no events, leaving that to another broker; Stop, Start, Retry, Skip and Rebuild still work

	maxBackoff time.Duration // longest wait after an error; default 5 s

	onStep func(ctx context.Context, tx pgx.Tx, step string) error // for tests
}

func (c Config) withDefaults() Config {
	if c.Logger == nil {
		c.Logger = slog.Default()
	}
	if c.Projections == nil {
		c.Projections = All()
	}
	if c.BatchSize == 0 {
		c.BatchSize = 5000
	}
	if c.Look == 0 {
		c.Look = time.Second
	}
	if c.maxBackoff == 0 {
		c.maxBackoff = 5 * time.Second
	}
	return c
}

// Service maintains the projections of a database. Many brokers may run a Service on the
// same database.
type Service struct {
	cfg         Config
	runners     []*runner
	cleanupWake chan struct{} // signals that a replaced generation of a projection has rows to delete
}

// New returns a Service. Call Run to start it.
func New(cfg Config) *Service {
	s := &Service{cfg: cfg.withDefaults(), cleanupWake: make(chan struct{}, 1)}
	// A batch takes over a dozen round trips, each of which waits for the CPU in a busy broker. With smaller batches, the
	// projections fall behind a full load, and retention waits for them.
	live := s.cfg
	if cfg.BatchSize == 0 && cfg.Projections == nil {
		live.BatchSize = 20_000
	}
	s.runners = []*runner{newRunner(live, stateLive, s.cleanupWake), newRunner(s.cfg, stateBuilding, s.cleanupWake)}
	return s
}

// Wake makes the projections look for new events at once, for a reader that waits.
func (s *Service) Wake() {
	for _, r := range s.runners {
		signal(r.catchUpRequested)
	}
}

func signal(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// Run maintains the projections until ctx ends. While the database is unavailable, it tries
// again.
func (s *Service) Run(ctx context.Context) error {
	if s.cfg.Off {
		<-ctx.Done()
		return nil
	}
	s.cfg.supervisedTask("declare projections").Restart(ctx, s.registerProjections)
	if ctx.Err() != nil {
		return nil //nolint:nilerr // cancellation is the normal end
	}
	var group errgroup.Group
	for _, r := range s.runners {
		group.Go(func() error { return r.run(ctx) })
	}
	group.Go(func() error {
		s.removeRetiredLoop(ctx)
		return nil
	})
	return group.Wait()
}

// registerProjectionSQL registers a projection as generation 1 if it is new. It reports whether the live generation was built by
// an older version of the projection's code.
const registerProjectionSQL = `-- async.registerProjection
with made as (
    insert into leat.projections (name, generation, version, state, actor)
    select $1, 1, $2, 'live', 'leat'
    where not exists (select from leat.projections p where p.name = $1)
    on conflict do nothing
)
select exists (select from leat.projections p where p.name = $1 and p.state = 'live' and p.version < $2)`

// registerProjections registers each projection that is new, and starts a rebuild of each whose stored version is older than this
// binary's.
func (s *Service) registerProjections(ctx context.Context) error {
	for _, p := range s.cfg.Projections {
		var old bool
		err := s.cfg.Pool.QueryRow(ctx, registerProjectionSQL, p.Name(), p.Version()).Scan(&old)
		if err == nil && old {
			_, err = s.Rebuild(ctx, p.Name(), "leat", true)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func findProjection(projections []Projection, name string) Projection {
	for _, p := range projections {
		if p.Name() == name {
			return p
		}
	}
	return nil
}

// removeRetiredLoop removes rows of retired generations, when a runner has found such a
// generation.
func (s *Service) removeRetiredLoop(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-s.cleanupWake:
		}
		for more := true; more; {
			var err error
			if more, err = s.removeRetiredBatch(ctx); err != nil && ctx.Err() == nil {
				s.cfg.Logger.Debug("remove an old generation of a projection", "error", err) // only log the error: the runner's next signal retries the removal
			}
		}
	}
}

const (
	retiredGenerationSQL = `-- async.retiredGeneration
select p.name,
       p.generation
from leat.projections p
where p.state = 'retired'
  and p.name = any ($1)
limit 1
for update skip locked`
	deleteGenerationSQL = `-- async.deleteGeneration
delete from leat.projections p
where p.name = $1
  and p.generation = $2`
)

// removeRetiredBatch removes some rows of a retired generation. When none are left, it removes the
// generation itself.
func (s *Service) removeRetiredBatch(ctx context.Context) (more bool, err error) {
	names := make([]string, len(s.cfg.Projections))
	for i, p := range s.cfg.Projections {
		names[i] = p.Name()
	}
	err = pgx.BeginFunc(ctx, s.cfg.Pool, func(tx pgx.Tx) error {
		var (
			name       string
			generation int
		)
		err := tx.QueryRow(ctx, retiredGenerationSQL, names).Scan(&name, &generation)
		if errors.Is(err, pgx.ErrNoRows) {
			return nil // there is no retired generation, or another broker removes it
		} else if err != nil {
			return err
		}
		removed, err := findProjection(s.cfg.Projections, name).Drop(ctx, tx, generation)
		if err == nil && removed == 0 {
			_, err = tx.Exec(ctx, deleteGenerationSQL, name, generation)
		}
		more = err == nil
		return err
	})
	return more, err
}
