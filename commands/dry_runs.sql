-- These functions count what a command would change. They lock no message, so a dry run delays nobody.

-- Counts the dead letters of a queue, and those of them that a filter chooses, or message_ids if given. A standard queue has one
-- row. A FIFO queue has rows for the given keys, or else for those with a chosen dead letter: one for each kind (see
-- leat_core.dead_kind) and each value of expires, or one with the kind '' if the key has none.
--
--   open         the circuit of the key is not closed
--   expires      closing the circuit would let them expire, unless it renews their TTL
--   ids          those of message_ids
--   next_expiry  when the TTL of the next held one ends
--   too_new      the circuit was opened since opened_before (leat_core.opened_since)
--   last_named   the last place in the order of the key that one of message_ids has; 0: none
--   first_other  the first place of the others; 0: none, or no message_ids are given
--
-- ends_on_older is that of the key, for a close with except_skipped, after the chosen ones have left for the target.
create function leat_core.count_dead(queue integer, filter leat.dead_filter, message_ids bigint[] default null, keys text[] default null,
    target text default null, except_skipped boolean default true, opened_before timestamptz default null)
returns table (routing_key text, open boolean, kind text, expires boolean, size bigint, chosen bigint, ids bigint[], next_expiry timestamptz,
    ends_on_older boolean, too_new boolean, last_named bigint, first_other bigint)
language plpgsql set search_path = '' set enable_seqscan = off set enable_bitmapscan = off set jit = off as $$
#variable_conflict use_column
declare
    channel leat.channels := leat_core.hold_queue(queue);
    now_    timestamptz := clock_timestamp();
begin
    if target is not null then
        perform leat_core.redrive_target(channel, target);
    end if;
    if message_ids is not null then
        filter.ids := leat_core.id_set(message_ids);
    end if;
    if channel.mode <> 'fifo' then
        return query
        select '', false, '', false, coalesce(sum(cardinality(r.ids)), 0), coalesce(sum(leat_core.count_chosen(r, filter)), 0)::bigint, null::bigint[],
            null::timestamptz, false, false, 0::bigint, 0::bigint
        from leat.queue_runs r
        where r.channel_id = queue and r.state = $DEAD;
        return;
    elsif keys is null then
        keys := array(select distinct r.routing_key from leat.queue_runs r where r.channel_id = queue and r.state = $DEAD and leat_core.count_chosen(r, filter) > 0);
    end if;
    return query
    select k.key, coalesce(c.state <> 'closed', false), coalesce(d.kind, ''), coalesce(d.expires, false), coalesce(d.size, 0), coalesce(d.chosen, 0),
        array(select distinct i from unnest(message_ids) i where d.ids @> i), d.next_expiry, e.ends_on_older,
        leat_core.opened_since(c, opened_before),
        coalesce((select max(leat_core.place_of(i, c.places)) from unnest(message_ids) i where d.ids @> i), 0), coalesce(d.first_other, 0)
    from unnest(keys) k (key)
    cross join lateral leat_core.peek_circuit(queue, k.key) c
    cross join lateral leat_core.ends_on_older(c, leat_core.recovered_kinds(true, except_skipped, false), now_,
        case when target is not null then filter end) e (ends_on_older)
    left join lateral (
        select r.kind, r.expires, sum(cardinality(r.ids)) as size, sum(r.chosen)::bigint as chosen,
            range_agg(leat_core.id_set(r.ids)) filter (where message_ids is not null and r.chosen > 0) as ids,
            min(r.expires_at) filter (where r.kind = 'held' and not r.expires) as next_expiry,
            min(leat_core.place_of((select i from unnest(r.ids) i where not filter.ids @> i limit 1), c.places))
                filter (where message_ids is not null) as first_other
        from (
            select r.ids, leat_core.count_chosen(r, filter) as chosen, leat_core.dead_kind(r, c) as kind,
                coalesce(leat_core.expires_on_close(r.cause, now_), false) as expires, (r.cause ->> 'expiresAt')::timestamptz as expires_at
            from leat.queue_runs r
            where r.channel_id = queue and r.routing_key = k.key and r.state = $DEAD and r.fifo
            offset 0
        ) r
        group by r.kind, r.expires
    ) d on true
    order by k.key;
end
$$;

-- Counts the messages up to an id that leat_core.cancel_key would remove, or leat_core.purge_queue if key is null.
create function leat_core.count_removable(queue integer, key text, upto bigint, out waiting bigint, out held bigint)
language plpgsql set search_path = '' set enable_seqscan = off set enable_bitmapscan = off set jit = off as $$
declare
    channel leat.channels := leat_core.hold_queue(queue);
    filter  leat.dead_filter;
begin
    filter.ids := leat_core.ids_up_to(upto);
    if key is null then
        select coalesce(sum(case when r.ids[cardinality(r.ids)] <= upto then cardinality(r.ids) else leat_core.count_among(r.ids, filter.ids) end), 0)
        into waiting
        from leat.queue_runs r
        where r.channel_id = queue and r.state <= $DELAYED and r.first_id <= upto;
    else
        select coalesce(sum(case when k.last_id <= upto then k.size else (
            select count(*) from leat.queue_runs r, unnest(r.ids, r.keys) m (id, own_key)
            where r.ctid = k.tid and m.id <= upto and coalesce(m.own_key, r.routing_key) = key) end), 0)
        into waiting
        from leat_core.runs_with_key(channel, key, null, null) k
        where k.first_id <= upto;
    end if;
    held := 0;
    if channel.mode = 'fifo' then
        select coalesce(sum(d.chosen), 0) into held
        from leat_core.count_dead(queue, filter, keys => case when key is null then leat_core.blocked_keys(queue, '', null) else array[key] end) d
        where d.open and d.kind = 'held';
    end if;
end
$$;
