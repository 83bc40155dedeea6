-- First part of the conversion from format 1 to format 2 (format1.go). Tables that hold data are
-- altered in place, so that the application's grants, views and foreign keys stay attached.

-- Format 2 has no default partition. The old function turns it into a regular one if it has rows.
select leat.make_partitions();
do $$
begin
    if exists (select from leat.events_default) then
        raise exception 'another session is creating partitions' using errcode = 'lock_not_available';
    end if;
end
$$;
drop table leat.events_default;

alter function leat.refuse_change() set schema leat_core;

-- Format 1 let everybody call its functions, and checked table privileges. Roles that could
-- append to the log keep the use of the public functions. The internal functions are dropped.
do $$
declare
    f       record;
    grantee text;
begin
    for f in
        select p.oid::regprocedure as signature,
               p.proname = any ('{publish,publish_batch,poll,ack,nack,extend,release,recover,recover_all,redrive,redrive_all,
                                  open_circuit,close_circuit,declare_link,alter_link,delete_link,sweep,make_partitions}')
                   and 'leat.channels'::regtype <> all (p.proargtypes) as documented
        from pg_proc p
        where p.pronamespace = 'leat'::regnamespace and p.oid::regprocedure::text in (select unnest(s.signatures) from leat.sql_functions s)
    loop
        if not f.documented then
            begin
                execute format('drop routine %s', f.signature);
            exception when dependent_objects_still_exist then
                null; -- the application uses it
            end;
        elsif has_function_privilege('public', f.signature, 'execute') then
            for grantee in
                select r.oid::regrole::text
                from pg_class c
                cross join aclexplode(c.relacl) a
                join pg_roles r on r.oid = a.grantee
                where c.oid = 'leat.events'::regclass and a.privilege_type = 'INSERT'
            loop
                execute format('grant execute on routine %s to %s', f.signature, grantee);
            end loop;
            execute format('revoke execute on routine %s from public', f.signature);
        end if;
    end loop;
end
$$;

-- The log. eventstore/format1.go maps these kinds back when it verifies an old seal.
drop index if exists leat.events_copied, leat.events_circuits, leat.events_points, leat.events_channels,
    leat.events_replays, leat.events_republished, leat.events_late;
alter type leat.event_kind rename value 'replay.started' to 'republish.started';
alter type leat.event_kind rename value 'replay.resumed' to 'republish.resumed';
alter type leat.event_kind rename value 'replay.advanced' to 'republish.advanced';
alter type leat.event_kind rename value 'replay.finished' to 'republish.finished';
drop trigger append_only on leat.events; -- 00001_log.sql creates it again
update leat.events set kind = 'message.redriven' where kind = 'message.recovered' and message_ids is not null and data ? 'to';

-- Both views gain columns in the middle, which takes new views. The old ones are emptied and
-- moved aside, because objects of the application may depend on them.
create or replace view leat.queue_messages as
select null::text as channel, null::bigint as message_id, null::bigint as origin_message_id, null::text as routing_key,
       null::smallint as priority, null::text as state, null::integer as attempts, null::bigint as delivery,
       null::timestamptz as due_at, null::timestamptz as expires_at, null::text as owner, null::text as reason,
       null::timestamptz as died_at;
alter view leat.queue_messages set schema leat_core;
alter view leat.dead_letters set schema leat_core;

drop view leat.fence;
drop table leat.topic_nodes, leat.point_members, leat.point_holders, leat.brokers, leat.lanes;
drop type leat.held, leat.dead_filter;

alter table leat.channels
    drop constraint channels_max_deliveries_check,
    add check (max_deliveries >= 0),
    add plain            boolean not null default false,
    add audited          boolean not null default false,
    add paused           text not null default '',
    add limit_messages   bigint not null default 0 check (limit_messages >= 0),
    add limit_bytes      bigint not null default 0 check (limit_bytes >= 0),
    add overflow         text not null default 'reject' check (overflow in ('reject', 'deadLetterOldest', 'dropOldest')),
    add producers        text[] not null default '{}',
    add publish_rate     double precision not null default 0 check (publish_rate >= 0),
    add delivery_rate    double precision not null default 0 check (delivery_rate >= 0),
    add key_concurrency  integer not null default 0 check (key_concurrency >= 0),
    add message_ttl      interval not null default '0' check (message_ttl >= '0'),
    add max_priority     smallint not null default 9 check (max_priority between 0 and 9),
    add dead_letter_key  text,
    add dead_letter_keep boolean not null default true,
    add delete_after     interval not null default '0' check (delete_after >= '0'),
    add amqp             jsonb,
    add durable_stream   jsonb;
alter table leat.channels alter plain drop default;

alter table leat.links
    drop node_id,
    drop constraint links_match_check,
    add check (match in ('all', 'exact', 'topic', 'headers', 'unmatched')),
    alter pattern type text collate "C";
alter table leat.dedup add answer jsonb;
alter table leat.circuits rename straggling to late_arrivals;

-- The queue read models are rebuilt from the log at the end of the upgrade.
truncate leat.views_alive, leat.queue_runs, leat.unplaced;
alter table leat.views_alive add low_until timestamptz;
alter table leat.queue_runs alter reason type jsonb using null;
alter table leat.queue_runs rename reason to cause;
alter table leat.unplaced alter reason type jsonb using null;
alter table leat.unplaced rename reason to cause;
alter table leat.checkpoint_runs alter reason type jsonb using case when state = 3 then jsonb_build_object('reason', reason) end;
alter table leat.checkpoint_runs rename reason to cause;

alter table leat.stream_heads add closed boolean not null default false;
alter table leat.points add paused text not null default '';
create type leat.reader as (member text, broker text, joined bigint);
alter table leat.point_positions rename to point_cursors;
alter table leat.point_cursors rename constraint point_positions_channel_id_name_fkey to point_cursors_channel_id_name_fkey;
alter table leat.point_cursors
    drop constraint point_positions_pkey,
    add primary key (channel_id, name, partition, next_offset),
    add owner        leat.reader,
    add successor    leat.reader,
    add lease        bigint not null default 0,
    add leased_until timestamptz not null default 'epoch';

alter table leat.channel_minutes add waiting bigint not null default 0, add dead bigint not null default 0;
alter table leat.channel_minutes alter waiting drop default, alter dead drop default;

-- A relay went through the phases 1, 2 and 0. Each phase that is not finished becomes a part.
create type leat.relay_part as (after_transaction xid8, after_offset bigint, last_transaction xid8, last_offset bigint, low bigint, high bigint);
alter table leat.relays add channel_id integer references leat.channels, add parts leat.relay_part[];
update leat.relays r
set channel_id = (select c.id from leat.channels c where c.name = r.channel order by c.deleted_at desc nulls first, c.id desc limit 1),
    max_offset = greatest(max_offset, base_offset),
    parts = case
        when remove then array[
            row('0', 0, null, null, 1, 9223372036854775807)]::leat.relay_part[]
        when phase = 1 then array[
            row(last_transaction, last_offset, '18446744073709551615', 0, floor_offset + 1, base_offset),
            row('0', 0, old_transaction, old_offset, old_max + 1, base_offset),
            row(horizon, 0, null, null, base_offset + 1, 9223372036854775807)]::leat.relay_part[]
        when phase = 2 then array[
            row(last_transaction, last_offset, old_transaction, old_offset, old_max + 1, base_offset),
            row(horizon, 0, null, null, base_offset + 1, 9223372036854775807)]::leat.relay_part[]
        else array[
            row(last_transaction, last_offset, null, null, base_offset + 1, 9223372036854775807)]::leat.relay_part[]
    end;
alter table leat.relays
    alter channel_id set not null,
    alter parts set not null,
    alter max_offset drop default,
    drop channel, drop phase, drop last_transaction, drop last_offset, drop floor_offset, drop base_offset,
    drop old_transaction, drop old_offset, drop old_max, drop horizon;

-- A replay that stopped within the positions next to upto continues at the first event with a
-- message that it has not published.
update leat.replays r
set next = coalesce((
    select min(e.position)
    from leat.events e
    where e.position between r.next and r.upto and e.channel_id = r.source_id and e.kind in ('message.published', 'message.copied')
      and r.after_id < any (coalesce(e.message_ids, array[e.position]))), r.upto)
where r.upto is not null;
alter table leat.replays drop upto;
alter table leat.replays rename to republishes;
alter table leat.republishes rename constraint replays_pkey to republishes_pkey;
alter table leat.republishes rename constraint replays_rate_check to republishes_rate_check;
alter table leat.republishes rename constraint replays_source_id_fkey to republishes_source_id_fkey;
alter table leat.republishes rename constraint replays_target_id_fkey to republishes_target_id_fkey;
