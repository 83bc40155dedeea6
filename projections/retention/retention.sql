-- Returns the oldest position that each stream still needs: that of its first message, or of an older origin. It reads
-- only the copies in active partitions and in partitions where a stream begins. With brief, it ignores origins.
create function leat_core.stream_pins(brief boolean default false) returns table (channel_id integer, pin bigint)
language plpgsql stable set search_path = '' set enable_seqscan = off set enable_bitmapscan = off set jit = off as $$
#variable_conflict use_column
declare
    begins int8range[];
begin
    return query
    select s.channel_id, e.position
    from leat.streams s
    join leat.stream_ends h on h.channel_id = s.channel_id and h.next_offset > s.first_offset
    cross join lateral leat_core.stream_event(s.channel_id, s.first_offset) e
    union all -- keys keep their messages from before a gap of the log
    select s.channel_id, k.pin
    from leat.streams s
    cross join lateral (
        select coalesce(k.origin_id, k.message_id) from leat.stream_keys k
        where k.channel_id = s.channel_id and k.stream_offset < s.first_offset and k.message_id > 0
        order by k.stream_offset
        limit 1
    ) k (pin)
    where s.first_offset > 0;
    if brief then
        return;
    end if;
    begins := array(
        select distinct int8range(b.low, b.high)
        from leat.streams s
        cross join lateral (
            select * from leat.stream_spans b where b.channel_id = s.channel_id and b.first_offset < s.first_offset order by b.first_offset desc limit 1
        ) b
        where b.origin is not null);
    return query
    select s.channel_id, b.origin
    from leat.streams s
    join leat.stream_spans b on b.channel_id = s.channel_id and b.first_offset >= s.first_offset and b.origin is not null
    union all
    select c.channel_id, c.pin
    from leat_core.walk($q$
        select e.channel_id, min(o.id)
        from leat.events e, unnest(e.origin_ids) o (id)
        where e.origin_ids is not null and e.position >= $1 and e.position < $2 and (e.stream_offset >= 0) is true
          and e.stream_offset + cardinality(e.message_ids) > (select s.first_offset from leat.streams s where s.channel_id = e.channel_id)
        group by 1
    $q$, begins || leat_core.parts(leat_core.active_from() - 1)) c (channel_id integer, pin bigint);
end
$$;

-- Reports whether a message needs the log below a position. It stops at the first one that does.
create function leat_core.log_is_held(below bigint) returns boolean
language plpgsql set search_path = '' as $$
begin
    lock table leat.views_alive, leat.queue_runs in access share mode;
    perform leat_core.need_views();
    return exists (select from leat_core.stream_pins(true) s where s.pin < below)
        or exists (select from leat.queue_runs r where r.first_id < below or below > any (r.origins))
        or exists (select from leat.unplaced u where u.first_id < below or below > any (u.origins))
        or exists (select from leat.dedup d where d.message_id < below and d.expires_at > clock_timestamp())
        or exists (select from leat_core.stream_pins() s where s.pin < below);
end
$$;

-- Returns everything that pins the log against retention, each with the oldest position that it needs. If the messages
-- argument is true, this includes queued messages, which takes a full scan of leat.queue_runs. Otherwise it returns
-- only the pins that need whole partitions.
create function leat_core.log_pins(messages boolean default true) returns table (what text, channel text, pin bigint)
language plpgsql set search_path = '' set jit = off as $$
begin
    -- The locks come before the snapshot, because a snapshot does not protect from truncate.
    lock table leat.views_alive, leat.queue_runs in access share mode;
    perform leat_core.need_views();
    return query
    select 'messages', c.name, min(least(r.first_id, o.origin))
    from leat.queue_runs r
    join leat.channels c on c.id = r.channel_id
    cross join lateral (select min(o) from unnest(r.origins) o) o (origin)
    where messages
    group by c.id, c.name
    union all
    select 'unplaced', c.name, min(least(u.first_id, o.origin))
    from leat.unplaced u
    join leat.channels c on c.id = u.channel_id
    cross join lateral (select min(o) from unnest(u.origins) o) o (origin)
    where messages
    group by c.id, c.name
    union all
    select 'stream', c.name, min(s.pin)
    from leat_core.stream_pins() s
    join leat.channels c on c.id = s.channel_id and c.deleted_at is null
    where messages
    group by c.id, c.name
    union all
    select 'dedup', c.name, min(d.message_id)
    from leat.dedup d
    join leat.channels c on c.id = d.channel_id
    where messages and d.expires_at > clock_timestamp()
    group by c.id, c.name
    union all
    -- Retain the events that an asynchronous projection has not processed yet, even if it is stopped.
    select 'projection', p.name, p.position + 1
    from leat.projections p
    where p.state <> 'retired'
    union all
    select 'mirror', m.name, m.next
    from leat.mirrors m
    where m.channel_id is null
    union all
    -- A republish needs the events that it has not read yet, and the payloads of their messages.
    -- A recall by acks or ids may need messages of any age. After a day without progress, a republish keeps nothing in the log.
    select 'republish', c.name, min(least(
        case when num_nonnulls(r.acked_by, r.listed) > 0 then coalesce((select b.first_position from leat.log_begin b), 1) when not r.by_offset then r.next end,
        (
            select min(w.pin)
            from leat_core.walk($q$
                select min(least(e.position, (select min(o) from unnest(e.origin_ids) o)))
                from leat_core.events_in($1, $2) e
                where ($3).by_offset and e.channel_id = ($3).source_id and e.stream_offset <= ($3).last
                  and e.stream_offset + coalesce(cardinality(e.message_ids), 1) > ($3).next
                union all
                select min(o.origin)
                from leat.events e, unnest(e.origin_ids) o (origin)
                where not ($3).by_offset and e.channel_id = ($3).source_id and e.kind = 'message.copied' and e.message_ids is not null
                  and e.position >= $1 and e.position < $2
            $q$, case when r.by_offset then leat_core.stream_parts(r.source_id, r.last + 1) else leat_core.parts(r.next - 1, r.last, origin => r.next) end, r) w (pin bigint)
        )))
    from leat.republishes r
    join leat.channels c on c.id = r.source_id
    where not r.finished and r.next <= r.last and r.changed_at > clock_timestamp() - interval '1 day'
    group by c.id, c.name
    union all
    -- Retain the events after the latest checkpoint, because a rebuild replays them.
    select 'checkpoint', null, max(k.position) + 1
    from leat.checkpoints k
    having count(*) > 0;
end
$$;

-- Returns the state of streams, points and circuits at a position of the log. The log.dropped event
-- keeps this state when the log up to the position is dropped. leat_core.fold_streams,
-- leat_core.fold_points, leat_core.point_passes and leat_core.fold_circuits start from it.
create function leat_core.log_base(to_position bigint) returns jsonb
language sql stable set search_path = '' as $$
    select jsonb_build_object(
        'streams', coalesce((select jsonb_agg(to_jsonb(s) - 'bytes') from leat_core.fold_streams(false, to_position) s), '[]'),
        'keyVersions', leat_core.trimmed_versions(to_position),
        'spentVersions', coalesce((select jsonb_agg(to_jsonb(s)) from leat_core.fold_spent() s), '[]'),
        'points', coalesce((select jsonb_agg(to_jsonb(p)) from leat_core.fold_points(to_position) p), '[]'),
        'pointPasses', leat_core.kept_passes(to_position),
        'dedupWindows', coalesce((select jsonb_agg(to_jsonb(w)) from leat_core.dedup_windows(to_position) w), '[]'),
        -- This includes channels that were deleted later, because a query about the past may ask
        -- for their circuits.
        'circuits', coalesce((
            select jsonb_agg(to_jsonb(k))
            from leat_core.fold_circuits(to_position, array(
                select c.id from leat.channels c where c.deleted_at is null
                union
                select x.channel_id from leat_core.rare_log('{channel.deleted}', to_position) x)) k), '[]'))
$$;
