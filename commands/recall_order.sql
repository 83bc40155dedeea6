-- The copies of a recall join the end of a FIFO queue, so they are processed after the newer messages of their keys, and a key
-- would end on a stale message. These functions find those newer messages, and plan the recall in the order of the queue.
--
-- A message's place in that order is the ID with which it first entered the queue. Its later runs and corrections have the same place.

-- Returns the runs of messages with the wanted keys that have entered a FIFO queue from the position low on. A run takes effect if it
-- was acked, or if it will be delivered without an operator's help. Erased messages have lost their keys, and are not found.
create function leat_core.key_runs(queue integer, wanted text[], low bigint)
returns table (id bigint, key text, place bigint, first_run bigint, takes_effect boolean)
language plpgsql stable set plan_cache_mode = force_custom_plan as $$ -- otherwise runs under its callers' settings
#variable_conflict use_column
declare
    high         bigint := (select s.last_value + 1 from leat.position_seq s);
    search_range record;
    batch        record;
    ids          bigint[];
    keys_of_ids  text[];
    sorted       bigint[];
begin
    if wanted = '{}' then
        return;
    end if;
    for search_range in -- the key index lacks the empty key
        select * from leat_core.index_ranges(array(select leat_core.key_term(k) from unnest(wanted) k), low, high) where '' <> all (wanted)
        union all
        select low, high, null where '' = any (wanted)
    loop
        select array_agg(m.id) as ids, array_agg(m.key) as keys into batch
        from leat.events e
        cross join lateral (
            select e.position, e.position, coalesce(e.routing_key, '') where e.kind = 'message.published'
            union all
            select i.id, i.origin, coalesce(e.routing_key, i.key, '')
            from rows from (unnest(e.message_ids), unnest(e.origin_ids), jsonb_array_elements_text(e.data -> 'keys')) i (id, origin, key)
            where e.kind = 'message.copied'
        ) m (id, origin, key)
        where e.position between search_range.first and search_range.last and (search_range.positions is null or e.position = any (search_range.positions))
          and e.channel_id + 0 = queue and case when m.key = any (wanted) then m.key <> '' or leat_core.has_payload(m.origin) end;
        ids := ids || batch.ids;
        keys_of_ids := keys_of_ids || batch.keys;
    end loop;
    sorted := array(select unnest(ids) order by 1);

    return query
    with skipped as materialized (
        select unnest(d.ids) as id
        from leat.queue_runs d
        left join leat.circuits c on c.channel_id = d.channel_id and c.routing_key = d.routing_key
        where d.channel_id = queue and d.state = $DEAD and d.fifo and d.routing_key = any (wanted) and leat_core.dead_kind(d, c) = 'skipped'
    )
    select m.id, m.key, f.entered, f.first_run, coalesce(e.kind = 'message.acked', m.id not in (select s.id from skipped s))
    from unnest(ids, keys_of_ids) m (id, key)
    full join leat_core.first_runs(sorted) f on f.id = m.id -- a full join prevents a nested loop plan
    full join leat_core.endings(queue, sorted) e on e.id = m.id;
end
$$;

-- Reports whether the log still has the payload of a published message.
create function leat_core.has_payload(origin bigint) returns boolean
language sql stable as $$
    select exists (select from leat_core.contents_at(array[origin]) c where c.payload is not null)
$$;

-- Returns what remains of a recall with in_order, by place: the rows of leat_core.plan_recall, the selected messages that have left the
-- log, and the newer messages. Those have the verdict newer, and stand for the last run that takes effect. A message is newer if it is
-- not copied for its own sake, and either follows a message of its key that is still to be copied, or was overtaken by a copy.
--
-- Once the selection is done, the caller can name the keys that it has copied last. Then only their recent messages are read.
create function leat_core.plan_in_order(r leat.republishes, ids bigint[], last_keys text[])
returns table (place bigint, id bigint, first_run bigint, verdict text, waits_in integer[], acked_by text, acked_at timestamptz, key text)
language plpgsql set search_path = '' set enable_seqscan = off set enable_bitmapscan = off set jit = off
set plan_cache_mode = force_custom_plan as $$
#variable_conflict use_column
declare
    passed    bigint := r.after_id;
    log_begin bigint := coalesce((select b.first_position from leat.log_begin b), 1);
begin
    perform leat_core.need_views();
    r.next := r.first;
    r.after_id := 0;
    return query
    with selected as materialized (
        select m.id, m.origin, coalesce(m.key, '') as key, m.bytes, m.acked_by, m.acked_at
        from leat_core.republished(r, r.last, null, ids) m
        where m.wanted and last_keys is null
    ), planned as materialized (
        select s.*, f.entered as place, f.first_run, p.verdict, p.waits_in
        from selected s
        full join (select * from leat_core.plan_recall(r, ids) where last_keys is null) p on p.id = s.id -- a full join prevents a nested loop plan
        full join leat_core.first_runs(array(select x.id from selected x)) f on f.id = s.id
    ), copied as materialized ( -- the verdicts of the places that are done have changed since
        select p.id, p.key, p.place, p.first_run
        from planned p
        where (p.place <= passed or p.verdict is null or p.verdict = 'recalled' and r.skip_recalled is null)
          and case when p.bytes is not null or p.key <> '' and p.origin >= log_begin then true else leat_core.has_payload(p.origin) end
    ), runs as (
        select u.*,
            bool_or(u.is_copied) over (partition by u.place) as place_is_copied,
            min(u.place) filter (where u.place > passed and u.is_copied) over of_key as next_copied,
            min(u.place) filter (where u.place > passed and u.takes_effect) over of_key as next_place,
            max(u.id) filter (where u.place <= passed and u.id > greatest(r.id, u.place)) over of_key as last_copy
        from (
            select c.*, false as takes_effect, true as is_copied from copied c
            union all
            select k.*, false
            from leat_core.key_runs(r.source_id, coalesce(last_keys, array(select distinct c.key from copied c)),
                greatest((select min(c.place) from copied c), passed)) k
        ) u
        window of_key as (partition by u.key)
    ), newer as (
        select distinct on (u.place) u.place, u.id, u.first_run, u.key
        from runs u
        where u.takes_effect and not u.place_is_copied and (u.place > u.next_copied or u.next_place < u.last_copy)
        order by u.place, u.id desc
    )
    select m.*
    from (
        select distinct on (a.id) a.*
        from (
            select p.place, p.id, p.first_run, p.verdict, p.waits_in, p.acked_by, p.acked_at, p.key from planned p
            union all
            select n.place, n.id, n.first_run, 'newer', null, null, null, n.key from newer n
        ) a
        where a.place > passed
        order by a.id, a.verdict is distinct from 'newer'
    ) m
    order by 1, 2;
end
$$;

-- Returns the plan of the page that ends a recall with the newer messages: those of the given keys that its copies have overtaken.
-- It stops the publishers of these keys until the transaction ends, or this page could overtake further messages.
create function leat_core.plan_last_page(r leat.republishes, queue leat.channels, keys text[], timeout_ms integer) returns jsonb
language plpgsql as $$ -- runs under its callers' settings
declare
    before text := current_setting('lock_timeout');
begin
    perform set_config('lock_timeout', timeout_ms || 'ms', true);
    perform leat_core.take_append_locks(array(
        select leat_core.append_lock(queue.id, k) from unnest(keys) k
        union
        select leat_core.append_lock(queue.id, '') where queue.limit_messages + queue.limit_bytes > 0
        order by 1), true);
    perform set_config('lock_timeout', before, true);
    return (
        select coalesce(jsonb_object_agg(p.id, jsonb_build_object('place', p.place, 'verdict', p.verdict)), '{}')
        from leat_core.plan_in_order(r, null, keys) p);
end
$$;

-- Returns the messages of a page of such a plan, like leat_core.republished.
create function leat_core.planned_page(r leat.republishes, plan jsonb)
returns table (place bigint, id bigint, origin bigint, key text, headers jsonb, priority smallint, acked_by text, acked_at timestamptz, bytes integer,
    due_at timestamptz, expires_at timestamptz, wanted boolean)
language sql stable as $$
    select (p.value ->> 'place')::bigint, p.key::bigint, a.origin, a.key, a.headers, a.priority,
        p.value ->> 'ackedBy', (p.value ->> 'ackedAt')::timestamptz, a.bytes, a.due_at, a.expires_at, true
    from jsonb_each(plan) p
    full join leat_core.arrivals(r.source_id, array(select k::bigint from jsonb_object_keys(plan) k order by 1)) a on a.id = p.key::bigint
    order by 1, 2
$$;
