// Package stmt runs SQL statements in one round trip and maps their errors to those of eventstore.
package stmt

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"

	"leat/eventstore"
	"leat/eventstore/domain"
)

// Querier is the common part of a pool and a transaction.
type Querier interface {
	Query(ctx context.Context, sql string, args ...any) (pgx.Rows, error)
	SendBatch(ctx context.Context, batch *pgx.Batch) pgx.BatchResults
}

// Statement is an SQL statement with a function that reads its result. The result is valid only if nothing failed,
// including the commit.
type Statement struct {
	SQL  string
	Args []any
	Read func(pgx.Rows) error
}

// OneRow is a statement that returns one row. Without targets, the row is discarded. If there is no row, the error is
// pgx.ErrNoRows.
func OneRow(sql string, args []any, targets ...any) Statement {
	return Statement{SQL: sql, Args: args, Read: func(rows pgx.Rows) error {
		_, err := pgx.CollectExactlyOneRow(rows, func(row pgx.CollectableRow) (struct{}, error) {
			if len(targets) == 0 {
				return struct{}{}, nil
			}
			return struct{}{}, row.Scan(targets...)
		})
		return err
	}}
}

// Record is a statement that selects record_send(…) of one composite value. Its fields go to the targets, in order, and a
// null field leaves its target alone. PostgreSQL and pgx both prepare every column of a result anew, even a null one, so
// this is cheaper than OneRow for a wide result that is mostly null.
func Record(sql string, args []any, targets ...any) Statement {
	return Statement{SQL: sql, Args: args, Read: func(rows pgx.Rows) error {
		_, err := pgx.CollectExactlyOneRow(rows, func(pgx.CollectableRow) (none struct{}, err error) {
			return none, ScanRecord(rows, targets)
		})
		return err
	}}
}

// ScanRecord reads the current row as Record does.
func ScanRecord(rows pgx.Rows, targets []any) error {
	var record pgtype.DriverBytes
	if err := rows.Scan(&record); err != nil {
		return err
	}
	types := rows.Conn().TypeMap()
	fields := pgtype.NewCompositeBinaryScanner(types, record)
	for i, target := range targets {
		if !fields.Next() {
			return errors.Join(fmt.Errorf("a record has only %d of %d fields", i, len(targets)), fields.Err())
		}
		if fields.Bytes() == nil {
			continue
		}
		if err := types.Scan(fields.OID(), pgtype.BinaryFormatCode, fields.Bytes(), target); err != nil {
			return fmt.Errorf("read field %d of a record: %w", i+1, err)
		}
	}
	return nil
}

// NoRow is a statement whose result is ignored.
func NoRow(sql string, args ...any) Statement {
	return Statement{SQL: sql, Args: args, Read: func(rows pgx.Rows) error {
		rows.Close()
		return rows.Err()
	}}
}

// Then adds a callback that runs after the result has been read.
func (s Statement) Then(do func() error) Statement {
	read := s.Read
	s.Read = func(rows pgx.Rows) error {
		if err := read(rows); err != nil {
			return err
		}
		return do()
	}
	return s
}

// OnError adds a step for the case that this statement fails.
func (s Statement) OnError(do func()) Statement {
	read := s.Read
	s.Read = func(rows pgx.Rows) error {
		err := read(rows)
		if err != nil {
			do()
		}
		return err
	}
	return s
}

// Run executes statements in one round trip. They share one transaction: that of db, or a
// new one if db is a pool.
func Run(ctx context.Context, db Querier, statements ...Statement) error {
	if s, ok := db.(Savepoints); ok {
		return s.run(ctx, statements)
	}
	if len(statements) == 1 {
		one := statements[0]
		rows, err := db.Query(ctx, one.SQL, one.Args...)
		if err == nil {
			err = one.Read(rows)
		}
		return eventstore.FromPg(err)
	}
	batch := &pgx.Batch{}
	for _, s := range statements {
		batch.Queue(s.SQL, s.Args...).Query(s.Read)
	}
	return eventstore.FromPg(db.SendBatch(ctx, batch).Close())
}

// QueryRow runs a statement that returns one row. It converts PostgreSQL errors to eventstore errors.
func QueryRow(ctx context.Context, db Querier, sql string, args []any, targets ...any) error {
	return Run(ctx, db, OneRow(sql, args, targets...))
}

// Savepoints is a transaction that wraps each call in a savepoint, so that a failure rolls back only that call.
type Savepoints struct{ pgx.Tx }

// run executes the statements inside a savepoint, in one round trip, and rolls back to the savepoint if PostgreSQL
// rejects one.
func (s Savepoints) run(ctx context.Context, statements []Statement) error {
	batch := &pgx.Batch{}
	batch.Queue("savepoint change")
	for _, one := range statements {
		batch.Queue(one.SQL, one.Args...).Query(one.Read)
	}
	batch.Queue("release savepoint change")
	err := s.SendBatch(ctx, batch).Close()
	if err == nil || s.Conn().PgConn().TxStatus() != 'E' {
		// An error that is not PostgreSQL's, such as a missing row, leaves no savepoint: it was released, or never sent.
		return eventstore.FromPg(err)
	}
	if _, failed := s.Exec(ctx, "rollback to savepoint change"); failed != nil {
		err = failed
	}
	return eventstore.FromPg(err)
}

// Text makes a parameter that is not null.
func Text(s string) pgtype.Text { return pgtype.Text{String: s, Valid: true} }

// Interval makes a parameter from a duration.
func Interval(d time.Duration) pgtype.Interval {
	return pgtype.Interval{Microseconds: d.Microseconds(), Valid: true}
}

// Time makes a parameter from a time. The zero time becomes null.
func Time(t time.Time) pgtype.Timestamptz { return pgtype.Timestamptz{Time: t, Valid: !t.IsZero()} }

// NotExecuted marks the error of a step before a command's first write, such as a lookup: the command has had no effect.
func NotExecuted(err error) error { return withUncertainFlag(err, false) }

// MaybeExecuted marks an error as having an uncertain outcome. Use it for a failure that follows a write that was, or
// may have been, committed.
func MaybeExecuted(err error) error { return withUncertainFlag(err, true) }

// Uncertain reports whether a failed statement may have been committed.
func Uncertain(err error) bool {
	e, ok := errors.AsType[*domain.Error](err)
	return ok && e.Uncertain
}

func withUncertainFlag(err error, uncertain bool) error {
	e, ok := errors.AsType[*domain.Error](eventstore.FromPg(err))
	if !ok {
		return err
	}
	marked := *e // copy the error, because all callers of a batch share it
	marked.Uncertain = uncertain
	return &marked
}
