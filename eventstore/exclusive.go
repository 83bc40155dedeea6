package eventstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"leat/eventstore/domain"
)

// A pending ACCESS EXCLUSIVE lock blocks all later transactions, so it is requested only when it can be granted almost
// at once.
const (
	exclusiveLockTimeout   = 250 * time.Millisecond
	maxGateLockTimeout     = 4 * time.Second
	lockHolderPollInterval = 50 * time.Millisecond
)

// Transactions are identified by their virtual id, which every role may see. If $3 is a class of advisory locks, the sessions
// that hold one are left out.
const tableLockHoldersSQL = `-- eventstore.tableLockHolders
select l.virtualtransaction,
       'leat.' || min(c.relname),
       coalesce(l.pid, 0),
       current_database(),
       has_table_privilege('pg_catalog.pg_stat_activity', 'select')
from pg_catalog.pg_locks l
join pg_catalog.pg_class c on c.oid = l.relation and c.relnamespace = 'leat'::regnamespace
where l.locktype = 'relation'
  and l.granted
  and l.database = (select d.oid from pg_catalog.pg_database d where d.datname = current_database())
  and l.pid is distinct from pg_catalog.pg_backend_pid()
  and ($1::text[] is null or c.oid = any (select to_regclass(t) from unnest($1::text[]) t))
  and ($2::text[] is null or l.virtualtransaction = any ($2))
  and ($3::integer is null or l.virtualtransaction not in (
      select a.virtualtransaction from pg_catalog.pg_locks a
      where a.locktype = 'advisory' and a.classid = $3::integer::oid and a.mode = 'ShareLock' and a.granted))
group by 1, 3`

// tableLockHolder is a transaction that uses a table.
type tableLockHolder struct {
	Transaction string
	Table       string // one of the tables that the transaction uses
	PID         int
	Database    string
	Visible     bool // the current role may read pg_stat_activity
}

// oldestLockHolderSQL avoids leat_core.activity, because it also runs before a migration, when that may not exist yet.
const oldestLockHolderSQL = `-- eventstore.oldestLockHolder
select u.n - 1, coalesce(a.usename, ''), coalesce(a.application_name, ''), coalesce(a.state, ''), a.xact_start
from unnest($1::integer[]) with ordinality u (pid, n)
left join pg_catalog.pg_stat_activity a on a.pid = u.pid
order by a.xact_start
limit 1`

// tablesInUseError returns an error that identifies the oldest of the open transactions that block an exclusive table lock.
func tablesInUseError(ctx context.Context, pool poolOrTx, open []*tableLockHolder) error {
	var (
		oldest int
		h      Holder
	)
	if open[0].Visible {
		pids := make([]int, len(open))
		for i, u := range open {
			pids[i] = u.PID
		}
		if err := pool.QueryRow(ctx, oldestLockHolderSQL, pids).Scan(&oldest, &h.User, &h.Application, &h.State, &h.Since); err != nil {
			return err
		}
	}
	h.PID = open[oldest].PID
	h.Database = open[oldest].Database
	e := domain.NewError(domain.Busy, "An open transaction uses %s: %s. End it, or wait longer.", open[oldest].Table, &h)
	e.RetryAfter = retryAfterBusy
	return e
}

// Exclusive runs do in a transaction that may take ACCESS EXCLUSIVE locks on the tables. It first waits, without
// requesting a lock, for the transactions that currently use them, so that no others queue behind it. If wait expires,
// the error names the blocking session.
func Exclusive(ctx context.Context, pool *pgxpool.Pool, wait time.Duration, tables []string, do func(pgx.Tx) error) error {
	return withExclusiveLock(ctx, pool, wait, tables, do)
}

// ExclusiveWithGate is like Exclusive, and also succeeds if longer transactions overlap without a gap, provided that they
// lock tables[0], the gate, before the other tables. Each attempt queues for the gate for twice as long as the one before.
func ExclusiveWithGate(ctx context.Context, pool *pgxpool.Pool, wait time.Duration, tables []string, do func(pgx.Tx) error) error {
	next := exclusiveLockTimeout
	return Exclusive(ctx, pool, wait, tables, func(tx pgx.Tx) error {
		timeout := next
		next = min(2*next, maxGateLockTimeout)
		if err := lockGate(ctx, tx, tables, timeout); err != nil {
			return err
		}
		return do(tx)
	})
}

// lockGate locks tables[0], and waits for the users of the other tables without requesting a lock. One of them may have been
// waiting for the gate for almost deadlock_timeout, so PostgreSQL would end a deadlock by aborting it, and not this transaction.
func lockGate(ctx context.Context, tx pgx.Tx, tables []string, timeout time.Duration) error {
	if err := setLockTimeout(ctx, tx, timeout); err != nil {
		return err
	}
	if _, err := tx.Exec(ctx, "lock table "+tables[0]); err != nil {
		return err
	}
	if err := awaitLockHolders(ctx, tx, time.Now().Add(exclusiveLockTimeout), tables, nil); err != nil {
		return err
	}
	return setLockTimeout(ctx, tx, exclusiveLockTimeout)
}

func setLockTimeout(ctx context.Context, tx pgx.Tx, timeout time.Duration) error {
	_, err := tx.Exec(ctx, fmt.Sprint("set local lock_timeout = ", timeout.Milliseconds()))
	return err
}

// poolOrTx is a pool or a transaction.
type poolOrTx interface {
	Begin(ctx context.Context) (pgx.Tx, error)
	Query(ctx context.Context, sql string, args ...any) (pgx.Rows, error)
	QueryRow(ctx context.Context, sql string, args ...any) pgx.Row
}

// withExclusiveLock implements Exclusive. It also accepts a transaction instead of a pool, in which case each attempt to get
// the locks runs in a savepoint.
func withExclusiveLock(ctx context.Context, pool poolOrTx, wait time.Duration, tables []string, do func(pgx.Tx) error) error {
	end := time.Now().Add(wait)
	for {
		if err := awaitLockHolders(ctx, pool, end, tables, nil); err != nil {
			return err
		}
		err := pgx.BeginFunc(ctx, pool, func(tx pgx.Tx) error {
			if err := setLockTimeout(ctx, tx, exclusiveLockTimeout); err != nil {
				return err
			}
			return do(tx)
		})
		if !errors.Is(FromPg(err), &domain.Error{Code: domain.Busy}) {
			return err
		}
		if time.Now().After(end) {
			return cmp.Or(awaitLockHolders(ctx, pool, end, tables, nil), err)
		}
	}
}

// AwaitUnused waits for all transactions that currently use a table in the schema leat. If wait expires, the error
// names the blocking session.
func AwaitUnused(ctx context.Context, pool *pgxpool.Pool, wait time.Duration) error {
	return awaitLockHolders(ctx, pool, time.Now().Add(wait), nil, nil)
}

// awaitLockHolders waits for transactions that use the tables now, but not for later ones.
// Without tables it waits for the users of all tables. It ignores those with a shared advisory lock of exemptClass.
func awaitLockHolders(ctx context.Context, pool poolOrTx, end time.Time, tables []string, exemptClass *int32) error {
	var known []string // ids of the transactions to wait for; nil: all
	for {
		rows, err := pool.Query(ctx, tableLockHoldersSQL, tables, known, exemptClass)
		if err != nil {
			return err
		}
		open, err := pgx.CollectRows(rows, pgx.RowToAddrOfStructByPos[tableLockHolder])
		if err != nil || len(open) == 0 {
			return err
		}
		if known != nil && time.Now().After(end) {
			return tablesInUseError(ctx, pool, open)
		}
		known = []string{}
		for _, u := range open {
			known = append(known, u.Transaction)
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(lockHolderPollInterval):
		}
	}
}
