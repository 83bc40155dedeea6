-- On a busy stream with retention, the earliest message is gone a moment later. So a point that is reset to it, or created
-- there on a trimmed stream, floats: it has lost nothing and holds nothing back, and begins at the oldest message that
-- the stream has when a reader comes. Retention then waits for that reader for a minute.

-- Reports whether a point floats. Besides a reader, an operator's commit ends that, by moving all cursors.
create function leat_core.is_floating(p leat.points) returns boolean
language plpgsql stable set search_path = '' set enable_seqscan = off as $$
begin
    if p.floats_at is null then
        return false;
    end if;
    return exists (select from leat.point_cursors c where c.channel_id = p.channel_id and c.name = p.name and c.next_offset <= p.floats_at);
end
$$;

-- Moves the partitions that retention has overtaken to the stream's oldest message, but not beyond upto, and logs what they
-- have lost. With floats, the point floats from there. Otherwise a floating point begins there, and any other is left alone.
create function leat_core.move_to_oldest(stream text, point text, actor text, floats boolean, upto bigint default null) returns void
language plpgsql set search_path = '' set enable_seqscan = off as $$
declare
    channel integer := (leat_core.find_start(stream, hold => true)).channel_id;
    oldest  bigint;
    p       leat.points;
    loss    jsonb;
    moved   bigint;
begin
    -- This lock keeps retention away until it can see that it has to wait.
    select least(s.first_offset, upto) into oldest from leat.streams s where s.channel_id = channel for share;
    select t.* into p from leat.points t where t.channel_id = channel and t.name = point for no key update;
    if not found then
        raise exception 'Stream % has no point %.', stream, point using errcode = 'LE033';
    end if;
    perform from leat.point_cursors c where c.channel_id = channel and c.name = point order by c.partition for update;
    if not floats and not leat_core.is_floating(p) then
        return;
    end if;
    select jsonb_build_object('outcome', 'lost', 'lostFrom', jsonb_agg(c.next_offset order by c.partition), 'lostBelow', oldest,
        'positions', jsonb_object_agg(c.partition, oldest - 1) filter (where c.next_offset < oldest))
    into loss
    from leat.point_cursors c
    where c.channel_id = channel and c.name = point
    having min(c.next_offset) < oldest;
    p.floats_at := case when floats then oldest end;
    moved := leat_core.append('point.altered', channel, actor, null,
        jsonb_build_object('point', point, 'floatsAt', p.floats_at) || coalesce(loss, '{"outcome": "placed"}'));
    update leat.points t
    set floats_at = p.floats_at, began_at = case when not floats then clock_timestamp() end
    where t.channel_id = channel and t.name = point;
    update leat.point_cursors c
    set next_offset = oldest, committed_at = e.at
    from leat_core.event(moved) e
    where c.channel_id = channel and c.name = point and c.next_offset < oldest;
end
$$;

-- Lets a point begin if it floats, because its reader has come. A reader that has read without leaving a trace, as in a
-- read-only transaction, passes the first offset that it got.
create function leat_core.begin_point(p leat.points, stream text, actor text, first bigint default null) returns void
language plpgsql set search_path = '' as $$
begin
    if leat_core.is_floating(p) and (first < p.floats_at) is not true then
        perform leat_core.move_to_oldest(stream, p.name, actor, floats => false, upto => first);
    end if;
end
$$;

-- Returns the offset from which retention has to keep a stream for the points that have just begun, or null. first is
-- where the stream begins. The caller has locked the stream's row in an earlier statement.
create function leat_core.held_for_points(channel integer, first bigint) returns bigint
language plpgsql set search_path = '' set enable_seqscan = off as $$
declare
    now_ timestamptz := clock_timestamp();
begin
    return (
        select min(c.next_offset)
        from leat.points p
        join leat.point_cursors c on c.channel_id = p.channel_id and c.name = p.name
        where p.channel_id = channel and p.began_at between now_ - interval '1 minute' and now_ and c.next_offset >= first);
end
$$;
