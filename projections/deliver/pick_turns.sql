-- Picks from a standard queue that limits the messages in flight for each routing key (keyConcurrency).
--
-- The keys take turns, in rounds. A round passes the keys in their sort order, and serves those that have a message from before
-- its start. So it ends even if new keys keep arriving ahead of it, and a key that is below its limit gets its turn in this round
-- or the next. Each message.delivered event records the round's start and the last key served, and the next claim at any broker
-- continues from there.
--
-- A claim locks the keys that it serves, and counts their messages in flight in a later statement. It skips keys that
-- another claim holds, and keys that have nothing to give, because their messages have expired or another transaction has locked
-- them. These functions run under the settings of leat_core.claim.

-- Returns the picks, and the routing key and the data for their events. The arguments from_ids and leased are the lower bounds
-- of the scans, from leat_core.floor_of.
--
-- A claim that names its routing keys takes no part in the rounds. It locks all of them that have room, and serves the key with
-- the oldest message first.
create function leat_core.pick_round_robin(
    channel leat.channels, now_ timestamptz, wants integer[], routing_keys text[], from_ids bigint[], leased bigint, grain integer,
    out picks leat.pick[], out last_key text, out data jsonb
)
language plpgsql as $$
declare
    need   integer := (select sum(w) from unnest(wants) w);
    ranks  integer[]; -- the ranks that have ready messages
    lowest bigint;    -- the first ready message
    keys   text[];
    picked record;
begin
    perform leat_core.need_read_committed('Polling a queue with keyConcurrency');
    select array_agg(k.rank), min(f.first_id) into ranks, lowest
    from generate_series(least(0, 9 - channel.max_priority), 9) k (rank)
    cross join lateral (
        select r.first_id from leat.queue_runs r
        where r.channel_id = channel.id and r.state = $READY and not r.fifo and r.rank = k.rank and r.first_id >= coalesce(from_ids[k.rank + 1], 0)
        order by r.first_id
        limit 1
    ) f;
    if ranks is null then
        picks := '{}';
        return;
    elsif routing_keys is null then
        picked := leat_core.take_turns(channel, now_, need, ranks, lowest, from_ids, leased);
        data := jsonb_build_object('round', picked.round);
        picks := picked.picks;
        last_key := picked.last_key;
    else
        keys := array(
            select k.key
            from (
                select unnest(routing_keys)
                except
                select f.routing_key from leat_core.in_flight(channel.id, now_, leased) f where f.messages >= channel.key_concurrency
            ) k (key));
        keys := array(
            select k.key from unnest(keys) k (key)
            where pg_try_advisory_xact_lock(leat_core.lock_class('turn'), leat_core.append_lock(channel.id, k.key)));
        select p.picks, p.last_key into picks, last_key from leat_core.pick_from_keys(channel, now_, need, keys, true, ranks, from_ids, leased) p;
        data := '{"filtered": true}';
    end if;
    if picks <> '{}' then
        picks := leat_core.divide_picks(picks, wants, grain);
    end if;
end
$$;

-- Picks from the keys whose turn it is: those that are left of the current round, and then those of a new one. Returns the start
-- of the round that the last key belongs to.
--
-- It locks only as many keys as it expects to serve, because a concurrent claim passes the locked ones, and they would miss their turn.
-- If these keys give too little, it makes another pass from where it has stopped, until it has seen all keys.
--
-- For example, the current round began at position 100, and b had the last turn. A claim wants five messages, and each key has one:
--
--   key   message   current round                                 new round (wrapped)
--   a     110       -                                             served second
--   b     120       -                                             served third
--   c     130       too new, so passed_new is set                 served fourth
--   d     140       never read: the search jumps on to e          served fifth
--   e     90        served first, and listed in closing           -
--
-- The search begins after b. c has arrived during the round, so leat_core.older_key looks for the next key that has not, and finds e.
-- jumped makes the next page begin at e itself, and not after it. No key follows e, so wrapped is set, and a new round begins
-- at a. That round could end at b, where the search began, but passed_new says that keys after b still wait for a turn.
create function leat_core.take_turns(
    channel leat.channels, now_ timestamptz, need integer, ranks integer[], lowest bigint, from_ids bigint[], leased bigint,
    out picks leat.pick[], out last_key text, out round bigint
)
language plpgsql as $$
declare
    new_round  bigint := pg_sequence_last_value('leat.position_seq');
    in_flight  jsonb := (                      -- by key; only where it leaves less room than the claim needs
        select jsonb_object_agg(f.routing_key, f.messages) from leat_core.in_flight(channel.id, now_, leased) f
        where f.messages > channel.key_concurrency - need);
    previous   record := leat_core.last_turn(channel, now_, lowest, new_round, in_flight);
    -- For a short queue, avoid the index by key and its dead entries.
    short      record := leat_core.short_line(channel, from_ids, previous.key, previous.round);
    first_pass boolean := true;
    page       record;                         -- the next keys of a longer queue
    paged      integer := 0;                   -- their number
    visited    integer := 0;                   -- the place in the page, or in the keys of a short queue
    jumped     boolean := false;               -- the next page begins at key, which belongs to the current round
    key        text := previous.key;
    wrapped    boolean := previous.key is null; -- the search has reached the new round
    passed_new boolean := wrapped;             -- the current round has left out a key
    exhausted  boolean := false;
    closing    text[] := '{}';                 -- the locked keys of the current round
    keys       text[];
    supply     integer;                        -- the messages that these keys are expected to give
    size       integer;
    room       integer;
    picked     record;
begin
    picks := '{}';
    while need > 0 and not exhausted loop
        keys := '{}';
        supply := 0;
        while supply < need loop
            if short.keys is not null then
                visited := visited + 1;
                key := short.keys[visited];
                size := short.sizes[visited];
                wrapped := visited > short.closing;
            else
                if visited >= paged then
                    if first_pass then
                        page := leat_core.next_keys(channel.id, now_, key, jumped, lowest, least(need - supply, greatest(channel.key_concurrency, 8)));
                    else
                        page := leat_core.next_free_key(channel, now_, key, jumped, lowest, in_flight);
                    end if;
                    paged := coalesce(cardinality(page.keys), 0);
                    visited := 0;
                end if;
                visited := visited + 1;
                key := page.keys[visited];
                size := page.sizes[visited];
                if jumped then
                    jumped := false;
                -- A full key needs no search for older messages, which polls that deliver nothing would repeat.
                elsif not wrapped and page.first_ids[visited] > previous.round and leat_core.key_room(channel, in_flight, key) > 0 then
                    passed_new := true;
                    continue when visited < paged;
                    key := leat_core.older_key(channel.id, now_, key, lowest, previous.round);
                    jumped := key is not null;
                    continue when jumped;
                end if;
                if key is null and not wrapped then
                    wrapped := true;
                    continue;
                end if;
            end if;
            exhausted := key is null or short.keys is null and wrapped and not passed_new and key > previous.key;
            exit when exhausted;

            room := least(leat_core.key_room(channel, in_flight, key), need);
            continue when room <= 0 or wrapped and key = any (closing);
            continue when not pg_try_advisory_xact_lock(leat_core.lock_class('turn'), leat_core.append_lock(channel.id, key));
            keys := keys || key;
            if not wrapped then
                closing := closing || key;
            end if;
            supply := supply + least(room, size);
        end loop;
        exit when keys = '{}';
        picked := leat_core.pick_from_keys(channel, now_, need, keys, false, ranks, from_ids, leased);
        picks := picks || picked.picks;
        need := picked.need;
        last_key := coalesce(picked.last_key, last_key);
        first_pass := false;
    end loop;
    round := case when last_key = any (closing) then previous.round else new_round end;
end
$$;

-- Returns how many more messages a key may have in flight. The planner inlines this function and the next.
create function leat_core.key_room(channel leat.channels, in_flight jsonb, key text) returns integer
language sql immutable as $$
    select channel.key_concurrency - coalesce((in_flight -> key)::integer, 0)
$$;

-- Returns a queue's recent deliveries, newest first. They reach back at least to its first ready message, which a slow queue of a
-- busy broker needs. If an event has no round, that starts at the newest position.
create function leat_core.recent_turns(queue integer, lowest bigint, newest bigint) returns table (key text, round bigint, filtered boolean)
language sql stable as $$
    select e.routing_key, coalesce((e.data -> 'round')::bigint, newest), (e.data ? 'filtered') is true
    from (
        select e.kind, e.routing_key, e.data
        from leat_core.active_events() e
        where e.channel_id = queue and e.message_ids is not null and e.position > least(lowest, newest - 1000000)
        order by e.position desc
        limit 1000000
    ) e
    where e.kind = 'message.delivered'
$$;

-- Returns the last key that has had its turn, and the start of that round. Claims that name their keys may have delivered a lot
-- since. It reads past those only if some key has room, because polls that deliver nothing would do so again and again.
create function leat_core.last_turn(channel leat.channels, now_ timestamptz, lowest bigint, newest bigint, in_flight jsonb, out key text, out round bigint)
language plpgsql as $$
declare
    filtered boolean;
begin
    select t.key, t.round, t.filtered into key, round, filtered from leat_core.recent_turns(channel.id, lowest, newest) t limit 1;
    if filtered is not true then
        return;
    end if;
    key := null;
    loop
        key := (leat_core.next_keys(channel.id, now_, key, false, lowest, 1)).keys[1];
        if key is null then
            return;
        end if;
        exit when leat_core.key_room(channel, in_flight, key) > 0;
    end loop;
    select t.key, t.round into key, round from leat_core.recent_turns(channel.id, lowest, newest) t where not t.filtered limit 1;
end
$$;

-- If the ready messages of a queue take up only a few runs, returns their keys in the order of their turns, with their numbers
-- of messages. closing says how many keys belong to the current round. Otherwise keys is null.
create function leat_core.short_line(
    channel leat.channels, from_ids bigint[], last_key text, round bigint, out keys text[], out sizes integer[], out closing integer
)
language plpgsql as $$
begin
    if from_ids is null then
        return;
    end if;
    select array_agg(k.key) filter (where k.key is not null), array_agg(k.size) filter (where k.key is not null), count(*) filter (where k.closes)
    into keys, sizes, closing
    from (
        select r.routing_key as key, count(*) as runs, sum(cardinality(r.ids)) as size,
            (r.routing_key > last_key and min(r.first_id) <= round) is true as closes
        from (select r.routing_key, r.first_id, r.ids from leat_core.ready_runs(channel.id, channel.max_priority, from_ids) r limit 50) r
        group by r.routing_key
        order by closes desc, key
    ) k
    having sum(k.runs) < 50;
end
$$;

-- Returns the keys of a queue's next few ready, unexpired runs, with the first id and the number of messages of each. They follow
-- the key start, or with inclusive they begin at it. If start is null, they begin at the first key. A key whose runs go on is left
-- for the next call, unless it is the only one.
create function leat_core.next_keys(
    queue integer, now_ timestamptz, start text, inclusive boolean, lowest bigint, max_runs integer,
    out keys text[], out first_ids bigint[], out sizes integer[]
)
language plpgsql as $$
declare
    start_key  text := coalesce(start, '');
    start_rank smallint := case when inclusive or start is null then -32767 else 32767 end;
    runs       integer;
begin
    select array_agg(k.key), array_agg(k.first_id), array_agg(k.size), sum(k.runs) into keys, first_ids, sizes, runs
    from (
        select r.routing_key as key, min(r.first_id) as first_id, sum(cardinality(r.ids)) as size, count(*) as runs
        from (
            select r.routing_key, r.first_id, r.ids from leat.queue_runs r
            where r.channel_id = queue and r.state <= $DELAYED and (r.state = $DELAYED and not r.fifo)::integer = 0
              and (r.routing_key, r.rank) > (start_key, start_rank) and r.first_id >= lowest and (r.expires_at <= now_) is not true
            order by r.routing_key, r.rank
            limit max_runs
        ) r
        group by r.routing_key
        order by r.routing_key
    ) k;
    if runs = max_runs and cardinality(keys) > 1 then
        keys := trim_array(keys, 1);
    end if;
end
$$;

-- Is like leat_core.next_keys for one run, but also passes the runs that other transactions have locked. A claim cannot release the
-- lock of a key, so trying such keys one by one could fill PostgreSQL's lock table. The function releases its row lock at once,
-- because the key may turn out to be held by another claim. That uses up a transaction ID, so it does not start at a full key.
create function leat_core.next_free_key(
    channel leat.channels, now_ timestamptz, start text, inclusive boolean, lowest bigint, in_flight jsonb,
    out keys text[], out first_ids bigint[], out sizes integer[]
)
language plpgsql as $$
begin
    select n.* into keys, first_ids, sizes from leat_core.next_keys(channel.id, now_, start, inclusive, lowest, 1) n;
    if keys is null or leat_core.key_room(channel, in_flight, keys[1]) <= 0 then
        return;
    end if;
    select array[r.routing_key], array[r.first_id], array[cardinality(r.ids)] into keys, first_ids, sizes
    from leat.queue_runs r
    where r.channel_id = channel.id and r.state <= $DELAYED and (r.state = $DELAYED and not r.fifo)::integer = 0
      and r.routing_key >= next_free_key.keys[1] and r.first_id >= lowest and (r.expires_at <= now_) is not true
    order by r.routing_key, r.rank
    limit 1
    for update skip locked;
    raise exception 'rolled back' using errcode = 'LE000';
exception
    when sqlstate 'LE000' then null;
end
$$;

-- Returns the first key, from the given one on, that has a ready message with an id up to highest. The index alone decides which
-- newer messages it passes, and the next round passes none of them again.
create function leat_core.older_key(queue integer, now_ timestamptz, first_key text, lowest bigint, highest bigint, out key text)
language plpgsql as $$
begin
    select r.routing_key into key from leat.queue_runs r
    where r.channel_id = queue and r.state <= $DELAYED and (r.state = $DELAYED and not r.fifo)::integer = 0 and r.routing_key >= first_key
      and r.first_id between lowest and highest and (r.expires_at <= now_) is not true
    order by r.routing_key
    limit 1;
end
$$;

-- Picks as many messages from each of the locked keys as it has room for, until the need is met, and returns the need that is left.
-- Within a key, higher priorities come first.
create function leat_core.pick_from_keys(
    channel leat.channels, now_ timestamptz, inout need integer, keys text[], oldest_first boolean, ranks integer[], from_ids bigint[], leased bigint,
    out picks leat.pick[], out last_key text
)
language plpgsql as $$
declare
    run  record;
    part integer;
begin
    picks := '{}';
    for run in
        select h.tid, h.size, k.key, channel.key_concurrency - coalesce(f.messages, 0)
            - coalesce(sum(h.size) over (key_order rows between unbounded preceding and 1 preceding), 0) as free
        from unnest(keys) with ordinality k (key, n)
        left join leat_core.in_flight(channel.id, now_, leased) f on f.routing_key = k.key
        cross join lateral (
            select r.*
            from unnest(ranks) p (rank)
            cross join lateral (
                select r.ctid as tid, cardinality(r.ids) as size, r.rank, r.first_id
                from leat.queue_runs r
                where r.channel_id = channel.id and r.state <= $DELAYED and (r.state = $DELAYED and not r.fifo)::integer = 0 and r.routing_key = k.key
                  and r.rank = p.rank and r.first_id >= coalesce(from_ids[p.rank + 1], 0) and (r.expires_at is null or r.expires_at > now_)
                order by r.first_id
                for update skip locked
            ) r
            limit least(greatest(channel.key_concurrency - coalesce(f.messages, 0), 0), need)
        ) h
        window key_order as (partition by k.n order by h.rank, h.first_id)
        order by case when oldest_first then first_value(h.first_id) over key_order end, k.n, h.rank, h.first_id
    loop
        part := least(need, run.free, run.size);
        continue when part <= 0;
        picks := picks || row(run.tid, 1, 1, part, run.size)::leat.pick;
        last_key := run.key;
        need := need - part;
        exit when need = 0;
    end loop;
end
$$;

-- Returns how many messages of each routing key a queue has in flight, under leases that have not ended.
create function leat_core.in_flight(queue integer, now_ timestamptz, from_delivery bigint) returns table (routing_key text, messages bigint)
language sql stable as $$
    select coalesce(r.routing_key, k.key), sum(case when r.keys is null then cardinality(r.ids) else 1 end)
    from leat_core.leased_runs(queue, from_delivery) r
    left join lateral unnest(r.keys) k (key) on true
    where coalesce(r.due_at > now_, false) -- coalesce keeps the planner off the index runs_due
    group by 1
$$;
