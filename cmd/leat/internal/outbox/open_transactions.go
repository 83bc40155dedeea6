package outbox

import (
	"context"
	"fmt"
	"time"
)

// openTransactions follows the transactions that have written to the outbox, and whose rows nobody else can see yet. Only a
// privileged role could ask when they began, so each is dated by the last look that did not find it.
type openTransactions struct {
	lastLook time.Time            // zero before the first one
	since    map[string]time.Time // by transaction ID: it had not written before; zero if the first look has found it
}

// openTransactionsSQL returns transaction IDs, which a transaction also keeps when it is prepared.
const openTransactionsSQL = `-- outbox.openTransactions
with locks as materialized (select * from pg_catalog.pg_locks)
select array_agg(x.transactionid::text)
from locks l
join locks x on x.virtualtransaction = l.virtualtransaction and x.locktype = 'transactionid' and x.mode = 'ExclusiveLock'
where l.relation = 'leat.outbox'::regclass and l.mode = 'RowExclusiveLock'
  and l.database = (select d.oid from pg_catalog.pg_database d where d.datname = current_database())`

// look returns a time before which no open transaction has written a row, or zero if it cannot tell. now must not be later
// than the call.
func (o *openTransactions) look(ctx context.Context, db querier, now time.Time) (time.Time, error) {
	var ids []string
	if err := db.QueryRow(ctx, openTransactionsSQL).Scan(&ids); err != nil {
		return time.Time{}, fmt.Errorf("look for open transactions: %w", err)
	}
	open, earliest := make(map[string]time.Time, len(ids)), now
	for _, id := range ids {
		since, known := o.since[id]
		if !known {
			since = o.lastLook
		}
		open[id] = since
		if since.Before(earliest) {
			earliest = since
		}
	}
	o.lastLook, o.since = now, open
	return earliest, nil
}
