package main

import (
	"context"
	"database/sql"

	"entgo.io/ent/dialect"
	entsql "entgo.io/ent/dialect/sql"
	"github.com/jmoiron/sqlx"
	"github.com/uptrace/bun"
	"github.com/uptrace/bun/dialect/pgdialect"
	"gorm.io/driver/postgres"
	"gorm.io/gorm"
	"gorm.io/gorm/logger"
	"leat/api/client/pgtx"
)

// effect is a row of the table effects.
type effect struct{ Entry, Part string }

// library is an adapter, and what an application does with its transactions.
type library[T any] struct {
	adapter          pgtx.Adapter[T]
	tx               func(T) pgtx.Tx
	insert           func(context.Context, T, effect) error
	exec             func(context.Context, T, string) error
	commit, rollback func(T) error
}

func errorOf[R any](_ R, err error) error { return err }

func plainSQL(db *sql.DB) library[*sql.Tx] {
	return library[*sql.Tx]{
		adapter: pgtx.SQL(db),
		tx:      func(tx *sql.Tx) pgtx.Tx { return tx },
		insert: func(ctx context.Context, tx *sql.Tx, e effect) error {
			return errorOf(tx.ExecContext(ctx, "insert into effects values ($1, $2)", e.Entry, e.Part))
		},
		exec:   func(ctx context.Context, tx *sql.Tx, s string) error { return errorOf(tx.ExecContext(ctx, s)) },
		commit: (*sql.Tx).Commit, rollback: (*sql.Tx).Rollback,
	}
}

func withGORM(pool *sql.DB, prepare bool) (library[*gorm.DB], error) {
	db, err := gorm.Open(postgres.New(postgres.Config{Conn: pool}), &gorm.Config{PrepareStmt: prepare, Logger: logger.Discard})
	return library[*gorm.DB]{
		adapter: pgtx.Adapt(func(ctx context.Context) (*gorm.DB, pgtx.Tx, error) {
			tx := db.WithContext(ctx).Begin()
			return tx, tx.Statement.ConnPool, tx.Error
		}),
		tx: func(tx *gorm.DB) pgtx.Tx { return tx.Statement.ConnPool },
		insert: func(ctx context.Context, tx *gorm.DB, e effect) error {
			return tx.WithContext(ctx).Create(&e).Error // outside a transaction, Create would commit one of its own
		},
		exec:     func(ctx context.Context, tx *gorm.DB, s string) error { return tx.WithContext(ctx).Exec(s).Error },
		commit:   func(tx *gorm.DB) error { return tx.Commit().Error },
		rollback: func(tx *gorm.DB) error { return tx.Rollback().Error },
	}, err
}

func withSqlx(pool *sql.DB) library[*sqlx.Tx] {
	db := sqlx.NewDb(pool, "postgres")
	return library[*sqlx.Tx]{
		adapter: pgtx.Adapt(func(ctx context.Context) (*sqlx.Tx, pgtx.Tx, error) {
			tx, err := db.BeginTxx(ctx, nil)
			return tx, tx, err
		}),
		tx: func(tx *sqlx.Tx) pgtx.Tx { return tx },
		insert: func(ctx context.Context, tx *sqlx.Tx, e effect) error {
			return errorOf(tx.NamedExecContext(ctx, "insert into effects values (:entry, :part)", e))
		},
		exec:   func(ctx context.Context, tx *sqlx.Tx, s string) error { return errorOf(tx.ExecContext(ctx, s)) },
		commit: (*sqlx.Tx).Commit, rollback: (*sqlx.Tx).Rollback,
	}
}

func withBun(pool *sql.DB) library[bun.Tx] {
	db := bun.NewDB(pool, pgdialect.New())
	return library[bun.Tx]{
		adapter: pgtx.Adapt(func(ctx context.Context) (bun.Tx, pgtx.Tx, error) {
			tx, err := db.BeginTx(ctx, nil)
			return tx, tx, err
		}),
		tx: func(tx bun.Tx) pgtx.Tx { return tx },
		insert: func(ctx context.Context, tx bun.Tx, e effect) error {
			return errorOf(tx.NewInsert().Model(&e).Exec(ctx))
		},
		exec:   func(ctx context.Context, tx bun.Tx, s string) error { return errorOf(tx.ExecContext(ctx, s)) },
		commit: bun.Tx.Commit, rollback: bun.Tx.Rollback,
	}
}

// withEnt uses the transaction to which the Tx of a generated client delegates.
func withEnt(pool *sql.DB) library[*entsql.Tx] {
	db := entsql.OpenDB(dialect.Postgres, pool)
	return library[*entsql.Tx]{
		adapter: pgtx.Adapt(func(ctx context.Context) (*entsql.Tx, pgtx.Tx, error) {
			begun, err := db.Tx(ctx)
			tx, _ := begun.(*entsql.Tx)
			return tx, tx, err
		}),
		tx: func(tx *entsql.Tx) pgtx.Tx { return tx },
		insert: func(ctx context.Context, tx *entsql.Tx, e effect) error {
			query, args := entsql.Dialect(dialect.Postgres).Insert("effects").Columns("entry", "part").Values(e.Entry, e.Part).Query()
			return tx.Exec(ctx, query, args, nil)
		},
		exec:   func(ctx context.Context, tx *entsql.Tx, s string) error { return tx.Exec(ctx, s, []any{}, nil) },
		commit: (*entsql.Tx).Commit, rollback: (*entsql.Tx).Rollback,
	}
}
