package async

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/ThreeDotsLabs/watermill"
	wsql "github.com/ThreeDotsLabs/watermill-sql/v4/pkg/sql"
	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/jackc/pgx/v5"
)

// topic is the name of the log for the subscriber.
const topic = "leat_events"

// Steps of a batch. Tests can end a batch at each of them.
const (
	stepBegun            = "begun"   // the transaction has begun, and nothing was read
	stepRead             = "read"    // the batch was chosen, and its rows are locked
	stepApplied          = "applied" // the batch's changes are written to the projection tables
	stepBeforeCheckpoint = "moving"  // the batch is applied, and its checkpoint is about to be updated
	stepAfterCheckpoint  = "moved"   // the checkpoint is updated, but the transaction has not committed yet
	stepCommitted        = "committed"
)

// States in which a generation processes events.
const (
	stateLive     = "live"     // queries read this generation
	stateBuilding = "building" // this generation will replace the live one
)

// runner applies new events to the projection generations in one state, live or building. Each state has its own
// runner, so that a rebuild does not delay the live projections.
type runner struct {
	Config
	generationState  string
	catchUpRequested chan struct{} // signals that a reader is waiting for the projections to catch up
	cleanupWake      chan struct{} // signals that a replaced generation of a projection has rows to delete

	// Only the subscriber's goroutine uses these fields.
	outcome   *batchOutcome
	batchSize int // number of positions in a batch
}

// newRunner returns a runner. Call run to start it.
func newRunner(config Config, state string, retired chan struct{}) *runner {
	return &runner{Config: config, generationState: state, catchUpRequested: make(chan struct{}, 1), cleanupWake: retired, batchSize: config.BatchSize}
}

// run handles batches until ctx ends.
func (r *runner) run(ctx context.Context) error {
	logger := watermill.NewSlogLoggerWithLevelMapping(r.Logger, map[slog.Level]slog.Level{
		slog.LevelInfo: slog.LevelDebug, slog.LevelError: slog.LevelDebug, // the runner itself logs important errors
	})
	var never time.Duration
	subscriber, err := wsql.NewSubscriber(txBeginner{wsql.BeginnerFromPgx(r.Pool), r}, wsql.SubscriberConfig{
		ConsumerGroup:  r.generationState,
		AckDeadline:    &never, // a deadline would end the transaction while the handler runs
		SchemaAdapter:  schemaAdapter{r},
		OffsetsAdapter: offsetsAdapter{r},
		BackoffManager: &backoff{runner: r, ctx: ctx, task: r.supervisedTask(r.generationState + " projections")},
	}, logger)
	if err != nil {
		return fmt.Errorf("subscribe projections to the log: %w", err)
	}
	router, err := message.NewRouter(message.RouterConfig{}, logger)
	if err != nil {
		return fmt.Errorf("route the log to projections: %w", err)
	}
	router.AddConsumerHandler(r.generationState, topic, subscriber, r.handle)
	if err := router.Run(ctx); err != nil {
		return fmt.Errorf("run projections: %w", err)
	}
	return nil
}

// handle applies a batch. It always acks, because a nack would only redeliver the batch in the same transaction (see
// batchTx.runHandler).
func (r *runner) handle(msg *message.Message) error {
	found, _ := wsql.TxFromContext(msg.Context())
	t, ok := found.(*batchTx)
	if !ok {
		return fmt.Errorf("a message came without the transaction of its batch: %s", msg.UUID)
	}
	t.runHandler(func(tx pgx.Tx) error { return r.applyBatch(msg.Context(), tx, t.outcome.batch) })
	return nil
}

// applyBatch applies a batch to the projections. If one cannot apply an event, take records the failure at that event.
func (r *runner) applyBatch(ctx context.Context, tx pgx.Tx, b *batch) error {
	if err := r.callStepHook(ctx, tx, stepRead); err != nil {
		return err
	}
	events := &rangeEvents{}
	for _, t := range b.targets {
		var err error
		if t.appliedTo, t.applyErr, err = t.applyUntilFailure(ctx, tx, Range{t.generation, b.after, b.upTo, events}); err != nil {
			return fmt.Errorf("%s: %w", t.Name(), err)
		}
	}
	if err := r.callStepHook(ctx, tx, stepApplied); err != nil {
		return err
	}
	for _, t := range b.targets {
		var err error
		switch {
		case t.applyErr != nil:
			err = r.markProjectionFailed(ctx, tx, t)
		case r.generationState == stateBuilding && t.appliedTo >= b.settled:
			err = r.promoteGeneration(ctx, tx, b, t)
		}
		if err != nil {
			return fmt.Errorf("%s: %w", t.Name(), err)
		}
	}
	return r.callStepHook(ctx, tx, stepBeforeCheckpoint)
}

const markFailedSQL = `-- async.markFailed
with failed as (
    update leat.projections p
    set failed_position = $3,
        failed_at = clock_timestamp(),
        error = $4
    where p.name = $1
      and p.generation = $2
    returning *
)
select leat_core.append('projection.failed', null, 'leat', null, jsonb_build_object(
           'projection', f.name, 'generation', f.generation, 'position', f.failed_position, 'error', f.error))
from failed f`

// maxErrorLength is the length of a stored error in characters.
const maxErrorLength = 1000

// markProjectionFailed records that the projection is stuck at the first event after position t.done.
func (r *runner) markProjectionFailed(ctx context.Context, tx pgx.Tx, t *targetProjection) error {
	r.Logger.Error("projection waits at an event that it cannot apply: retry or skip the event", "projection", t.Name(),
		"generation", t.generation, "position", t.appliedTo+1, "error", t.applyErr)
	text := []rune(t.applyErr.Error())
	_, err := tx.Exec(ctx, markFailedSQL, t.Name(), t.generation, t.appliedTo+1, string(text[:min(len(text), maxErrorLength)]))
	return err
}

const (
	retireGenerationSQL = `-- async.retireGeneration
update leat.projections p
set state = 'retired'
where (p.name, p.generation) = (
    select l.name, l.generation
    from leat.projections l
    where l.name = $1
      and l.state = 'live'
      and l.position <= $2
    for update skip locked)
returning p.generation`
	promoteGenerationSQL = `-- async.promoteGeneration
with replaced as (
    update leat.projections p
    set state = 'live'
    where p.name = $1
      and p.generation = $2
      and not exists (select from leat.projections l where l.name = $1 and l.state = 'live')
    returning *
)
select leat_core.append('projection.rebuilt', null, r.actor, null, jsonb_build_object(
           'projection', r.name, 'generation', r.generation, 'version', r.version, 'position', r.position))
from replaced r`
)

// promoteGeneration makes this generation the live one, unless the current live one is further ahead or locked by another
// transaction. It moves the checkpoint first, because readers must never see the position go backwards.
func (r *runner) promoteGeneration(ctx context.Context, tx pgx.Tx, b *batch, t *targetProjection) error {
	if _, err := tx.Exec(ctx, advanceCheckpointsSQL, b.checkpointArgs()...); err != nil {
		return err
	}
	if err := retireLiveGeneration(ctx, tx, t); err != nil {
		return err
	}
	replaced, err := tx.Exec(ctx, promoteGenerationSQL, t.Name(), t.generation)
	if err == nil && replaced.RowsAffected() > 0 {
		r.Logger.Info("projection rebuilt", "projection", t.Name(), "generation", t.generation, "position", t.appliedTo)
	}
	return err
}

// inheritor is a projection whose new generation takes over rows from the one that it replaces.
type inheritor interface {
	inherit(ctx context.Context, tx pgx.Tx, retired, generation int) error
}

// retireLiveGeneration retires the generation that t replaces, unless that is further ahead or locked.
func retireLiveGeneration(ctx context.Context, tx pgx.Tx, t *targetProjection) error {
	var retired int
	err := tx.QueryRow(ctx, retireGenerationSQL, t.Name(), t.appliedTo).Scan(&retired)
	if errors.Is(err, pgx.ErrNoRows) {
		return nil
	}
	if heir, ok := t.Projection.(inheritor); ok && err == nil {
		return heir.inherit(ctx, tx, retired, t.generation)
	}
	return err
}

// callStepHook lets a test end the batch.
func (r *runner) callStepHook(ctx context.Context, tx pgx.Tx, name string) error {
	if r.onStep == nil {
		return nil
	}
	return r.onStep(ctx, tx, name)
}
