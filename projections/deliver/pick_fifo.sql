-- Picks messages of a FIFO queue. Locks as many free lanes as seem necessary, and reads their runs in a later
-- statement, which sees everything that was committed before the locks. A lane serves only one request, so that a key
-- has only one delivery in flight. Once a request has the minimum batch size (grain), the next lane goes to the next
-- request. A request with one_per_key takes only the first message of each lane.
--
-- If the first message of a key has expired, it is dropped or dead-lettered before the following ones are picked. If a
-- later message has expired, only those before it are picked. After a mass expiry, a claim does that for only a few keys. It passes
-- the others without locking them, because the sweeper needs their lanes.
--
-- suspect_probes lists the probes of keys whose previous probe has failed, or is null.
create function leat_core.pick_fifo(
    queue        integer,
    now_         timestamptz,
    wants        integer[],
    routing_keys text[],
    from_id      bigint,
    grain        integer,
    one_per_key  boolean[],
    out picks          leat.pick[],
    out suspect_probes bigint[]
)
language plpgsql
set enable_sort = off as $$ -- leat_core.claim provides the other planner settings
declare
    total           integer := 0; -- messages that the requests still want
    largest_request integer := 0; -- the most messages that a request takes from one lane
    every cursor for
        select l.ctid as tid, l.routing_key, l.head_id, case when largest_request = 1 then 1 else (
            select sum(r.size) from (select w.size from leat_core.lane_runs(queue, l.routing_key, l.head_id) w limit largest_request) r) end as estimated
        from leat.lanes l
        where l.channel_id = queue and l.state = $LANE_READY and l.head_id >= from_id
        order by l.head_id
        for update skip locked;
    keyed cursor for
        select l.tid, k.key as routing_key, l.head_id, largest_request::bigint as estimated
        from (
            -- The oldest key goes first here too, so that a backlog of one cannot starve the others.
            select d.key
            from (select distinct u.key from unnest(routing_keys) u (key)) d
            order by case when cardinality(routing_keys) > 1 then (
                select l.head_id from leat.lanes l where l.channel_id = queue and l.routing_key = d.key order by l.turn desc limit 1) end
        ) k
        cross join lateral (
            select l.ctid as tid, l.head_id, l.state, l.due_at
            from leat.lanes l
            where l.channel_id = queue and l.routing_key = k.key
            order by l.turn desc
            limit 1
            for update skip locked
        ) l
        where l.state = $LANE_READY or (l.state = $LANE_WAITING and l.due_at <= now_);
    source          refcursor;
    passing         boolean := false; -- the source leaves out the keys whose first message has expired
    lane            record;
    run             leat.lane_run;
    keys            text[];   -- the FIFO keys locked in this iteration
    heads           bigint[];
    tids            tid[];    -- ctids of the locked leat.lanes rows; null once expiring messages has moved them
    estimated       integer;  -- estimated number of messages of the locked FIFO keys
    expired_keys    text[];   -- FIFO keys whose first messages have expired
    behind          bigint[];
    expired         tid[];
    budget          integer := 100; -- most rows of expired messages to handle in one call; the sweeper does the rest
    needs           integer[] := wants;
    open            integer[] := leat_core.series(cardinality(wants)); -- requests that want more messages
    turn            integer := 1;                                      -- the request being served, as an index into the array open
    request         integer;
    streak          integer := 0; -- messages that the request got in its turn
    part            integer;
    got             integer;
    served          tid[];
    counts          integer[];
    empty           text[];
    due             timestamptz;
begin
    picks := '{}';
    for n in 1 .. cardinality(wants) loop
        total := total + wants[n];
        largest_request := greatest(largest_request, case when one_per_key[n] then 1 else wants[n] end);
    end loop;
    if routing_keys is not null then
        open keyed;
        source := keyed;
    else
        open every;
        source := every;
    end if;
    while total > 0 loop
        if budget = 0 and expired_keys is null and routing_keys is null and not passing then
            passing := true;
            close source;
            open source for
                select l.ctid as tid, l.routing_key, l.head_id, largest_request::bigint as estimated
                from leat.lanes l
                where l.channel_id = queue and l.state = $LANE_READY and l.head_id >= from_id and (l.ctid = any (served)) is not true
                  and (select r.expires_at <= now_ from leat_core.lane_runs(queue, l.routing_key, l.head_id) r limit 1) is not true
                order by l.head_id
                for update skip locked;
        end if;
        keys := expired_keys;
        heads := behind;
        tids := null;
        estimated := case when expired_keys is null then 0 else total end;
        while estimated < total loop
            fetch source into lane;
            exit when not found;
            keys := keys || lane.routing_key;
            heads := heads || lane.head_id;
            tids := tids || lane.tid;
            estimated := estimated + least(coalesce(lane.estimated, 0), largest_request);
        end loop;
        exit when keys is null;
        expired_keys := null;
        behind := null;

        for lane in
            select k.key, k.head, c.admitted, c.probe, c.probe_failed, c.places, array(
                select row(r.tid, r.size, r.expires_at <= now_, r.due_at > now_)::leat.lane_run
                from leat_core.lane_runs(queue, k.key, k.head) r
                limit largest_request + case when budget < 100 then budget else 0 end) as runs,
                coalesce(k.tid, (
                    select l.ctid from leat.lanes l where l.channel_id = queue and l.routing_key = k.key order by l.turn desc limit 1)) as tid
            from (select unnest(keys) as key, unnest(heads) as head, unnest(tids) as tid) k
            left join lateral (
                select case when c.state <> 'closed' then c.admitted end as admitted, case when c.state = 'half_open' then c.message_id end as probe,
                    c.probe_failed, c.places
                from leat.circuits c
                where c.channel_id = queue and c.routing_key = k.key
                  and exists (select from leat.circuits o where o.channel_id = queue) -- shortcut: evaluated only once, and most queues have no circuit rows
                limit 1
            ) c on true
        loop
            if lane.admitted is not null then
                lane.places := (leat_core.circuit_of(queue, lane.key)).places; -- after an upgrade, they have yet to be inferred
                -- Messages may have been published while the circuit opened. The sweeper dead-letters them.
                update leat.circuits c set late_arrivals = true
                where c.channel_id = queue and c.routing_key = lane.key and not c.late_arrivals
                  and exists (select from leat_core.lane_runs(queue, lane.key, lane.head) r where not r.ids <@ lane.admitted);
                if lane.probe is not null and leat_core.recover_probe(queue, lane.key, lane.head, now_) then
                    select l.ctid, l.head_id into lane.tid, lane.head
                    from leat.lanes l
                    where l.channel_id = queue and l.routing_key = lane.key
                    order by l.turn desc
                    limit 1;
                end if;
                if lane.probe is not null and lane.probe_failed then
                    suspect_probes := suspect_probes || lane.probe;
                end if;
            end if;
            if lane.admitted is not null or lane.places is not null then
                select r.runs, r.due into lane.runs, due
                from leat_core.runs_in_order(queue, lane.key, lane.head, lane.admitted, lane.places, now_,
                    largest_request + case when budget < 100 then budget else 0 end) r;
                if lane.places is not null and due > now_ and (lane.runs[1]).expired is not true then
                    update leat.lanes l set turn = default, state = $LANE_WAITING, due_at = due, returned = null where l.ctid = lane.tid;
                    continue;
                end if;
            end if;
            if (lane.runs[1]).expired then
                continue when budget = 0;
                foreach run in array lane.runs loop
                    exit when run.expired is not true or budget = 0;
                    expired := expired || run.tid;
                    budget := budget - 1;
                end loop;
                expired_keys := expired_keys || lane.key;
                behind := behind || lane.head;
                continue;
            end if;
            request := open[turn];
            got := 0;
            foreach run in array lane.runs loop
                exit when run.expired or run.delayed or got = case when one_per_key[request] then 1 else needs[request] end;
                part := case when one_per_key[request] then 1 else least(needs[request] - got, run.size) end;
                picks := picks || row(run.tid, request, 1, part, run.size)::leat.pick;
                got := got + part;
            end loop;
            if got = 0 then
                empty := empty || lane.key;
                continue;
            end if;
            served := served || lane.tid;
            counts := counts || got;
            total := total - got;
            exit when total = 0;
            needs[request] := needs[request] - got;
            streak := streak + got;
            if needs[request] = 0 then
                open := open[:turn - 1] || open[turn + 1:];
                streak := 0;
            elsif streak >= grain then
                turn := turn + 1;
                streak := 0;
            end if;
            if turn > cardinality(open) then
                turn := 1;
            end if;
        end loop;

        if expired is not null then
            if leat_core.queues_losing_target(array[queue]) = '{}' then
                perform leat_core.expire_runs(c, now_, expired) from leat.channels c where c.id = queue;
            else
                budget := 0;
            end if;
            expired := null;
        end if;
    end loop;
    close source;
    if served is not null then
        update leat.lanes l
        set turn = default, state = $LANE_IN_FLIGHT, in_flight = s.count, due_at = null, returned = null
        from (select unnest(served) as tid, unnest(counts) as count) s
        where l.ctid = s.tid;
    end if;
    if empty is not null then
        perform leat_core.free_lanes(now_, array[queue], empty);
    end if;
end
$$;
