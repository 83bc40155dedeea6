-- Prints one line for each thing that a SQL program can rely on. A later release has to print the same lines.

-- Lists every way to call each public function, with positional or named arguments, along with its result columns and
-- the roles that may call it.
with public as (
    select p.*
    from pg_proc p
    where p.pronamespace = 'leat'::regnamespace
      -- Releases without the leat_core schema keep internal and public functions together, so their README decides
      -- which are public.
      and (to_regnamespace('leat_core') is not null or p.proname = 'make_partitions'
           or strpos(:'readme', 'leat.' || p.proname || '(') > 0 and p.proargtypes[0] <> 'leat.channels'::regtype)
), arguments as (
    select p.oid, a.n, a.name, coalesce(a.mode, 'i') = 'i' as input, format_type(a.type, null) as type
    from public p,
        unnest(coalesce(p.proallargtypes, p.proargtypes::oid[]), p.proargnames, p.proargmodes) with ordinality a (type, name, mode, n)
), calls as (
    select p.*, format('leat.%s(%s)', p.proname, (
        select string_agg(a.name || ' ' || a.type, ', ' order by a.n) from arguments a where a.oid = p.oid and a.n <= given
    )) as call
    from public p, generate_series(p.pronargs - p.pronargdefaults, p.pronargs::integer) given
)
select spelling || ' ' || fact
from calls c,
    unnest(array[c.call, replace(replace(c.call, 'anycompatiblearray', 'bytea[]'), 'anycompatible', 'bytea')]) spelling,
    lateral (
        select 'returns ' || case when c.proretset then 'setof ' else '' end || format_type(c.prorettype, null)
        union all
        select format('returns column %s %s %s', a.n - c.pronargs, a.name, a.type) from arguments a where a.oid = c.oid and not a.input
        union all
        select 'as ' || r.rolname from pg_roles r where r.rolname like 'leat\_%' and has_function_privilege(r.oid, c.oid, 'execute')
    ) f (fact);

-- Lists the columns of the documented relations, and of every relation that the leat_auditor role may read.
select format('leat.%s.%s %s', c.relname, a.attname, format_type(a.atttypid, null))
from pg_class c
join pg_attribute a on a.attrelid = c.oid and a.attnum > 0 and not a.attisdropped
where c.relnamespace = 'leat'::regnamespace
  and (c.relname in ('events', 'queue_messages', 'dead_letters') or has_table_privilege(to_regrole('leat_auditor')::oid, c.oid, 'select'));
