package projection

import (
	"context"
	"errors"
	"regexp"
	"time"

	"leat/api/client"
	"leat/api/internal/apptx"
	"leat/eventstore/supervise"
)

// idleLockTimeout is how long another projector's transaction may sit idle on locked offset rows before its session is
// terminated.
const idleLockTimeout = 10 * time.Second

const (
	lockNotAvailable = "55P03"
	invalidPassword  = "28P01"
)

// transientStatePattern matches the SQLSTATEs for which no message is to blame: a lost connection, a deadlock or serialization failure,
// a lack of resources, a shutdown, a lock timeout, and a primary that has become read-only.
var transientStatePattern = regexp.MustCompile(`^(08|40|53|57P|55P03|25006)`)

// timeLimitPattern matches the SQLSTATEs with which idle_in_transaction_session_timeout and transaction_timeout end a session.
var timeLimitPattern = regexp.MustCompile(`^25P0[34]`)

// These match failures to connect by their text, since some have no SQLSTATE.
var (
	closedPattern        = regexp.MustCompile(`closed pool|sql: database is closed`)
	wrongPasswordPattern = regexp.MustCompile(`SASL authentication failed`)
)

// outageError marks a temporary outage, after which the projector waits and retries the transaction.
type outageError struct {
	component string
	err       error
	lost      bool // the connection has broken
}

func (e *outageError) Error() string { return e.err.Error() }
func (e *outageError) Unwrap() error { return e.err }

func newDatabaseOutage(err error) error { return &outageError{component: database, err: err} }

const database = "the database of the read model"

func newBrokerOutage(err error) error {
	return &outageError{component: "the broker to check the stored offsets", err: err}
}

// transactWithRetry runs work in a transaction, and retries it after each outage until the projector stops. rows identifies the
// rows of the offsets table that the transaction locks.
func (r *projector) transactWithRetry(running, working context.Context, rows []int, work func(*apptx.Tx) error) error {
	return r.retry(running, working, rows, func() error { return r.transact(running, working, work) })
}

// applyWithRetry is transactWithRetry for work that may call the handler. It adjusts the batch limit after each transaction.
func (r *projector) applyWithRetry(running, working context.Context, rows []int, work func(*apptx.Tx) error) error {
	return r.retry(running, working, rows, func() error {
		r.handed = nil
		err := r.transact(running, working, work)
		if len(r.handed) == 0 || running.Err() != nil {
			return err
		}
		if outage, ok := errors.AsType[*outageError](err); ok && outage.lost {
			r.shrinkBatches(running)
		} else if err == nil {
			r.limit.grow()
		}
		return err
	})
}

func (r *projector) shrinkBatches(ctx context.Context) {
	if !r.limit.shrink(len(r.handed)) {
		return
	}
	if len(r.handed) > 1 {
		r.log.Warn("a batch may have outlasted a time limit of the database; going on with smaller batches", "size", r.limit.size)
		return
	}
	r.reportSlow(ctx, r.handed[0])
}

// reportSlow logs a message that is too slow on its own. It first commits the messages before it, because only a point's next
// message can be skipped. If that fails, the next report tries again.
func (r *projector) reportSlow(ctx context.Context, m client.Message) {
	if previous := m; m.Offset > 0 {
		previous.Offset--
		_ = r.leat.Commit(ctx, r.offsets.stream, r.offsets.point, previous)
	}
	r.log.Warn("the database session keeps ending during one message, which may be too slow for transaction_timeout or "+
		"idle_in_transaction_session_timeout; raise the limit, or skip the message", "offset", m.Offset, "message", m.MessageID)
}

// retry repeats a transaction that locks these rows until it ends without an outage.
func (r *projector) retry(running, working context.Context, rows []int, transact func() error) error {
	backoff := supervise.Backoff{Min: 50 * time.Millisecond, Max: 10 * time.Second}
	for pause, idle := time.Duration(0), idleLockTimeout; ; {
		err := transact()
		outage, ok := errors.AsType[*outageError](err)
		if !ok {
			return err
		}
		if running.Err() != nil || working.Err() != nil {
			return errInterrupted
		}
		r.log.Warn("waiting for "+outage.component, "error", err)
		if apptx.SQLState(err) == lockNotAvailable && r.terminateIdleLockers(running, rows, idle) {
			idle *= 2 // wait longer next time, or two slow projectors could kill each other's sessions forever
		}
		if pause = backoff.Next(pause); !supervise.Sleep(running, supervise.Jitter(pause)) {
			return errInterrupted
		}
	}
}

// transact runs one transaction, and tells an outage from a failure of the work. A shutdown interrupts it at once,
// unless it has called the handler: the database may be silent.
func (r *projector) transact(running, working context.Context, work func(*apptx.Tx) error) error {
	r.txMu.Lock()
	defer r.txMu.Unlock()
	ctx, cancel := context.WithCancel(working)
	defer cancel()
	r.grantShutdownGrace = context.AfterFunc(running, cancel)
	defer r.grantShutdownGrace()
	began := false
	lost, err := apptx.Run(ctx, r.db, func(tx *apptx.Tx) error {
		began = true
		r.hasConnected = true
		return work(tx)
	})
	switch {
	case err == nil:
		return nil
	case errors.Is(err, apptx.ErrPartialCommit), r.conn != nil && r.conn.IsClosed() && running.Err() == nil, !began && r.cannotConnect(err):
		r.stopWithError(err)
		return errInterrupted
	case lost || timeLimitPattern.MatchString(apptx.SQLState(err)):
		return &outageError{component: database, err: err, lost: true}
	case !began || ctx.Err() != nil || transientStatePattern.MatchString(apptx.SQLState(err)):
		return newDatabaseOutage(err)
	}
	return err
}

// cannotConnect reports whether waiting cannot fix a failure to begin a transaction. A wrong password is sure to be a mistake
// only at the start: later it may be in the middle of its rotation. A missing database may be about to be created.
func (r *projector) cannotConnect(err error) bool {
	wrongPassword := apptx.SQLState(err) == invalidPassword || wrongPasswordPattern.MatchString(err.Error())
	return wrongPassword && !r.hasConnected || closedPattern.MatchString(err.Error()) || errors.Is(err, apptx.ErrNoTransaction)
}

// terminateIdleLockers terminates the database sessions of frozen projectors that have locked any of these offset rows, and reports
// whether there were any.
func (r *projector) terminateIdleLockers(ctx context.Context, rows []int, idle time.Duration) (ended bool) {
	err := r.transact(ctx, ctx, func(tx *apptx.Tx) (err error) {
		ended, err = r.offsets.terminateIdleLockers(ctx, tx, rows, idle)
		return err
	})
	if err != nil {
		r.log.Warn("look for a frozen runner", "error", err)
	} else if ended {
		r.log.Warn("ended the database session of a frozen runner")
	}
	return ended
}
