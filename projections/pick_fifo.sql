-- Picks messages of a FIFO queue. Locks a free lane, and reads its runs in a later statement,
-- which sees everything that was committed before the lock. A lane serves only one request, so
-- that a key has only one delivery in flight. When a request has got at least grain messages, the
-- next request gets the next lane.
--
-- If the first message of a key has expired, the function settles this message before the key
-- goes on. An expired message behind others ends what the claim takes from the key.
create function leat_core.pick_fifo(
    queue        integer,
    now_         timestamptz,
    wants        integer[],
    routing_keys text[],
    from_id      bigint,
    grain        integer
) returns leat.pick[]
language plpgsql
set enable_sort = off as $$ -- leat_core.claim sets the rest
declare
    every cursor for
        select l.routing_key, l.head_id
        from leat.lanes l
        where l.channel_id = queue and l.state = 0 and l.head_id >= from_id
        order by l.head_id
        for update skip locked;
    keyed cursor for
        select k.key as routing_key, l.head_id
        from (select distinct u.key from unnest(routing_keys) u (key)) k
        cross join lateral (
            select l.head_id, l.state, l.due_at
            from leat.lanes l
            where l.channel_id = queue and l.routing_key = k.key
            order by l.turn desc
            limit 1
            for update skip locked
        ) l
        where l.state = 0 or (l.state = 1 and l.due_at <= now_);
    source  refcursor;
    channel leat.channels;
    lane    record;
    run     record;
    picks   leat.pick[] := '{}';
    needs   integer[] := wants;
    open    integer[] := array(select generate_subscripts(wants, 1)); -- requests that want more messages
    turn    integer := 1;                                             -- index in open: whose turn it is
    request integer;
    need    integer;
    streak  integer := 0; -- messages that the request got in its turn
    part    integer;
    got     integer;
    stray   boolean;
    empty   text[] := '{}';
    expired tid[];
    budget  integer := 100; -- expired runs that one claim settles; the sweeper settles the others
begin
    if routing_keys is not null then
        open keyed;
        source := keyed;
    else
        open every;
        source := every;
    end if;
    loop
        exit when open = '{}';
        fetch source into lane;
        exit when not found;
        request := open[turn];
        need := needs[request];
        got := 0;
        stray := false;
        loop
            expired := '{}';
            for run in
                select r.ctid as tid, cardinality(r.ids) as size, r.state, r.due_at, r.expires_at,
                    not r.ids <@ (
                        select c.admitted from leat.circuits c
                        where c.channel_id = queue and c.routing_key = lane.routing_key and c.state <> 'closed') as held
                from leat.queue_runs r
                where r.channel_id = queue and r.routing_key = lane.routing_key and r.state <= 1 and r.rank = 9
                  and r.first_id >= case when lane.head_id = 9223372036854775807 then 0 else lane.head_id end
                order by r.first_id
            loop
                if run.expires_at <= now_ then
                    exit when got > 0 or cardinality(expired) >= budget;
                    expired := expired || run.tid;
                    continue;
                end if;
                exit when expired <> '{}';
                if run.held then
                    -- The message was published while the circuit opened. The sweeper moves it to
                    -- the dead letters.
                    stray := true;
                    continue;
                end if;
                exit when run.state = 1 and run.due_at > now_;
                part := least(need - got, run.size);
                picks := picks || row(run.tid, request, 1, part, run.size)::leat.pick;
                got := got + part;
                exit when got = need;
            end loop;
            exit when expired = '{}';
            if leat_core.queues_losing_target(array[queue]) = '{}' then
                select c.* into channel from leat.channels c where c.id = queue;
                perform leat_core.expire_runs(channel, now_, expired);
                budget := budget - cardinality(expired);
            else
                budget := 0;
            end if;
        end loop;
        if stray then
            update leat.circuits c set late_arrivals = true
            where c.channel_id = queue and c.routing_key = lane.routing_key and not c.late_arrivals;
        end if;
        if got = 0 then
            continue when budget = 0; -- the lane may still have an expired message at its head
            empty := empty || lane.routing_key;
        else
            update leat.lanes l
            set turn = default, state = 2, in_flight = got, due_at = null
            where l.ctid = (
                select n.ctid from leat.lanes n
                where n.channel_id = queue and n.routing_key = lane.routing_key
                order by n.turn desc
                limit 1);
            needs[request] := need - got;
            streak := streak + got;
            if need = got then
                open := open[:turn - 1] || open[turn + 1:];
                streak := 0;
            elsif streak >= grain then
                turn := turn + 1;
                streak := 0;
            end if;
            if turn > cardinality(open) then
                turn := 1;
            end if;
        end if;
    end loop;
    close source;
    if empty <> '{}' then
        perform leat_core.free_lanes(now_, array[queue], empty);
    end if;
    return picks;
end
$$;
