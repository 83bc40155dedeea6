-- Last part of the conversion from format 1 to format 2 (format1.go): all objects exist, and
-- the new columns get their values.

update leat.channels set plain = plain; -- the trigger computes it

alter table leat.checkpoint_runs replica identity full; -- a publication for all tables demands one
update leat.checkpoint_runs r set cause = e.data from leat.events e where r.state = 3 and e.position = r.delivery;

-- Format 1 looked up the response to a duplicate in the log. The copies of a publish have its time.
with arrivals as (
    select e.position as origin, e.position as id, e.at, null as target, e.channel_id, e.stream_offset
    from leat.dedup d
    join leat.events e on e.position = d.message_id
    join leat.channels c on c.id = e.channel_id and c.kind <> 'exchange'
    union all
    select i.origin, i.id, e.at, c.name, e.channel_id, e.stream_offset + i.n - 1
    from leat.events e
    join leat.channels c on c.id = e.channel_id
    cross join lateral unnest(e.message_ids, e.origin_ids) with ordinality i (id, origin, n)
    join leat.dedup d on d.message_id = i.origin
    join leat.events o on o.position = i.origin and o.at = e.at
    where e.origin_ids is not null and e.position > (select min(message_id) from leat.dedup)
), dead as (
    select unnest(e.message_ids) as id, e.at
    from leat.events e
    where e.kind = 'message.dead_lettered' and e.message_ids is not null and e.position > (select min(message_id) from leat.dedup)
), answers as (
    select a.origin, jsonb_agg(jsonb_build_object('target', a.target, 'channel_id', a.channel_id, 'dead', x.id is not null,
        'stream_offset', a.stream_offset) order by a.id) as answer
    from arrivals a
    left join dead x on x.id = a.id and x.at = a.at
    group by a.origin
)
update leat.dedup d
set answer = a.answer,
    digest = sha256(convert_to(format('%s %s %s %s%s%s', octet_length(m.k), octet_length(m.t), octet_length(m.h), m.k, m.t, m.h), 'UTF8') || e.payload)
from leat.events e
left join answers a on a.origin = e.position
cross join lateral (
    select e.routing_key, coalesce(e.content_type, 'application/json'), (coalesce(e.headers, '{}') - '{traceparent,tracestate}'::text[])::text
) m (k, t, h)
where e.position = d.message_id;

-- The last event of a republish now holds its whole state.
insert into leat.events (kind, channel_id, actor, data)
select case when r.finished then 'republish.finished' else 'republish.advanced' end::leat.event_kind, r.target_id, 'leat',
       jsonb_strip_nulls(to_jsonb(r))
from leat.republishes r
order by r.id;

-- The statistics now include queue depths, so they read the log again. Minutes that have left
-- the log are kept.
truncate leat.pending_messages;
delete from leat.channel_minutes m where m.minute >= (select date_trunc('minute', e.at) from leat.events e order by e.position limit 1);
update leat.projections
set position = coalesce((select b.first_position - 1 from leat.log_begin b), 0), failed_position = null, failed_at = null, error = null
where name = 'statistics';

create or replace view leat_core.queue_messages as
select channel, message_id, origin_message_id, routing_key, priority, state, attempts, delivery, due_at, expires_at, owner, reason, died_at
from leat.queue_messages;

do $$
declare
    name      text;
    statement text;
begin
    foreach name in array '{dead_letters,queue_messages}'::text[] loop
        for statement in
            select format('grant %s %s on leat.%I to %s %s', a.privilege_type, g.columns, name,
                case when a.grantee = 0 then 'public' else a.grantee::regrole::text end, case when a.is_grantable then 'with grant option' end)
            from (
                select c.relacl, null from pg_class c where c.oid = ('leat_core.' || name)::regclass
                union all
                select t.attacl, format('(%I)', t.attname) from pg_attribute t where t.attrelid = ('leat_core.' || name)::regclass
            ) g (acl, columns)
            cross join aclexplode(g.acl) a
        loop
            execute statement;
        end loop;
        begin
            execute format('drop view leat_core.%I', name);
        exception when dependent_objects_still_exist then
            execute format('comment on view leat_core.%I is %L', name, 'The columns of format 1, for the objects that depend on them.');
        end;
    end loop;

    if (select c.relpersistence from pg_class c where c.oid = 'leat.queue_runs'::regclass) = 'p' then -- --durable-views
        alter table leat.lanes set logged;
        alter table leat.queue_sizes set logged;
    end if;
end
$$;

delete from leat.schema_versions where version_id > 7;
