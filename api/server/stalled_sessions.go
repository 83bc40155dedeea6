package server

import (
	"context"
	"log/slog"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
)

// stalledSessionReaper ends sessions whose broker stopped in the middle of a request or a response. PostgreSQL counts them as
// active, so idle_in_transaction_session_timeout does not release their locks.
type stalledSessionReaper struct {
	pool    *pgxpool.Pool
	logger  *slog.Logger
	timeout time.Duration

	stalledSince map[stalledStatement]time.Time // when each statement was first seen stalled; reset if a check misses it
}

type stalledStatement struct {
	PID   int32
	Start time.Time
}

// stalledSessionsSQL finds sessions that are waiting for their client in the middle of a statement. It considers only those
// with this broker's role and application name that hold write locks on Leat's tables.
const stalledSessionsSQL = `-- server.stalledSessions
select a.pid, a.query_start
from leat_core.activity() a
where case
    when (a.datname, a.usename, a.application_name) = (current_database(), session_user, current_setting('application_name'))
        and a.state = 'active' and a.wait_event_type = 'Client'
    then exists (
        select
        from pg_catalog.pg_locks l
        join pg_catalog.pg_class c on c.oid = l.relation
        where l.pid = a.pid and l.mode <> 'AccessShareLock' and c.relnamespace = 'leat'::regnamespace)
    end`

const endStalledSQL = `-- server.endStalled
select leat_core.end_session($1, $2)`

func (f *stalledSessionReaper) check(ctx context.Context) error {
	rows, err := f.pool.Query(ctx, stalledSessionsSQL)
	if err != nil {
		return err
	}
	stalled, err := pgx.CollectRows(rows, pgx.RowToStructByPos[stalledStatement])
	if err != nil {
		return err
	}
	before := f.stalledSince
	f.stalledSince = map[stalledStatement]time.Time{}
	for _, s := range stalled {
		first, seen := before[s]
		if !seen {
			first = time.Now()
		}
		f.stalledSince[s] = first
		if !seen || time.Since(first) < f.timeout {
			continue
		}
		f.logger.Warn("ending a session that holds locks while its broker does not respond", "pid", s.PID, "since", s.Start)
		if _, err := f.pool.Exec(ctx, endStalledSQL, s.PID, s.Start); err != nil {
			return err
		}
	}
	return nil
}
