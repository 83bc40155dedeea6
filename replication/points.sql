-- A replication point has a cursor for each partition: the next offset to process. A transaction
-- locks the point first, and then its cursors in the order of partitions. It locks several points
-- in the order of streams and names. Commits lock only cursors.

-- Refuses to put a point at a time in the future: it would skip its backlog, and not wait for that time. The tolerance is for
-- a caller that means "now", and whose clock is a little ahead.
create function leat_core.refuse_future_start(start_time timestamptz) returns void
language plpgsql set search_path = '' set timezone = 'UTC' as $$
begin
    if start_time > clock_timestamp() + interval '5s' then
        raise exception 'from must not be in the future: it is % now. Check the date and the time zone. To skip all messages so far, use latest',
            to_char(clock_timestamp(), 'YYYY-MM-DD"T"HH24:MI:SS"Z"') using errcode = 'LE003', column = 'from';
    end if;
end
$$;

-- Makes a point, or finds an existing one. An existing point keeps its place, and the function
-- ignores kind, start_offset and start_time. It may have been split since the caller was written, so
-- it may have any multiple of partitions, which defaults to 1. If match is null, it may have any filter.
-- With single, a new point of one partition is single-active. A point that was pruned is made only with recreates.
create function leat_core.declare_point(
    stream       text,
    point        text,
    partitions   integer,
    kind         text,
    start_offset bigint,
    start_time   timestamptz,
    known_epoch  bigint,
    actor        text,
    match        jsonb default null,
    recreates    boolean default false,
    single       boolean default false,
    out created    boolean,
    out channel_id integer,
    out epoch      bigint
)
language plpgsql set search_path = '' set enable_seqscan = off as $$
declare
    stream_start record := leat_core.find_start(stream, hold => true);
    existing     leat.points;
    shares       integer := coalesce(partitions, 1);
    rule         jsonb := leat_core.checked_match(match);
    floats_at    bigint;
    made         bigint;
begin
    channel_id := stream_start.channel_id;
    epoch := stream_start.epoch;
    select p.* into existing from leat.points p where p.channel_id = stream_start.channel_id and p.name = point;
    if not found then
        -- Only one transaction at a time can make a point of a stream.
        perform from leat.channels c where c.id = stream_start.channel_id for no key update;
        select p.* into existing from leat.points p where p.channel_id = stream_start.channel_id and p.name = point;
    end if;
    created := existing.name is null;
    if not created then
        -- The reader may have read beyond the committed offset. So an epoch from before a database restore is accepted
        -- only if the reader gives the offset that it has reached, and all earlier messages survived the restore.
        if kind <> 'offset' or not exists (
            select from leat.past_epochs p where p.channel_id = stream_start.channel_id and p.epoch = known_epoch and start_offset <= p.same_below)
        then
            perform leat_core.find_start(stream, 'offset', known_epoch => known_epoch);
        end if;
        if existing.partitions % shares <> 0 then
            raise exception 'Point % of stream % has partitions = %, not %. leat point alter can multiply them.', point, stream, existing.partitions, partitions
                using errcode = 'LE034', column = 'partitions';
        elsif match is not null and existing.match is distinct from rule then
            raise exception 'Point % of stream % has another filter: %.', point, stream, coalesce(existing.match::text, 'none')
                using errcode = 'LE034', column = 'match';
        end if;
        return;
    end if;

    if not recreates then
        perform leat_core.refuse_pruned_point(stream, point);
    end if;
    perform leat_core.refuse_future_start(start_time);
    stream_start := leat_core.find_start(stream, kind, start_offset, start_time, known_epoch);
    floats_at := case when kind = 'earliest' and stream_start.first_offset > 0 then stream_start.first_offset end;
    single := single and shares = 1;
    made := leat_core.append('point.created', channel_id, actor, null,
        jsonb_strip_nulls(jsonb_build_object('point', point, 'partitions', shares, 'next', stream_start.next_offset,
            'floatsAt', floats_at, 'singleActive', nullif(single, false)))
            || case when rule is null then '{}' else jsonb_build_object('match', rule) end);
    insert into leat.points (channel_id, name, partitions, created_at, generation, match, single_active, floats_at)
    select e.channel_id, point, shares, e.at, made, rule, single, floats_at from leat_core.event(made) e;
    insert into leat.point_cursors (channel_id, name, partition, next_offset, committed_at)
    select p.channel_id, p.name, g, stream_start.next_offset, p.created_at
    from leat.points p, generate_series(0, shares - 1) g
    where p.channel_id = stream_start.channel_id and p.name = point;
end
$$;

-- Commits the offsets of many callers, passed as parallel arrays. Each item has the last processed offset of one
-- partition, or of all partitions (-1). An item with a null offset only renews a lease. A reader passes its lease,
-- which is renewed for lease_time. An operator passes no lease, and need not be the reader. A reader that commits from
-- outside its subscription passes its reader number, and the point's generation (which a reset changes) at the time of
-- delivery. If an item has an offset in floors, it moves the cursor only if the cursor is already at or past that
-- offset.
--
-- An item without a lease, generation or reader number is an operator's, and has to cover all partitions. If it passes
-- messages that retention has removed, a second event records them as lost, for leat_core.point_passes.
--
-- The returned code is '' if the commit is valid, even if nothing changes, and otherwise the reason for rejecting it.
-- The function never waits for a cursor that another transaction has locked. Items for such a cursor change nothing,
-- and get the code busy.
create function leat_core.commit_points(
    channels   integer[],
    points     text[],
    partitions smallint[],
    lasts      bigint[],
    epochs     bigint[],
    leases     bigint[],
    actors     text[],
    lease_time interval default null,
    generations bigint[] default null,
    floors     bigint[] default null,
    readers    bigint[] default null
) returns table (item integer, code text, epoch bigint, resume bigint)
language plpgsql set search_path = '' set enable_seqscan = off set plan_cache_mode = force_generic_plan as $$
declare
    held tid[]; -- cursors that this function has locked
    now_ timestamptz;
begin
    select array_agg(c.place) into held
    from (
        select distinct a.channel, a.point, p.partition
        from unnest(channels, points, partitions) a (channel, point, partition)
        join leat.points t on t.channel_id = a.channel and t.name = a.point
        join generate_series(0, t.partitions - 1) p (partition) on a.partition in (p.partition, -1)
    ) a
    cross join lateral ( -- newest row version first, because a long snapshot keeps old ones
        select c.ctid as place
        from leat.point_cursors c
        where c.channel_id = a.channel and c.name = a.point and c.partition = a.partition
        order by c.next_offset desc
        limit 1
        for no key update skip locked
    ) c;
    perform leat_core.fence();
    now_ := clock_timestamp();
    return query
    with asked as materialized (
        select a.n, a.channel, a.point, a.partition, a.last, a.epoch, a.lease, a.actor, a.generation, a.floor, a.reader
        from unnest(channels, points, partitions, lasts, epochs, leases, actors, generations, floors, readers) with ordinality
            a (channel, point, partition, last, epoch, lease, actor, generation, floor, reader, n)
    ), streams as materialized ( -- leat_core.epoch_of is inlined here, because a call is slower
        select c.id,
               coalesce((select max(k.epoch) from leat.epochs k where k.channel_id = c.id), c.epoch) as epoch,
               coalesce((
                   select h.next_offset from leat.stream_heads h
                   where h.channel_id = c.id
                   order by h.next_offset desc
                   limit 1), 0) as end_offset
        from (select distinct a.channel from asked a) a
        join leat.channels c on c.id = a.channel and c.deleted_at is null
    ), cursors as materialized (
        select c.ctid as place, c.* from leat.point_cursors c where c.ctid = any (held)
    ), judged as materialized (
        select a.n, a.channel, a.point, t.partitions, c.partition, c.place, a.last, a.actor, c.next_offset, s.epoch, s.end_offset,
               a.lease = c.lease as renews,
               coalesce(a.lease, a.generation, a.reader) is not null as by_reader,
               case
                   when s.id is null then 'channel_not_found'
                   when t.name is null then 'point_not_found'
                   when p.partition is null then 'point_taken' -- the partition does not exist, so the caller cannot hold its lease
                   when coalesce(a.epoch, s.epoch) <> s.epoch and a.last >= coalesce((
                       select p.same_below from leat.past_epochs p where p.channel_id = a.channel and p.epoch = a.epoch), 0) then 'epoch_changed'
                   when bool_or(c.place is null) over (partition by a.n) then 'busy'
                   when a.lease < t.generation or a.generation <> t.generation then 'point_moved'
                   when a.lease not between coalesce(c.first_lease, c.lease) and c.lease or a.reader <> t.reader then 'point_taken'
                   when a.last >= s.end_offset then 'offset_ahead'
                   when a.last + 1 < c.next_offset or c.next_offset < a.floor then 'commit_behind'
                   else ''
               end as code
        from asked a
        left join streams s on s.id = a.channel
        left join leat.points t on t.channel_id = a.channel and t.name = a.point
        left join lateral generate_series(0, t.partitions - 1) p (partition) on a.partition in (p.partition, -1)
        left join cursors c on c.channel_id = a.channel and c.name = a.point and c.partition = p.partition
    ), settled as materialized (
        select j.channel, j.point, j.partitions, j.partition, j.place,
               max(j.last) filter (where j.code = '' and j.last >= j.next_offset) as last,
               greatest(min(j.next_offset), max(j.last + 1) filter (where j.code = '' and j.by_reader)) as unread,
               bool_or(j.renews) as renewed,
               (array_agg(j.actor order by j.last desc nulls last))[1] as actor
        from judged j
        where j.code in ('', 'commit_behind', 'offset_ahead') -- these results imply a valid lease; the current one is renewed
        group by j.channel, j.point, j.partitions, j.partition, j.place
    ), updated as (
        update leat.point_cursors c
        set next_offset = coalesce(s.last + 1, c.next_offset),
            committed_at = case when s.last is null then c.committed_at else now_ end,
            leased_until = case when s.renewed then now_ + lease_time else c.leased_until end
        from settled s
        where c.ctid = s.place and (s.last is not null or s.renewed)
    ), logged as (
        insert into leat.events (kind, at, channel_id, actor, data)
        select 'point.committed', now_, s.channel, (array_agg(s.actor order by s.last desc))[1],
               jsonb_build_object('point', s.point) || case
                   when s.partitions = 1 then jsonb_build_object('offset', max(s.last))
                   else jsonb_build_object('positions', jsonb_object_agg(s.partition, s.last))
               end
        from settled s
        where s.last is not null
        group by s.channel, s.point, s.partitions
        order by s.channel, s.point
    ), unread as ( -- what operators have committed beyond the readers
        select s.channel, s.point, array_agg(s.unread order by s.partition) as firsts, min(s.unread) as first,
               max(s.last) filter (where s.last >= s.unread) as last,
               min(s.actor) filter (where s.last >= s.unread) as actor
        from settled s
        group by s.channel, s.point
        having bool_or(s.last >= s.unread)
    ), lost as (
        insert into leat.events (kind, at, channel_id, actor, data)
        select 'point.altered', now_, u.channel, u.actor,
               jsonb_build_object('point', u.point, 'outcome', 'lost', 'lostFrom', u.firsts, 'lostBelow', least(s.first_offset, u.last + 1))
        from unread u
        join leat.streams s on s.channel_id = u.channel and s.first_offset > u.first
    )
    -- A commit for all partitions is valid if it is valid for any of them. min() achieves this, because the success
    -- code is the empty string, which sorts first.
    select j.n::integer, min(j.code collate "C"), min(j.epoch),
           case min(j.code collate "C")
               when 'offset_ahead' then min(j.end_offset)
               else min(j.next_offset)
           end
    from judged j
    group by j.n;
end
$$;

-- Returns the data with which a reset or a deletion records the backlog that it leaves: the next offset of each partition,
-- unless all are at the end of the stream. leat_core.point_passes reads it.
create function leat_core.left_behind(channel integer, point text) returns jsonb
language sql stable set search_path = '' set enable_seqscan = off as $$
    select case when min(c.next_offset) < (select e.next_offset from leat.stream_ends e where e.channel_id = channel)
        then jsonb_build_object('behind', jsonb_agg(c.next_offset order by c.partition))
        else '{}' end
    from leat.point_cursors c
    where c.channel_id = channel and c.name = point
$$;

-- Moves all partitions of a replication point to a new offset, and revokes its readers' leases. Their subscriptions end
-- with an error, and they resume at the new offset when they reconnect. If skips is true, the event records that the
-- messages before that offset were skipped on purpose. At the earliest message, the point floats (leat_core.is_floating).
--
-- Only operators skip. Their resets are noted as uncheckedReset beside the failure policy, until a projector has compared its
-- stored offsets with them. Afterwards, a point behind those offsets only means that a commit was lost.
--
-- With forward_only, a point that has passed the offset stays as it is. The event has one offset for all partitions, so the
-- reset is refused if only some have.
create function leat_core.reset_point(
    stream       text,
    point        text,
    kind         text,
    start_offset bigint,
    start_time   timestamptz,
    known_epoch  bigint,
    actor        text,
    skips        boolean default true,
    forward_only boolean default false
) returns void
language plpgsql set search_path = '' set enable_seqscan = off as $$
declare
    stream_start record := leat_core.find_start(stream, kind, start_offset, start_time, known_epoch, true);
    floats       bigint := case kind when 'earliest' then stream_start.next_offset end;
    old_point    leat.points;
    cursors      record;
    noted        jsonb;
    moved        bigint;
begin
    perform leat_core.refuse_future_start(start_time);
    select p.* into old_point from leat.points p where p.channel_id = stream_start.channel_id and p.name = point for update;
    if not found then
        raise exception 'Stream % has no point %.', stream, point using errcode = 'LE033';
    end if;
    -- These locks order every commit either before the reset event or after this transaction.
    perform from leat.point_cursors c where c.channel_id = stream_start.channel_id and c.name = point order by c.partition for update;
    select min(c.next_offset) as lowest, max(c.next_offset) as highest into cursors
    from leat.point_cursors c where c.channel_id = stream_start.channel_id and c.name = point;
    if forward_only and cursors.highest > stream_start.next_offset then
        if cursors.lowest < stream_start.next_offset then
            raise exception 'Some partitions of point % have passed offset %, and would move back. If its readers keep running, pause it first.',
                point, stream_start.next_offset using errcode = 'LE037';
        end if;
        return;
    end if;
    if skips then
        perform leat_core.refuse_reset_before_parked(old_point, stream, stream_start.next_offset);
        noted := old_point.failures || jsonb_build_object('uncheckedReset', jsonb_build_object(
            'from', coalesce((old_point.failures #>> '{uncheckedReset,from}')::bigint, cursors.lowest),
            'count', 1 + coalesce((old_point.failures #>> '{uncheckedReset,count}')::bigint, 0)));
    end if;
    moved := leat_core.append('point.reset', stream_start.channel_id, actor, null, jsonb_build_object('point', point, 'next', stream_start.next_offset,
        'skipsFrom', least(stream_start.next_offset, case when skips then cursors.lowest end))
        || leat_core.left_behind(stream_start.channel_id, point) || jsonb_strip_nulls(jsonb_build_object('floatsAt', floats, 'failures', noted)));
    update leat.points p set generation = moved, floats_at = floats, began_at = null, failures = coalesce(noted, p.failures)
    where p.channel_id = stream_start.channel_id and p.name = point;
    update leat.point_cursors c
    set next_offset = stream_start.next_offset, committed_at = e.at
    from leat_core.event(moved) e
    where c.channel_id = stream_start.channel_id and c.name = point;
    perform leat_core.revoke_leases(old_point, moved);
end
$$;

-- Resets a point to the offset of its read model, unless its generation has changed meanwhile, for example by another
-- reset.
create function leat_core.align_point(stream text, point text, known_generation bigint, place bigint, actor text) returns void
language plpgsql set search_path = '' as $$
declare
    channel integer := (leat_core.find_start(stream, hold => true)).channel_id;
begin
    perform from leat.points p where p.channel_id = channel and p.name = point and p.generation = known_generation for update;
    if found then
        perform leat_core.reset_point(stream, point, 'offset', place, null, null, actor, skips => false);
    end if;
end
$$;

-- Records that a projector can go on after the operators' resets of its point, unless there has been another one meanwhile.
create function leat_core.accept_reset(stream text, point text, known_generation bigint, actor text) returns void
language plpgsql set search_path = '' as $$
declare
    channel integer := (leat_core.find_start(stream, hold => true)).channel_id;
    kept    leat.points;
begin
    update leat.points p set failures = p.failures - 'uncheckedReset'
    where p.channel_id = channel and p.name = point and p.generation = known_generation and p.failures ? 'uncheckedReset'
    returning p.* into kept;
    if found then
        perform leat_core.append('point.altered', channel, actor, null,
            jsonb_build_object('point', point, 'outcome', 'checked', 'paused', kept.paused, 'failures', kept.failures));
    end if;
end
$$;

-- Deletes a point. Returns false if there is none.
create function leat_core.delete_point(stream text, point text, actor text) returns boolean
language plpgsql set search_path = '' as $$
declare
    channel integer := (leat_core.find_start(stream, hold => true)).channel_id;
begin
    perform from leat.points p where p.channel_id = channel and p.name = point for update;
    if not found then
        return false;
    end if;
    perform from leat.point_cursors c where c.channel_id = channel and c.name = point order by c.partition for update;
    perform leat_core.append('point.deleted', channel, actor, null, jsonb_build_object('point', point) || leat_core.left_behind(channel, point));
    delete from leat.points p where p.channel_id = channel and p.name = point;
    return true;
end
$$;
