package commands

import (
	"context"

	"github.com/jackc/pgx/v5"

	"leat/eventstore"
)

// querier is the common part of a pool and a transaction.
type querier interface {
	Query(ctx context.Context, sql string, args ...any) (pgx.Rows, error)
	SendBatch(ctx context.Context, batch *pgx.Batch) pgx.BatchResults
}

// statement is an SQL statement with a function that reads the answer. The
// answer is valid only if there was no error, not even at the commit.
type statement struct {
	sql  string
	args []any
	read func(pgx.Rows) error
}

// oneRow is a statement that answers one row. Without targets, the row is ignored. If there
// is no row, the error is pgx.ErrNoRows.
func oneRow(sql string, args []any, targets ...any) statement {
	return statement{sql: sql, args: args, read: func(rows pgx.Rows) error {
		_, err := pgx.CollectExactlyOneRow(rows, func(row pgx.CollectableRow) (struct{}, error) {
			if len(targets) == 0 {
				return struct{}{}, nil
			}
			return struct{}{}, row.Scan(targets...)
		})
		return err
	}}
}

// noRow is a statement whose answer does not matter.
func noRow(sql string, args ...any) statement {
	return statement{sql: sql, args: args, read: func(rows pgx.Rows) error {
		rows.Close()
		return rows.Err()
	}}
}

// then adds a step after the answer was read.
func (s statement) then(do func() error) statement {
	read := s.read
	s.read = func(rows pgx.Rows) error {
		if err := read(rows); err != nil {
			return err
		}
		return do()
	}
	return s
}

// run executes statements in one round trip. They share one transaction: that of db, or a
// new one if db is a pool.
func run(ctx context.Context, db querier, statements ...statement) error {
	if len(statements) == 1 {
		one := statements[0]
		rows, err := db.Query(ctx, one.sql, one.args...)
		if err == nil {
			err = one.read(rows)
		}
		return eventstore.FromPg(err)
	}
	batch := &pgx.Batch{}
	for _, s := range statements {
		batch.Queue(s.sql, s.args...).Query(s.read)
	}
	return eventstore.FromPg(db.SendBatch(ctx, batch).Close())
}

// queryRow runs a statement that answers one row. Errors of PostgreSQL become errors of
// eventstore.
func queryRow(ctx context.Context, db querier, sql string, args []any, targets ...any) error {
	return run(ctx, db, oneRow(sql, args, targets...))
}
