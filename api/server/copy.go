package server

import (
	"context"
	"errors"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"leat/eventstore/pgsession"
)

// copyMarkSQL returns whether an operator has marked the database, which has not been taken over since, and whether that was
// after the server's start. It runs before the upgrade, so it reads newer columns through JSON.
const copyMarkSQL = `-- server.copyMark
select e.position is not null, coalesce(e.at > pg_postmaster_start_time(), false)
from leat.home h
left join leat.events e on e.position = (to_jsonb(h) ->> 'copied')::bigint
    and (to_jsonb(h) ->> 'needs_takeover')::boolean
    and e.data #>> '{from,cluster}' = '0'`

const markCopySQL = `-- server.markCopy
update leat.home set cluster = 0`

// markCopy makes the first restore check treat the database like a restored dump. It comes before the upgrade, which would
// lock out the brokers of a database that was named by mistake.
//
// The brokers of one copy share a mark. But a marked database may itself have been restored since, so the first broker
// after a start of the server marks it again.
func markCopy(ctx context.Context, config Config) error {
	pool, err := pgsession.Open(ctx, config.DirectURL)
	if err != nil {
		return err
	}
	defer pool.Close()
	if err := checkSameDatabase(ctx, config, pool); err != nil {
		return err
	}
	var marked, sinceStart bool
	err = pool.QueryRow(ctx, copyMarkSQL).Scan(&marked, &sinceStart)
	if e, ok := errors.AsType[*pgconn.PgError](err); errors.Is(err, pgx.ErrNoRows) || ok && e.Code == "42P01" { // undefined table
		return errors.New("no broker has ever served this database: restore a backup into it first")
	} else if err != nil || sinceStart {
		return err
	}
	switch served, err := isServed(ctx, pool, false, nil); {
	case err != nil || served && marked:
		return err
	case served:
		return errors.New("other brokers are serving this database, so it may be the original: check the URL, or stop them first")
	}
	_, err = pool.Exec(ctx, markCopySQL)
	return err
}
