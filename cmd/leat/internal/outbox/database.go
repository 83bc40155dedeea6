package outbox

import (
	"context"
	_ "embed"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"leat/eventstore/pgsession"
)

// SQL is the migration that creates the outbox in an application's database.
//
//go:embed schema.sql
var SQL string

// format is the version of the tables in schema.sql, and of the ledger's marks.
const format = 1

const formatSQL = `-- outbox.format
select s.format from leat.outbox_state s`

// connect opens a connection to a database that has an outbox.
func connect(ctx context.Context, database *pgsession.Config) (*pgx.Conn, error) {
	conn, err := database.Connect(ctx, "leat outbox")
	if err != nil {
		return nil, fmt.Errorf("connect to the outbox: %w", err)
	}
	const undefinedTable = "42P01"
	var found int
	err = conn.QueryRow(ctx, formatSQL).Scan(&found)
	switch pg, _ := errors.AsType[*pgconn.PgError](err); {
	case pg != nil && pg.Code == undefinedTable:
		err = fmt.Errorf("the database %s has no outbox: apply the migration that leat outbox sql prints", conn.Config().Database)
	case err != nil:
		err = fmt.Errorf("open the outbox: %w", err)
	case found != format:
		err = fmt.Errorf("the outbox has format %d, and this leat knows only %d: upgrade leat", found, format)
	default:
		return conn, nil
	}
	_ = conn.Close(ctx)
	return nil, err
}

// connectURL is connect for a command that needs a single connection.
func connectURL(ctx context.Context, url string) (*pgx.Conn, error) {
	database, err := pgsession.Parse(url)
	if err != nil {
		return nil, err
	}
	return connect(ctx, database)
}

// LOCK takes no snapshot, so the transaction sees all that the lock's last holder has done. The application never uses this table.
const beginLockedSQL = `-- outbox.beginLocked
begin isolation level repeatable read; lock table leat.outbox_state in exclusive mode`

// locked runs a transaction that excludes those of other forwarders, and reads everything from one snapshot.
func locked(ctx context.Context, conn *pgx.Conn, do func(tx pgx.Tx) error) error {
	return pgx.BeginTxFunc(ctx, conn, pgx.TxOptions{BeginQuery: beginLockedSQL}, do)
}

// querier is a connection or a transaction.
type querier interface {
	QueryRow(ctx context.Context, sql string, args ...any) pgx.Row
}
