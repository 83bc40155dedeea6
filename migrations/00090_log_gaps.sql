-- +goose Up

-- Each history and lineage asks for the gaps. Parsing a partition's bounds is slow, so this takes those of closed
-- partitions from leat.closed_partitions, as leat_core.open_partitions does.
create or replace view leat.log_gaps as
with attached as (
    select i.inhrelid as oid from pg_catalog.pg_inherits i where i.inhparent = 'leat.events'::regclass
), bounds as (
    select c.low, c.high
    from leat.closed_partitions c
    where (c.partition::oid in (select a.oid from attached a)) is true -- "is true" makes it a hash lookup, whatever the statistics say
    union all
    select p.low, p.high
    from leat.partitions p
    where p.oid = any (array(select a.oid from attached a except select c.partition::oid from leat.closed_partitions c))
)
select g.low, g.high
from (
    select greatest(lag(p.high) over (order by p.low), (select b.first_position from leat.log_begin b), 1) as low, p.low - 1 as high
    from bounds p
) g
where g.low <= g.high;
