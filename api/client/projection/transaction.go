package projection

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"leat/eventstore/supervise"
)

// frozenAfter is how long another projector's transaction may sit idle on locked offset rows before its session is
// terminated.
const frozenAfter = 10 * time.Second

const (
	lockNotAvailable = "55P03"
	idleTimeout      = "25P03"
)

// temporaryState matches the SQLSTATEs for which no message is to blame: a lost connection, a deadlock or serialization failure,
// a lack of resources, a shutdown, a lock timeout, and a primary that has become read-only.
var temporaryState = regexp.MustCompile(`^(08|40|53|57P|55P03|25006)`)

// outageError marks a temporary outage, after which the projector waits and retries the transaction.
type outageError struct {
	of  string
	err error
}

func (e *outageError) Error() string { return e.err.Error() }
func (e *outageError) Unwrap() error { return e.err }

func unavailable(err error) error { return &outageError{"the database of the read model", err} }

func stateOf(err error) string {
	if e, ok := errors.AsType[*pgconn.PgError](err); ok {
		return e.Code
	}
	return ""
}

// persist runs work in a transaction, and retries it after each outage until the projector stops. rows identifies the
// rows of the offsets table that the transaction locks.
func (r *runner) persist(running, working context.Context, rows []int, work func(pgx.Tx) error) error {
	backoff := supervise.Backoff{Min: 50 * time.Millisecond, Max: 10 * time.Second}
	for pause, idle := time.Duration(0), frozenAfter; ; {
		err := r.transact(working, work)
		outage, ok := errors.AsType[*outageError](err)
		if !ok {
			return err
		}
		if running.Err() != nil || working.Err() != nil {
			return errInterrupted
		}
		r.log.Warn("waiting for "+outage.of, "error", err)
		if stateOf(err) == lockNotAvailable && r.evict(working, rows, idle) {
			idle *= 2 // wait longer next time, or two slow projectors could kill each other's sessions forever
		}
		if pause = backoff.Next(pause); !supervise.Sleep(running, supervise.Jitter(pause)) {
			return errInterrupted
		}
	}
}

// transact runs one transaction, and tells an outage from a failure of the work.
func (r *runner) transact(ctx context.Context, work func(pgx.Tx) error) error {
	r.busy.Lock()
	defer r.busy.Unlock()
	tx, err := r.db.Begin(ctx)
	if err != nil {
		return unavailable(err)
	}
	defer func() { _ = tx.Rollback(ctx) }()
	var broken bool
	if err = work(tx); err != nil {
		timedOut := errors.Is(err, context.DeadlineExceeded) && ctx.Err() == nil // a handler's own timeout also closes the connection, but is not a database outage
		broken = tx.Rollback(ctx) != nil && !timedOut
	} else if err = tx.Commit(ctx); err != nil {
		broken, err = stateOf(err) == "" || stateOf(err) == idleTimeout, fmt.Errorf("commit read model: %w", err)
	}
	if broken || temporaryState.MatchString(stateOf(err)) {
		return unavailable(err)
	}
	return err
}

// evict terminates the database sessions of frozen projectors that have locked any of these offset rows, and reports
// whether there were any.
func (r *runner) evict(ctx context.Context, rows []int, idle time.Duration) (ended bool) {
	err := r.transact(ctx, func(tx pgx.Tx) (err error) {
		ended, err = r.offsets.evict(ctx, tx, rows, idle)
		return err
	})
	if err != nil {
		r.log.Warn("look for a frozen runner", "error", err)
	} else if ended {
		r.log.Warn("ended the database session of a frozen runner")
	}
	return ended
}

var errEnded = errors.New("the handler ended the transaction of its batch; use a savepoint instead")

// handlerTx stops a handler from committing or rolling back the transaction, which all messages of the batch share.
type handlerTx struct {
	pgx.Tx

	err error
}

func (t *handlerTx) Commit(ctx context.Context) error { return t.Rollback(ctx) }

func (t *handlerTx) Rollback(context.Context) error {
	t.err = errEnded
	return t.err
}
