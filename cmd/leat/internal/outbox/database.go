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

// A database that was built from a dump of the schema has no row in leat.outbox_state, until a forwarder has something to record.
const formatSQL = `-- outbox.format
select coalesce(max(s.format), 1) from leat.outbox_state s`

const isBrokersSQL = `-- outbox.isBrokers
select to_regnamespace('leat_core') is not null`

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
		err = explainMissingOutbox(ctx, conn)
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

func explainMissingOutbox(ctx context.Context, conn *pgx.Conn) error {
	var isBrokers bool
	if err := conn.QueryRow(ctx, isBrokersSQL).Scan(&isBrokers); err == nil && isBrokers {
		return fmt.Errorf("the database %s is Leat's own, where leat.publish needs no outbox and no forwarder", conn.Config().Database)
	}
	return fmt.Errorf("the database %s has no outbox: apply the migration that leat outbox sql prints", conn.Config().Database)
}

// extent says whether an outbox's last migration has added the counts and the table for rows that are set aside, and whether this role
// may use that table.
type extent struct{ migrated, readsSetAside, setsAside bool }

const extentSQL = `-- outbox.extent
select t is not null, has_table_privilege(t, 'select') is true, (has_table_privilege(t, 'insert') and has_table_privilege(t, 'select')) is true
from to_regclass('leat.outbox_set_aside') t`

// readExtent is called at each use, because the migration may be applied while a forwarder runs.
func readExtent(ctx context.Context, db querier) (e extent, err error) {
	err = db.QueryRow(ctx, extentSQL).Scan(&e.migrated, &e.readsSetAside, &e.setsAside)
	return e, err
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
