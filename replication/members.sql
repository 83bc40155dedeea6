-- Each partition of a replication point has an owner with a lease: the subscription that reads the
-- partition. The lease ends when the owner's broker no longer renews it. A point without a group
-- has one partition, which goes to the newest reader. The members of a group share the partitions
-- evenly: see replication/balance.go. A single-active point is a group even with one partition.

-- Adds a new reader to a point, and makes the point if it does not exist. joined is the number of
-- the reader. The members of a group must have the same key pattern, because each of them commits
-- past the messages that its pattern omits.
create function leat_core.join_point(
    stream       text,
    point        text,
    partitions   integer,
    kind         text,
    start_offset bigint,
    start_time   timestamptz,
    known_epoch  bigint,
    actor        text,
    member       text,
    broker       text,
    lease_time   interval,
    pattern      text default '',
    first_joined bigint default null, -- on a reconnect, the reader number from the first join
    hands_over   boolean default false, -- the reader can work as a standby, so a point that it creates is single-active
    reconnects   boolean default false, -- start_offset may be past unhandled messages, so no point must be created there
    out channel_id   integer,
    out epoch        bigint,
    out first_offset bigint,
    out end_offset   bigint,
    out created      boolean,
    out shares       integer,
    out generation   bigint,
    out joined       bigint,
    out match        jsonb,
    out grouped      boolean,
    out holds_keys   boolean
)
language plpgsql set search_path = '' set enable_seqscan = off as $$
declare
    group_pattern text; -- the routing key pattern of the other readers
begin
    select d.created, d.channel_id, d.epoch into created, channel_id, epoch
    from leat_core.declare_point(stream, point, partitions, kind, start_offset, start_time, known_epoch, actor, single => hands_over) d;
    if created and reconnects then
        raise exception 'Stream % has no point % any more: it was deleted, or lost in a restore. A new subscription creates it again.',
            stream, point using errcode = 'LE033';
    end if;
    perform leat_core.begin_point(p, stream, actor) from leat.points p where p.channel_id = join_point.channel_id and p.name = point;
    select p.partitions, p.generation, p.match, p.key_pattern, leat_core.is_group(p), leat_core.holds_keys(p)
    into shares, generation, match, group_pattern, grouped, holds_keys
    from leat.points p
    where p.channel_id = join_point.channel_id and p.name = point
    for no key update;
    if not found then
        raise exception 'Stream % has no point %: it was deleted just now.', stream, point using errcode = 'LE033';
    end if;
    perform from leat.point_cursors c where c.channel_id = join_point.channel_id and c.name = point order by c.partition for no key update;
    if group_pattern <> pattern then
        if grouped and exists (
            select from leat.point_cursors c
            where c.channel_id = join_point.channel_id and c.name = point
              and (select e.until from leat_core.lease_end(c.owner, c.leased_until) e) > clock_timestamp()
              and ((c.owner).member <> join_point.member or (c.successor).member <> join_point.member))
        then
            raise exception 'The members of group % read with the key pattern %, not %. Stop them first, or give the point a filter (match) instead.',
                point, coalesce(nullif(group_pattern, ''), '#'), coalesce(nullif(pattern, ''), '#') using errcode = 'LE034';
        end if;
        update leat.points p set key_pattern = pattern where p.channel_id = join_point.channel_id and p.name = point;
    end if;
    joined := nextval('leat.position_seq');
    if not grouped then
        update leat.points p set reader = coalesce(first_joined, joined) where p.channel_id = join_point.channel_id and p.name = point;
    end if;
    -- The reader takes partitions whose lease has ended, and partitions of an earlier reader with
    -- the same name. Without a group, the reader takes the only partition in any case.
    -- A member that reconnects names the epoch. It may still commit what its handlers got on the last connection.
    update leat.point_cursors c
    set owner = row(join_point.member, join_point.broker, joined),
        client = actor,
        client_joined = joined,
        successor = null,
        first_lease = case when grouped and known_epoch is not null and coalesce((c.owner).member, c.last_member) = join_point.member
            then coalesce(c.first_lease, c.lease) end,
        lease = nextval('leat.position_seq'),
        leased_until = clock_timestamp() + lease_time
    where c.channel_id = join_point.channel_id and c.name = point
      and (not grouped or (c.owner).member = join_point.member
        or (select e.until from leat_core.lease_end(c.owner, c.leased_until) e) < clock_timestamp());

    select f.first_offset, f.end_offset into first_offset, end_offset from leat_core.find_start(stream) f;
    -- The partitions of a group have different offsets. Retention may have trimmed the next message
    -- of only one partition. So this checks each partition that the reader has got.
    perform leat_core.find_start(stream, 'offset', c.next_offset)
    from leat.point_cursors c
    where c.channel_id = join_point.channel_id and c.name = point and (c.owner).joined = join_point.joined;
end
$$;

-- Returns the ranges of erased messages among some runs of a stream's offsets. Given a point, it returns none unless that was
-- paused after a position.
--
-- A member of a group has a run for nearly every message. Runs that are at most 16 offsets apart share a read, which is cheaper.
create function leat_core.erased_offsets(channel integer, firsts bigint[], sizes integer[], point text, paused_after bigint)
returns table (first_offset bigint, end_offset bigint)
language sql stable as $$
    select lower(e.offsets), upper(e.offsets)
    from unnest((
        select range_agg(int8range(m.stream_offset, m.stream_offset + 1))
        from (
            select range_agg(int8range(r.first, r.first + r.size)), range_agg(int8range(r.first - 16, r.first + r.size))
            from unnest(firsts, sizes) r (first, size)
        ) a (runs, spans)
        cross join unnest(a.spans) s (span)
        cross join leat_core.stream_contents(channel, lower(s.span) + 16, (upper(s.span) - lower(s.span) - 16)::integer) m
        where m.payload is null and m.own_headers ? 'leat-erased' and a.runs @> m.stream_offset
          and (point is null or exists (
              select from leat_core.rare_events('{point.altered}', array[channel], paused_after) p
              where p.data ->> 'point' = point and p.data ->> 'paused' <> ''))
    )) e (offsets)
$$;
