package eventstore

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/domain"
)

// transactionsSQL groups events into transactions by their rows' xmin, since events store no transaction ID. Rows
// rewritten by a restore, an erasure or the conversion from format 1 have lost their original xmin. Configurations and
// relays append in subtransactions, whose IDs are newer than that of their final event. An erasure does not count as a
// transaction, because a restore applies it whatever position it restores to.
const transactionsSQL = `-- eventstore.transactions
with ahead as materialized ( -- a transaction that begins in the range may end after it
    select coalesce(max(e.position), $2::bigint) as last
    from (
        select e.position
        from leat_core.walk('select e.position from leat.events e where e.position >= $1 and e.position < $2 order by e.position limit 100000',
            leat_core.parts($2), 0, 100000) e (position bigint)
        limit 100000
    ) e
), transactions as (
    select age(p.writer) as age, min(p.first) as first, max(p.last) as last, min(p.earliest) <> max(p.latest) as spread,
           bool_or(p.nested) as nested, bool_or(p.erases) as erases
    from leat_core.walk($q$
        select e.xmin, min(e.position), max(e.position), min(e.at), max(e.at),
               bool_or(e.kind in ('config.applied', 'relay.advanced')), bool_or(e.kind = 'message.erased')
        from leat.events e
        where e.position >= $1 and e.position < $2
          and not (e.kind = 'message.published' and e.payload is null)
          and e.position <> all ($3)
          and not (e.kind = 'message.redriven' and e.position <= coalesce((select f.last_position from leat.format1_log f), 0))
        group by e.xmin
    $q$, leat_core.parts(greatest($1::bigint - 1, (select h.restored from leat.home h)), (select a.last from ahead a)),
        array(select d.position from leat_core.edited_events($1 - 1) d))
        p (writer xid, first bigint, last bigint, earliest timestamptz, latest timestamptz, nested boolean, erases boolean)
    group by 1
), spans as (
    select range_agg(int8range(t.first, t.last)) as spans
    from (
        select case when t.nested then min(t.first) over (order by t.age) else t.first end as first, t.last, (t.spread or t.nested) and not t.erases as counts
        from transactions t
    ) t
    where t.counts and t.first <= $2
)
select min(lower(s.span)), max(upper(s.span))
from (select span, ntile(1000) over (order by span) as tile from spans, unnest(spans) span) s
group by s.tile
order by s.tile`

// Transactions returns the first and last positions of the transactions that begin in a range of
// the log. It leaves out those whose events all have the same time, which identifies them.
// Neighbouring spans are merged so that there are at most 1,000.
func (s *Store) Transactions(ctx context.Context, from, to domain.Position) (spans [][2]domain.Position, err error) {
	err = s.withScanLock(ctx, func(tx pgx.Tx) error {
		rows, err := tx.Query(ctx, transactionsSQL, from, to)
		if err != nil {
			return err
		}
		spans, err = pgx.CollectRows(rows, func(row pgx.CollectableRow) (span [2]domain.Position, err error) {
			err = row.Scan(&span[0], &span[1])
			return span, err
		})
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("list the transactions of the log: %w", FromPg(err))
	}
	return spans, nil
}
