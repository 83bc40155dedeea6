package queries

import "context"

// The size on disk is apportioned to channels by a sample of about 16 MB.
const keptSpaceSQL = `-- queries.keptSpace
with compacted as materialized (
    select sum(pg_total_relation_size(p.oid)) as bytes, sum(pg_relation_size(p.oid)) as heap, max(p.high) as high
    from leat.partitions p
    join leat.log_begin b on p.high <= b.first_position
), sampled as (
    select s.channel_id, sum(s.bytes) as bytes
    from compacted c
    cross join lateral leat_core.walk($q$
        select e.channel_id, sum(150 + coalesce(pg_column_size(e.payload), 0) + coalesce(pg_column_size(e.message_ids), 0))
        from leat.events e tablesample system ($3)
        where e.position >= $1 and e.position < $2
        group by 1
    $q$, leat_core.parts(0, coalesce(c.high - 1, 0)), least(100, 1.6e9 / nullif(c.heap, 0))::real) s (channel_id integer, bytes bigint)
    group by 1
)
select coalesce(string_agg(format('about %s in %s %s', pg_size_pretty(round(s.bytes)), c.kind, c.name), ', ' order by s.bytes desc), '')
from (
    select s.channel_id, s.bytes / sum(s.bytes) over () * (select c.bytes from compacted c) as bytes
    from sampled s
    order by 2 desc
    limit 5
) s
join leat.channels c on c.id = s.channel_id`

// KeptSpace names the five channels that take most space in compacted partitions, with estimated
// sizes. It returns "" if retention has kept nothing.
func (q *Queries) KeptSpace(ctx context.Context) (text string, err error) {
	err = q.pool.QueryRow(ctx, keptSpaceSQL).Scan(&text)
	return text, wrap(err, "measure the kept events")
}
