package async

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"sync"

	wsql "github.com/ThreeDotsLabs/watermill-sql/v4/pkg/sql"
	"github.com/jackc/pgx/v5"
)

// txBeginner begins the transactions of watermill-sql's subscriber. The subscriber's own
// adapter for pgx would make them serializable instead of read committed. It would hide
// errors of rows and commits. When the subscriber is closed, it would commit effects
// without their checkpoint.
type txBeginner struct {
	wsql.Beginner
	runner *runner
}

// beginSQL begins the transaction of one batch. It is read committed, because events must be read in a later snapshot
// than the one that found the settled position (up to which all writers have finished). Asynchronous commit is safe,
// because a crash loses the projection's changes and its checkpoint together. The other settings force index range
// scans of the log, even without statistics, and disable JIT (see migrations).
const beginSQL = `begin isolation level read committed;
set local synchronous_commit = off;
set local enable_seqscan = off;
set local enable_bitmapscan = off;
set local jit = off`

// BeginTx begins the transaction of one batch.
func (b txBeginner) BeginTx(ctx context.Context, _ *sql.TxOptions) (wsql.Tx, error) {
	l := &batchOutcome{}
	b.runner.outcome = l
	tx, err := b.runner.Pool.BeginTx(ctx, pgx.TxOptions{BeginQuery: beginSQL})
	if err != nil {
		return nil, fmt.Errorf("begin batch: %w", err)
	}
	t := &batchTx{ctx: ctx, runner: b.runner, tx: tx, outcome: l}
	if err := b.runner.callStepHook(ctx, tx, stepBegun); err != nil {
		return nil, errors.Join(err, t.Rollback())
	}
	return t, nil
}

// batchTx is the transaction of one batch. It commits only if the checkpoint has moved. The
// subscriber cannot end it while the handler runs.
type batchTx struct {
	ctx     context.Context //nolint:containedctx // Commit and Rollback of the interface have no context
	runner  *runner
	outcome *batchOutcome

	mu              sync.Mutex
	tx              pgx.Tx
	checkpointMoved bool // the checkpoint has moved
	ended           bool
}

// errTxEnded is returned to a handler that starts after its transaction has ended.
var errTxEnded = errors.New("the transaction of the batch has ended")

// runHandler runs the batch handler f in the transaction, and saves its error for the subscriber's next statement to report.
// A nack would not do, because Watermill would just redeliver the batch in the same transaction.
func (t *batchTx) runHandler(f func(pgx.Tx) error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.ended {
		return
	}
	if err := f(t.tx); err != nil {
		t.outcome.recordError(err)
	}
}

// ExecContext moves the checkpoint. The subscriber executes no other statement.
func (t *batchTx) ExecContext(ctx context.Context, query string, args ...any) (wsql.Result, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.ended {
		return nil, errTxEnded
	}
	if t.outcome.firstErr != nil {
		return nil, t.outcome.firstErr
	}
	tag, err := t.tx.Exec(ctx, query, args...)
	if err == nil && tag.RowsAffected() != int64(len(t.outcome.batch.targets)) {
		err = errors.New("a checkpoint has not moved")
	}
	if err != nil {
		return nil, err
	}
	t.checkpointMoved = true
	if err := t.runner.callStepHook(ctx, t.tx, stepAfterCheckpoint); err != nil {
		return nil, err
	}
	return wsql.PgxResult{CommandTag: tag}, nil
}

// QueryContext reads the next batch.
func (t *batchTx) QueryContext(ctx context.Context, query string, args ...any) (wsql.Rows, error) {
	rows, err := t.tx.Query(ctx, query, args...)
	if err != nil {
		return nil, err
	}
	return &batchRows{Rows: rows, outcome: t.outcome}, nil
}

// Commit commits the transaction if the checkpoint has moved, and otherwise rolls it back. It also records a commit
// error in t.outcome for the runner, because Watermill's subscriber only logs it.
func (t *batchTx) Commit() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.ended {
		return errTxEnded
	}
	t.ended = true
	if !t.checkpointMoved {
		return t.tx.Rollback(context.WithoutCancel(t.ctx))
	}
	if err := t.tx.Commit(t.ctx); err != nil {
		t.outcome.recordError(fmt.Errorf("commit batch: %w", err))
		return err
	}
	if err := t.runner.callStepHook(t.ctx, nil, stepCommitted); err != nil {
		t.outcome.recordError(err)
	}
	return nil
}

// Rollback waits for the handler, and rolls the transaction back.
func (t *batchTx) Rollback() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.ended {
		return nil
	}
	t.ended = true
	return t.tx.Rollback(context.WithoutCancel(t.ctx))
}

// batchRows records the error that ended the iteration, because the subscriber never checks it.
type batchRows struct {
	pgx.Rows
	outcome *batchOutcome
}

// Next returns false at the end, and after an error.
func (r *batchRows) Next() bool {
	if r.Rows.Next() {
		return true
	}
	if err := r.Err(); err != nil {
		r.outcome.recordError(fmt.Errorf("fetch batch: %w", err))
	}
	return false
}

// Close closes the rows.
func (r *batchRows) Close() error {
	r.Rows.Close()
	return nil
}
