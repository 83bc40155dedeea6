package apptx

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"reflect"

	"github.com/jackc/pgx/v5"
)

// ErrNoTransaction reports an object in which each statement would commit on its own.
var ErrNoTransaction = errors.New("pass a transaction: a *sql.Tx, the Tx of sqlx, bun or ent, " +
	"or tx.Statement.ConnPool after GORM's Begin or within its Transaction")

// sqlTx is a transaction of database/sql, or of a library on top of it.
type sqlTx interface {
	QueryContext(ctx context.Context, query string, args ...any) (*sql.Rows, error)
	Commit() error
	Rollback() error
}

// SQLQuery returns the Query for a transaction of database/sql or of an ORM. It refuses any other object.
func SQLQuery(object any) (Query, error) {
	tx, ok := object.(sqlTx)
	value := reflect.Indirect(reflect.ValueOf(object))
	if !ok || !value.IsValid() {
		return nil, fmt.Errorf("got %T; %w", object, ErrNoTransaction)
	}
	// bun's Tx drops the arguments for $1, because its placeholder is "?". The *sql.Tx that it embeds takes them.
	if value.Kind() == reflect.Struct {
		if field, ok := value.Type().FieldByName("Tx"); ok && len(field.Index) == 1 && field.Type == reflect.TypeFor[*sql.Tx]() {
			return SQLQuery(value.Field(field.Index[0]).Interface())
		}
	}
	return func(ctx context.Context, each func(pgx.Row) error, query string, args ...any) error {
		defer Watch(ctx).Stop()
		rows, err := tx.QueryContext(ctx, query, args...) //nolint:rowserrcheck // forEachRow returns rows.Err()
		if err != nil {
			return err
		}
		defer rows.Close()
		return forEachRow(rows, each)
	}, nil
}

// Adapted returns the DB for the Begin method of a pgtx.Adapter.
func Adapted[T, Q any](begin func(context.Context) (T, Q, error)) DB {
	return func(ctx context.Context) (*Tx, error) {
		handle, object, err := begin(ctx)
		if err != nil {
			return nil, err
		}
		query, err := SQLQuery(object)
		if err != nil {
			return nil, err
		}
		owner, _ := any(object).(sqlTx)
		return &Tx{Query: query, driver: &adaptedTx{owner: owner, application: handle, db: Adapted(begin)}, fresh: true}, nil
	}
}

// adaptedTx gives the application its own kind of transaction. A *sql.Tx cannot be wrapped, so whatever the application
// has done to it comes to light only at the end.
type adaptedTx struct {
	owner       sqlTx
	application any
	db          DB
}

func (t *adaptedTx) handle() any                        { return t.application }
func (t *adaptedTx) interrupted(context.Context) bool   { return false }
func (t *adaptedTx) rollback(ctx context.Context) error { return watched(ctx, t.owner.Rollback) }

func (t *adaptedTx) end(ctx context.Context, tx *Tx, err error) (lost bool, _ error) {
	worked := err == nil
	committed := false
	if worked && tx.shared {
		if committed, err = tx.checkIntact(ctx); committed {
			err = tx.Exec(ctx, "begin") // lib/pq refuses to commit outside a transaction
		}
	}
	if err == nil {
		return t.commit(ctx, committed)
	}
	partial := committed || tx.shared && hasStored(ctx, tx)
	failure := t.rollback(ctx)
	if tx.shared && errors.Is(failure, sql.ErrTxDone) && ctx.Err() == nil { // the application has called Commit or Rollback
		_, failure = Run(ctx, t.db, func(other *Tx) (err error) {
			partial, err = isCommitted(ctx, other.Query, tx.id)
			return err
		})
		if worked && partial {
			return false, nil
		} else if worked && failure == nil {
			err = errRolledBack
		}
	}
	if partial {
		err = fmt.Errorf("%w: %w", ErrPartialCommit, err)
	}
	return failure != nil && !isOwnTimeout(ctx, err), err
}

// commit returns the results of Run. partial says that the application has committed a part already.
func (t *adaptedTx) commit(ctx context.Context, partial bool) (lost bool, err error) {
	if err = watched(ctx, t.owner.Commit); err == nil {
		return false, nil
	}
	// An ORM's hook may have refused the commit, and left the transaction open.
	state := SQLState(err)
	open := t.rollback(ctx) == nil
	if partial {
		err = fmt.Errorf("%w: %w", ErrPartialCommit, err)
	}
	return !open && state == "", err
}

// hasStored reports whether a transaction that is about to be rolled back has stored anything. After a ROLLBACK statement
// of the application it may have, because each later statement has committed on its own.
func hasStored(ctx context.Context, tx *Tx) bool {
	const noActiveTransaction = "25P01"
	outside := SQLState(tx.Exec(ctx, "savepoint leat_open")) == noActiveTransaction
	return hasCommitted(ctx, tx.Query, tx.id) || outside
}
