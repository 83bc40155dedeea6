package eventstore

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/domain"
)

// Holder is a session, or a prepared transaction, that blocks other work.
type Holder struct {
	PID         int // 0 for a prepared transaction
	User        string
	Application string // for a prepared transaction, its name
	Database    string
	State       string
	Since       *time.Time // start of the transaction; nil if the broker's role may not see it
}

// String describes the holder as pg_stat_activity or pg_prepared_xacts shows it.
func (h *Holder) String() string {
	name := fmt.Sprintf("process %d", h.PID)
	if h.PID == 0 {
		name = "prepared transaction"
	}
	var details []string
	for _, d := range []struct{ name, value string }{
		{"user ", h.User}, {"database ", h.Database}, {"application ", h.Application}, {"", h.State},
	} {
		if d.value != "" {
			details = append(details, d.name+d.value)
		}
	}
	if len(details) > 0 {
		name += " (" + strings.Join(details, ", ") + ")"
	}
	if h.Since != nil {
		name += " since " + h.Since.UTC().Format(time.RFC3339)
	}
	return name
}

// oldestOpenAppendSQL finds the open transaction that began appending to the log first. It reads pg_locks: before its first
// append, each transaction takes a shared advisory lock on the log's latest position (leat_core.fence).
const oldestOpenAppendSQL = `-- eventstore.oldestOpenAppend
select coalesce(l.pid, 0),
       coalesce(a.usename, x.owner, ''),
       coalesce(a.application_name, x.gid, ''),
       current_database(),
       coalesce(a.state, case when x.gid is not null then 'prepared' end, ''),
       coalesce(a.xact_start, x.prepared)
from pg_catalog.pg_locks l
cross join lateral (
    select mod(mod($1::bigint, 2147483648) - l.objid::bigint + 2147483648, 2147483648) as distance
) d
left join leat_core.activity() a on a.pid = l.pid
left join pg_catalog.pg_locks t
    on l.pid is null and t.pid is null and t.locktype = 'transactionid' and t.virtualtransaction = l.virtualtransaction
left join pg_catalog.pg_prepared_xacts x on x.transaction = t.transactionid
where l.locktype = 'advisory'
  and l.classid = leat_core.lock_class('fence')
  and l.objsubid = 2
  and l.database = (select d.oid from pg_catalog.pg_database d where d.datname = current_database())
  and d.distance between 1 and 1073741823
order by d.distance desc, a.xact_start
limit 1`

// OpenAppend returns the oldest open transaction that may have appended up to a position.
// It returns nil if there is none.
func (s *Store) OpenAppend(ctx context.Context, to domain.Position) (*Holder, error) {
	rows, err := s.pool.Query(ctx, oldestOpenAppendSQL, to)
	if err != nil {
		return nil, FromPg(err)
	}
	h, err := pgx.CollectExactlyOneRow(rows, pgx.RowToAddrOfStructByPos[Holder])
	if errors.Is(err, pgx.ErrNoRows) {
		return nil, nil
	}
	return h, FromPg(err)
}
