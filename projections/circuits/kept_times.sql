-- A circuit brings dead letters back by itself, and must deliver them neither early nor late. So in a FIFO queue, the
-- event message.dead_lettered records the due time and the expiry, and the events of a recovery set them again. Messages
-- with different times need separate events, which leat_core.move_runs gets in pages of 500.

-- Returns how many runs with times of their own a circuit moves in one transaction, which takes about a second.
create function leat_core.timed_page() returns integer
language sql immutable as $$
    select 10000
$$;

-- Returns the times that a dead letter keeps, as fields of its event, or null if it has none.
create function leat_core.kept_times(now_ timestamptz, due timestamptz, expires timestamptz) returns jsonb
language plpgsql stable as $$ -- not inlined, so that it costs a publish nothing until it is called
begin
    return nullif(jsonb_strip_nulls(jsonb_build_object('dueAt', case when due > now_ then due end, 'expiresAt', expires)), '{}');
end
$$;

-- Returns an object with the times that a run of dead letters has kept, or null. inferred is that of its circuit.
create function leat_core.times_of(run leat.queue_runs, inferred boolean) returns jsonb
language sql stable as $$
    select case when run.cause ?| '{dueAt,expiresAt}' then run.cause when inferred then leat_core.infer_times(run) end
$$;

-- Reports whether the TTL that a dead letter has kept had ended by some time.
create function leat_core.has_expired(cause jsonb, at timestamptz) returns boolean
language sql stable as $$
    select coalesce((cause ->> 'expiresAt')::timestamptz <= at, false)
$$;

-- Reports whether a run of dead letters is due and has not expired.
create function leat_core.is_timely(run tid, inferred boolean, now_ timestamptz) returns boolean
language plpgsql stable as $$ -- runs under its callers' settings
declare
    times jsonb := (select leat_core.times_of(r, inferred) from leat.queue_runs r where r.ctid = run);
begin
    return ((times ->> 'dueAt')::timestamptz > now_ or (times ->> 'expiresAt')::timestamptz <= now_) is not true;
end
$$;

-- Makes dead letters of the locked runs of a FIFO queue. Returns their new ctids, and the number of messages.
create function leat_core.dead_letter_fifo(queue integer, now_ timestamptz, actor text, data jsonb, runs tid[], out dead tid[], out size bigint)
language plpgsql as $$ -- runs under its callers' settings
declare
    page  record;
    moved record;
begin
    dead := '{}';
    size := 0;
    for page in
        select array_agg(r.tid) as runs, jsonb_object_agg(r.first_id, r.times) filter (where r.times is not null) as times
        from (
            select r.*, count(r.times) over (order by r.first_id) / 500 as n
            from (
                select r.ctid as tid, r.first_id, case when (r.state = $DELAYED or r.expires_at is not null) and not leat_core.is_final(data ->> 'reason')
                    then leat_core.kept_times(now_, case when r.state = $DELAYED then r.due_at end, r.expires_at) end as times
                from leat.queue_runs r
                where r.ctid = any (dead_letter_fifo.runs)
                offset 0
            ) r
        ) r
        group by r.n
        order by r.n
    loop
        moved := leat_core.move_runs(now_, 'message.dead_lettered', queue, actor, page.runs, data => data, times => page.times);
        dead := dead || moved.runs;
        size := size + moved.size;
    end loop;
end
$$;

-- Returns locked dead letters to their FIFO queue. Which times they keep depends on what returns them (by):
--
--   circuit  the circuit itself: all
--   close    a user who closes the circuit: those of held messages. Failed ones start afresh
--   recover  a user who recovers them: only the due times of held messages. The ttl, or else the queue's, counts from there
--
-- The caller has locked the lanes, and admitted the messages to circuits that are not closed.
create function leat_core.recover_fifo(queue integer, now_ timestamptz, actor text, runs tid[], by text,
    ttl interval default null, data jsonb default null, out ids int8multirange, out size bigint)
language plpgsql as $$ -- runs under its callers' settings
declare
    queue_ttl interval := (select nullif(c.message_ttl, '0') from leat.channels c where c.id = queue);
    page      record;
    moved     record;
begin
    ids := '{}';
    size := 0;
    for page in
        select array_agg(r.tid) as runs, jsonb_object_agg(r.first_id, jsonb_build_object('dueAt', r.due)) filter (where r.due > now_) as dues,
            jsonb_object_agg(r.first_id, jsonb_build_object('expiresAt',
                coalesce(case when by <> 'recover' then (r.times ->> 'expiresAt')::timestamptz end, r.due + r.new_ttl)))
                filter (where r.times is not null) as expiries, r.new_ttl
        from (
            select r.*, greatest(now_, (r.times ->> 'dueAt')::timestamptz) as due, count(r.times) over (order by r.first_id) / 500 as n
            from (
                select r.ctid as tid, r.first_id, case when by = 'circuit' or r.cause ->> 'reason' = 'circuit_open' then
                    leat_core.times_of(r, (select c.inferred from leat.circuits c where c.channel_id = queue and c.routing_key = r.routing_key)) end as times,
                    case when by = 'recover' or by = 'close' and r.cause ->> 'reason' <> 'circuit_open' then coalesce(ttl, queue_ttl) end as new_ttl
                from leat.queue_runs r
                where r.ctid = any (recover_fifo.runs)
                offset 0
            ) r
        ) r
        group by r.n, r.new_ttl
        order by r.n, r.new_ttl
    loop
        moved := leat_core.move_runs(now_, 'message.recovered', queue, actor, page.runs, expires => now_ + page.new_ttl, data => data, times => page.expiries);
        ids := ids + moved.ids;
        size := size + moved.size;
        if page.dues is not null then
            perform leat_core.move_runs(now_, 'message.altered', queue, actor,
                array(select r.ctid from leat.queue_runs r where r.ctid = any (moved.runs) and page.dues ? r.first_id::text),
                data => '{"kept": true}', times => page.dues);
        end if;
    end loop;
end
$$;
