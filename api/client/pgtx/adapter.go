package pgtx

import (
	"context"
	"database/sql"
)

// Tx is a transaction of database/sql, or of a library on top of it: a *sql.Tx, a *sqlx.Tx, a bun.Tx, an *ent.Tx with the
// feature sql/execquery, or tx.Statement.ConnPool of a transaction of GORM.
//
// It also needs the methods Commit() error and Rollback() error. They are checked at run time, because GORM has one type
// for transactions and pools. An object without them is refused.
type Tx interface {
	QueryContext(ctx context.Context, query string, args ...any) (*sql.Rows, error)
}

// Adapter lets an inbox or a projector work in the transactions of database/sql or of an ORM. See inbox.NewSQL and
// projection.RunSQL.
type Adapter[T any] interface {
	// Begin starts a new transaction, and returns it twice: as the T that your handler gets, and as the Tx with which
	// Leat runs its own statements, and commits or rolls back.
	Begin(ctx context.Context) (T, Tx, error)
}

// Adapt returns the Adapter whose Begin is a function. For GORM:
//
//	orm := pgtx.Adapt(func(ctx context.Context) (*gorm.DB, pgtx.Tx, error) {
//		tx := db.WithContext(ctx).Begin()
//		return tx, tx.Statement.ConnPool, tx.Error
//	})
func Adapt[T any](begin func(ctx context.Context) (T, Tx, error)) Adapter[T] {
	return beginFunc[T](begin)
}

type beginFunc[T any] func(context.Context) (T, Tx, error)

func (f beginFunc[T]) Begin(ctx context.Context) (T, Tx, error) { return f(ctx) }

// SQL returns the Adapter for a pool of database/sql, with any PostgreSQL driver. Handlers get a *sql.Tx.
func SQL(db *sql.DB) Adapter[*sql.Tx] {
	return Adapt(func(ctx context.Context) (*sql.Tx, Tx, error) {
		tx, err := db.BeginTx(ctx, nil)
		return tx, tx, err
	})
}
