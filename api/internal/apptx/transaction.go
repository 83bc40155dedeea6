package apptx

import (
	"context"
	"errors"
)

// ErrPartialCommit reports a failure that a retry cannot repair: it would skip the rest of the effect, or repeat its
// beginning.
var ErrPartialCommit = errors.New("the handler committed its transaction and then failed, so a part of its changes is stored")

var errRolledBack = errors.New("the handler rolled back the transaction that it was given; use a savepoint instead")

// DB begins a transaction in the application's database. Pgx and Adapted return one.
type DB func(ctx context.Context) (*Tx, error)

// Tx is the client's side of a transaction.
type Tx struct {
	Query

	driver driver
	fresh  bool  // it holds no earlier work of the application, so it may be rolled back and begun again
	id     int64 // PostgreSQL's transaction ID, or 0 until a statement has asked for it
	shared bool  // the application has had the transaction
}

// driver is what differs between pgx and database/sql.
type driver interface {
	// handle returns the transaction as the application knows it.
	handle() any
	// interrupted implements Tx.Interrupted.
	interrupted(ctx context.Context) bool
	// end commits if err is nil and the transaction is intact, and otherwise rolls back. Its results are those of Run.
	end(ctx context.Context, tx *Tx, err error) (lost bool, _ error)
	rollback(ctx context.Context) error
}

// Run commits everything that work does, or fails. With an error, lost reports that the connection has failed, and that
// work is not to blame.
func Run(ctx context.Context, db DB, work func(*Tx) error) (lost bool, err error) {
	beginning := Watch(ctx)
	tx, err := db(ctx)
	beginning.Stop()
	if err != nil {
		return true, err
	}
	returned := false
	defer func() {
		if !returned { // work has panicked
			_ = tx.driver.rollback(ctx)
		}
	}()
	err = work(tx)
	returned = true
	return tx.driver.end(ctx, tx, err)
}

// Share calls the application's code with the transaction. T is pgx.Tx, or the type of the DB's adapter.
func Share[T any](ctx context.Context, tx *Tx, use func(T) error) error {
	if tx.id == 0 {
		if err := tx.Row(ctx, `-- apptx.id
			select txid_current()`).Scan(&tx.id); err != nil {
			return err
		}
	}
	tx.shared = true
	handle, _ := tx.driver.handle().(T)
	return use(handle)
}

// Interrupted reports whether the application is known to have ended the transaction. Another one has then begun.
func (t *Tx) Interrupted(ctx context.Context) bool { return t.driver.interrupted(ctx) }

// checkIntact fails unless the transaction is still the current one, or has committed. It also fails if the application has
// swallowed the error of a statement.
func (t *Tx) checkIntact(ctx context.Context) (committed bool, err error) {
	var current bool
	err = t.Row(ctx, `-- apptx.intact
		select txid_current() = $1, txid_status($1) = 'committed'`, t.id).Scan(&current, &committed)
	if err == nil && !current && !committed {
		return false, errRolledBack
	}
	return committed, err
}

// hasCommitted rolls back, and reports whether the transaction had committed. It leaves an empty transaction open.
func hasCommitted(ctx context.Context, q Query, id int64) bool {
	_ = q.Exec(ctx, "rollback")
	_ = q.Exec(ctx, "begin")
	committed, _ := isCommitted(ctx, q, id)
	return committed
}

func isCommitted(ctx context.Context, q Query, id int64) (committed bool, err error) {
	err = q.Row(ctx, `-- apptx.committed
		select txid_status($1) = 'committed'`, id).Scan(&committed)
	return committed, err
}
