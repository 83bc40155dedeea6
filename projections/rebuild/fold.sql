-- Computes the queue views from the log. Starts with the last checkpoint, and adds all events
-- that the checkpoint does not include. The last event of a message decides its state. Returns a
-- row for each message that a queue holds. In one snapshot, the result must equal the live views.
--
--   count     counts the events that the function reads, in leat.rebuild_seq
--   upto      computes the views as they were at this position; a later checkpoint is not used
--   channels  computes only the views of these channels, even if a channel is deleted now
--
-- The low work_mem makes it spill to temporary files, so that its memory does not grow with the log.
-- The function is in plpgsql so that PostgreSQL plans it for the given arguments. Without upto
-- and channels, the plan is as good as if these parameters did not exist.
create function leat_core.fold(use_checkpoint boolean default true, count boolean default false, upto bigint default null,
    channels integer[] default null) returns table (
    id          bigint,
    channel_id  integer,
    fifo        boolean,
    state       smallint,
    rank        smallint,
    routing_key text,
    deliveries  integer,
    delivery    bigint,
    due_at      timestamptz,
    expires_at  timestamptz,
    owner       text,
    cause       jsonb,
    died_at     timestamptz,
    origin      bigint, -- null: the message is its own origin
    headers     jsonb,  -- these override the headers of the origin
    mark        leat.mark,
    backoff     boolean -- it is delayed in a standard queue, and a failure has set its due time
)
language plpgsql stable set search_path = '' set work_mem = '4MB' set plan_cache_mode = force_custom_plan
-- The planner takes a log that was never analyzed for a small one, and would join it row by row.
set enable_nestloop = off as $$
#variable_conflict use_column
declare
    forgotten int8multirange := leat_core.forgotten(0);
    base      leat.checkpoints;
    parts     int8range[];
    -- Condition appended to the queries on the log.
    chosen    text := ' and e.position >= $1 and e.position < $2 and ($3 is null or e.channel_id = any ($3))'
        || case when fold.count then $q$ and nextval('leat.rebuild_seq') > 0$q$ else '' end;
begin
    select c.* into base
    from leat.checkpoints c
    where fold.use_checkpoint
      and (fold.upto is null or (c.position <= fold.upto and fold.upto >= all (c.included)))
    order by c.position desc
    limit 1;
    base.included := coalesce(base.included, '{}');
    -- A channel has no events before its declaration.
    parts := leat_core.parts(greatest(base.position, 0, (select min(c.epoch) from leat.channels c where c.id = any (fold.channels))), fold.upto);
    return query
    with batches as materialized (
        select e.*
        from leat_core.walk($q$
            select e.position, x.state, x.attempts, e.kind = 'message.delivered', e.due_at, e.expires_at, e.actor, e.at,
                e.kind in ('message.retried', 'message.lease_expired'), -- kinds: fails - message.dead_lettered
                case when x.state = $DEAD then e.data - 'stack' end, e.priority, e.message_ids, e.message_ranges, (e.data ->> 'mark')::leat.mark
            from leat.events e
            join leat.effects x on x.kind = e.kind
            where e.message_ids is not null $q$ || chosen, parts, fold.channels)
            e (position bigint, state integer, attempts integer, delivers boolean, due_at timestamptz, expires_at timestamptz, actor text,
                at timestamptz, fails boolean, cause jsonb, priority smallint, message_ids bigint[], message_ranges int8multirange, mark leat.mark)
        where e.position <> all (base.included)
    ), named as ( -- a row for each message of a batch
        select b.position, b.attempts, b.delivers, b.fails, b.mark, i.id
        from batches b
        cross join lateral unnest(b.message_ids) i (id)
        union all
        select b.position, b.attempts, b.delivers, b.fails, b.mark, i.id
        from batches b
        cross join lateral unnest(b.message_ranges) r
        cross join lateral generate_series(lower(r), upper(r) - 1) i (id)
    ), recovered as materialized ( -- the last recovery resets the attempts and the time to live
        select n.id, max(n.position) as position
        from named n
        where n.attempts is null
        group by n.id
    ), altered as materialized ( -- the last change of each message's priority
        select distinct on (i.id) i.id, b.priority
        from batches b
        cross join lateral unnest(b.message_ids) i (id)
        where b.priority is not null
        order by i.id, b.position desc
    ), touched as materialized (
        select n.id, max(n.position) as last, max(r.position) as recovered,
            sum(n.attempts) filter (where r.position is null or r.position < n.position) as deliveries,
            max(n.position) filter (where n.delivers) as delivery, max(n.position) filter (where n.fails) as failure, max(n.mark) as mark
        from named n
        left join recovered r on r.id = n.id
        group by n.id
    ), known as (
        select e.position as id, null::bigint as origin, e.channel_id, (e.due_at > e.at)::integer as state,
            9 - e.priority as rank, e.routing_key, 0 as deliveries, null::bigint as delivery,
            case when e.due_at > e.at then e.due_at end as due_at, e.expires_at,
            null::text as owner, null::jsonb as cause, null::timestamptz as died_at, null::jsonb as headers, null::leat.mark as mark, false as backoff
        from leat_core.walk($q$
            select e.position, e.channel_id, e.at, e.due_at, e.expires_at, coalesce((e.data ->> 'priority')::integer, e.priority, 0), e.routing_key
            from leat.events e
            where e.kind = 'message.published' and e.stream_offset is null $q$ || chosen, parts, fold.channels)
            e (position bigint, channel_id integer, at timestamptz, due_at timestamptz, expires_at timestamptz, priority integer, routing_key text)
        where not forgotten @> e.position and e.position <> all (base.included)
        union all
        select i.id, i.origin, e.channel_id, (e.due_at > e.at)::integer, 9 - coalesce(e.priority, 0),
            coalesce(e.routing_key, i.key), 0, null, case when e.due_at > e.at then e.due_at end, e.expires_at,
            null, null, null, e.headers, null, false
        from leat_core.walk($q$
            select e.position, e.channel_id, e.at, e.due_at, e.expires_at, e.priority, e.routing_key, e.headers, e.message_ids, e.origin_ids, e.data -> 'keys'
            from leat.events e
            where e.kind = 'message.copied' and e.stream_offset is null $q$ || chosen, parts, fold.channels)
            e (position bigint, channel_id integer, at timestamptz, due_at timestamptz, expires_at timestamptz, priority smallint, routing_key text,
                headers jsonb, message_ids bigint[], origin_ids bigint[], keys jsonb)
        cross join lateral rows from (unnest(e.message_ids), unnest(e.origin_ids), jsonb_array_elements_text(e.keys)) i (id, origin, key)
        where not forgotten @> i.id and e.position <> all (base.included)
        union all
        select i.id, i.origin, r.channel_id, r.state, r.rank, coalesce(r.routing_key, i.key), r.deliveries, r.delivery, r.due_at, r.expires_at,
            r.owner, r.cause, r.died_at, r.headers, r.mark, r.backoff
        from leat.checkpoint_runs r
        cross join lateral unnest(r.ids, r.origins, r.keys) i (id, origin, key)
        where r.checkpoint = base.position
          and (fold.channels is null or r.channel_id = any (fold.channels))
    )
    select k.id, k.channel_id, c.mode = 'fifo',
        (case when b.position is null then coalesce(k.state, $READY) else b.state end)::smallint,
        coalesce(9 - a.priority, k.rank)::smallint, k.routing_key,
        case when t.recovered is null then k.deliveries else 0 end + coalesce(t.deliveries, 0)::integer,
        case when b.state = $DEAD then b.position when coalesce(b.state, $IN_FLIGHT) = $IN_FLIGHT then coalesce(d.position, k.delivery) end,
        case when b.position is null then k.due_at else b.due_at end,
        case when b.state = $DEAD then null when t.recovered is null then k.expires_at else r.expires_at end,
        case when coalesce(b.state, $IN_FLIGHT) = $IN_FLIGHT then case when d.position is null then k.owner else d.actor end end,
        case when b.position is null then k.cause else b.cause end,
        case when b.position is null then k.died_at when b.state = $DEAD then b.at end,
        k.origin, k.headers, greatest(k.mark, t.mark),
        (c.mode <> 'fifo' and case when b.position is null then k.backoff
            else b.state = $DELAYED and b.due_at = coalesce(f.due_at, case when k.backoff then k.due_at end) end) is true
    from known k
    join leat.channels c on c.id = k.channel_id and (c.deleted_at is null or c.id = any (fold.channels)) and c.kind = 'queue'
    left join touched t on t.id = k.id
    left join altered a on a.id = k.id
    left join batches b on b.position = t.last
    left join batches r on r.position = t.recovered
    left join batches d on d.position = t.delivery
    left join batches f on f.position = t.failure and f.fails
    where b.position is null or b.state is not null;
end
$$;
