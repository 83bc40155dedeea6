-- Says what the readers of a point would get if its partitions moved from the offsets before to the offsets after.
--
--   again     how many messages they get once more
--   missed    how many they never get
--   exact     false: a filter or a group decides, and the range is too long to read. Then both numbers are upper bounds
--   upcoming  the offsets of the first few messages that they get, as far as these follow closely
create function leat_core.reset_effect(stream text, point text, before bigint[], after bigint[],
    out again bigint, out missed bigint, out exact boolean, out upcoming bigint[])
language plpgsql set search_path = '' set enable_seqscan = off set jit = off as $$
declare
    channel  record := leat_core.find_start(stream);
    p        leat.points := (select t from leat.points t where t.channel_id = channel.channel_id and t.name = point);
    moved    record;
    uniform  boolean; -- the offsets alone tell the numbers
    examined integer;
begin
    before := array(select greatest(b, channel.first_offset) from unnest(before) b);
    select min(least(m.b, m.a)) as low, max(greatest(m.b, m.a)) as high,
        range_agg(int8range(least(m.b, m.a), m.b)) as back, range_agg(int8range(m.b, greatest(m.b, m.a))) as ahead
    into moved
    from unnest(before, after) m (b, a)
    where m.b <> m.a;
    uniform := p.match is null and before[1] = all (before) and after[1] = all (after);
    examined := case when uniform or moved.low is null then 0 else least(moved.high - moved.low, 10000) end;
    exact := uniform or moved.low is null or examined = moved.high - moved.low;
    select count(*) filter (where m.stream_offset >= after[k.n] and m.stream_offset < before[k.n]),
        count(*) filter (where m.stream_offset >= before[k.n] and m.stream_offset < after[k.n])
    into again, missed
    from leat_core.matching_messages(p.channel_id, p.match, coalesce(moved.low, 0), examined) m
    cross join lateral (select 1 + case when p.partitions = 1 then 0 else leat_core.partition_of(m.routing_key, p.partitions) end offset 0) k (n);
    again := again + (select coalesce(sum(upper(r) - lower(r)), 0) from unnest(moved.back * int8multirange(int8range(moved.low + examined, null))) r);
    missed := missed + (select coalesce(sum(upper(r) - lower(r)), 0) from unnest(moved.ahead * int8multirange(int8range(moved.low + examined, null))) r);
    upcoming := array(
        select m.stream_offset
        from leat_core.matching_messages(p.channel_id, p.match, (select min(a) from unnest(after) a), case when uniform then 5 else 1000 end) m
        where m.stream_offset >= after[1 + leat_core.partition_of(m.routing_key, p.partitions)]
        order by 1
        limit 5);
end
$$;
