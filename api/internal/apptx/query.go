package apptx

import (
	"context"
	"errors"
	"strings"

	"github.com/jackc/pgx/v5"
)

// Query runs one of the client's own statements in a transaction of any driver, and calls each for every row. Its
// arguments are strings and numbers, because drivers differ in how they send anything else.
type Query func(ctx context.Context, each func(pgx.Row) error, sql string, args ...any) error

// Exec runs a statement, and discards its rows.
func (q Query) Exec(ctx context.Context, sql string, args ...any) error {
	return q(ctx, func(pgx.Row) error { return nil }, sql, args...)
}

// Row runs a statement when its result is scanned. Without a row, Scan returns pgx.ErrNoRows.
func (q Query) Row(ctx context.Context, sql string, args ...any) pgx.Row {
	return scanFunc(func(targets ...any) error {
		found := false
		err := q(ctx, func(row pgx.Row) error { found = true; return row.Scan(targets...) }, sql, args...)
		if err == nil && !found {
			return pgx.ErrNoRows
		}
		return err
	})
}

type scanFunc func(targets ...any) error

func (f scanFunc) Scan(targets ...any) error { return f(targets...) }

// rowIterator is the rows of pgx or of database/sql.
type rowIterator interface {
	pgx.Row
	Next() bool
	Err() error
}

func forEachRow(rows rowIterator, each func(pgx.Row) error) error {
	for rows.Next() {
		if err := each(rows); err != nil {
			return err
		}
	}
	return rows.Err()
}

// SQLState returns the SQLSTATE of an error of pgx, lib/pq or bun's pgdriver, or else "".
func SQLState(err error) string {
	var coded interface{ SQLState() string }
	var fields interface{ Field(code byte) string }
	switch {
	case errors.As(err, &coded):
		return coded.SQLState()
	case errors.As(err, &fields):
		return fields.Field('C')
	}
	return ""
}

// Quote returns the name of a table, which may have a schema, for a statement.
func Quote(table string) string { return pgx.Identifier(strings.Split(table, ".")).Sanitize() }

// CreateTable creates a table if the query missing says so. Otherwise the role needs no right to create tables.
func (q Query) CreateTable(ctx context.Context, table, missing, lock, columns string) error {
	var create bool
	if err := q.Row(ctx, missing, table).Scan(&create); err != nil || !create {
		return err
	}
	// Take a lock, because "create table if not exists" can fail when workers run it concurrently.
	if err := q.Exec(ctx, `-- apptx.lock
		select pg_advisory_xact_lock(hashtext($1::text))`, lock); err != nil {
		return err
	}
	return q.Exec(ctx, `-- apptx.create
		create table if not exists `+table+` (`+columns+`)`)
}
