-- +goose Up

-- A run of a standard queue may hold messages of many routing keys.
alter table leat.queue_runs alter routing_key drop not null, add keys text[];
alter table leat.unplaced alter routing_key drop not null, add keys text[];
alter table leat.checkpoint_runs alter routing_key drop not null, add keys text[];
comment on column leat.queue_runs.routing_key is 'of all messages; null: the run is mixed, see keys. FIFO runs and dead runs are never mixed';
comment on column leat.queue_runs.keys is 'of a mixed run: the routing key of each id';

create or replace view leat.queue_messages as
select c.name as channel,
       i.id as message_id,
       coalesce(r.origins[i.n], i.id) as origin_message_id,
       coalesce(r.routing_key, r.keys[i.n]) as routing_key,
       (9 - r.rank)::smallint as priority,
       case
           when r.state = 1 and r.due_at <= clock_timestamp() then 'ready'
           else (array['ready', 'delayed', 'in_flight', 'dead'])[r.state + 1]
       end as state,
       r.deliveries as attempts,
       case when r.state = 2 then r.delivery end as delivery,
       r.due_at,
       r.expires_at,
       r.owner,
       r.cause ->> 'reason' as reason,
       r.cause ->> 'detail' as detail,
       r.cause ->> 'errorClass' as error_class,
       r.died_at
from leat.queue_runs r
join leat.channels c on c.id = r.channel_id
cross join lateral unnest(r.ids) with ordinality i (id, n);

-- A duplicate is compared with the first message in the log, which its dedup row retains. Ids are
-- only tested for equality, so their index need not pay for the database's collation.
alter table leat.dedup drop digest, alter dedup_id type text collate "C";
comment on column leat.dedup.answer is 'for the response to a duplicate: the targets of copies, and where the message was dead-lettered on arrival; null: neither';

comment on column leat.channels.plain is 'deprecated: a queue or stream without links, limits, named producers or a TTL';

-- Consecutive messages that enter one channel and differ only in id, origin and routing key.
create type leat.parcel as (
    channel_id   integer,
    mode         text,
    run_size     integer,     -- how many of the messages share a run of a standard queue
    first_offset bigint,      -- in a stream
    due_at       timestamptz,
    expires_at   timestamptz,
    priority     smallint,    -- the effective one; null is 0
    death        bigint,      -- the event that dead-lettered the messages on arrival
    actor        text,        -- of copies
    headers      jsonb,       -- of copies: laid over those of their origins
    routing_key  text,        -- null: the keys differ
    keys         text[],
    ids          bigint[],
    origins      bigint[],    -- null: the messages are not copies
    parents      bigint[]     -- null: the same as origins
);

-- The result of leat_core.write_messages. An arrival is a message, or a copy of it, in a queue or stream.
create type leat.written as (
    ids        bigint[],   -- of each new message; of a duplicate, the id of the first message
    statuses   smallint[], -- of each message; null: all are stored
    offsets    bigint[],   -- of each new message of a stream
    notes      text[],     -- of a duplicate: leat.dedup.answer; of a message over a limit: the queue's name
    ns         integer[],  -- of each arrival: the index of its message; may be null if none is a copy or dead
    channels   integer[],  -- of each arrival
    dead       boolean[],  -- of each arrival: an open circuit dead-lettered it; null: none
    target_ids integer[],  -- the channels that links lead to
    names      text[],     -- of target_ids
    stale      boolean     -- the caller's routes were outdated, and the database routed instead
);

-- A waiting run of a FIFO key, as a claim sees it.
create type leat.lane_run as (tid tid, size integer, expired boolean, delayed boolean);

create table leat.route_versions (
    channel_id integer primary key,
    version    bigint not null
);
comment on table leat.route_versions is 'ephemeral: validates the routes that brokers cache. Without its row, a channel is routed in SQL.';
comment on column leat.route_versions.version is 'changes with any link that is reachable from the channel; not a counter, which a restore would repeat';

insert into leat.route_versions
select distinct l.source_id, hashtextextended(now()::text, 0) from leat.links l;

-- Writers of links hold the topology lock, so the walk sees every way to the changed link.
-- +goose StatementBegin
create function leat_core.outdate_routes() returns trigger language plpgsql set search_path = '' set enable_seqscan = off set jit = off as $$
begin
    with recursive sources (id) as (
        select s.id from (values (old.source_id), (new.source_id)) s (id) where s.id is not null
        union
        select l.source_id from sources s cross join lateral (select l.source_id from leat.links l where l.target_id = s.id offset 0) l
    )
    insert into leat.route_versions as v
    select s.id, hashtextextended(extract(epoch from now()) || ' ' || pg_current_xact_id(), 0) from sources s
    on conflict (channel_id) do update set version = excluded.version where v.version <> excluded.version;
    delete from leat.route_versions v
    where v.channel_id = old.source_id and not exists (select from leat.links l where l.source_id = old.source_id);
    return null;
end
$$;
-- +goose StatementEnd
create trigger outdate_routes after insert or update or delete on leat.links for each row execute function leat_core.outdate_routes();
