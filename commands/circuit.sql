-- Manually sets the circuit of a routing key to the given state, open or closed. The output column changed is false if
-- it was already in that state. Opening a circuit that a failure has opened is a change: it no longer closes by itself.
--
-- Opening dead-letters the waiting messages of the key, and counts them in messages. Closing returns its dead letters to
-- the queue unless recover is false: leat_core.end_circuit explains messages, expired and skipped. The column remaining counts the
-- dead letters left after closing, which newer messages will overtake, and warning is '' unless the call has closed the circuit
-- without them, and retention will remove them. Closing waits at most 2 seconds for uncommitted publishes.
--
-- A close that would end the key on an older message needs renew_ttl or let_expire. Otherwise the circuit stays as it is, and
-- would_expire is true. Callers that close a single circuit pass that to leat_core.refuse_expiry.
-- A circuit that was opened since opened_before stays as it is too.
create function leat_core.set_circuit(queue text, routing_key text, state text, recover boolean, actor text,
    except_skipped boolean default true, renew_ttl boolean default false, let_expire boolean default false, opened_before timestamptz default null,
    out changed boolean, out messages bigint, out remaining bigint, out expired bigint, out skipped bigint, out warning text, out would_expire boolean)
language plpgsql
set search_path = ''
set lock_timeout = '2s'
set enable_seqscan = off
set enable_bitmapscan = off as $$
declare
    channel leat.channels := leat_core.hold_queue((leat_core.live_channel(queue, kind => 'queue')).id);
    kinds   text[] := leat_core.recovered_kinds(recover, except_skipped, renew_ttl);
    circuit leat.circuits;
    now_    timestamptz;
begin
    if routing_key is null then
        raise exception 'routing_key must not be null: the empty text stands for messages without a key' using errcode = 'LE003', column = 'routing_key';
    elsif state = 'closed' then
        -- Take the key's append lock before locking its lane. The lock order forbids waiting for an append
        -- lock while holding a lane.
        perform leat_core.take_append_locks(array[leat_core.append_lock(channel.id, set_circuit.routing_key)], true);
    end if;
    perform leat_core.lock_lane(channel, set_circuit.routing_key);
    now_ := clock_timestamp();
    circuit := leat_core.circuit_of(channel.id, set_circuit.routing_key);
    changed := coalesce(circuit.state, 'closed') <> state or state = 'open' and circuit.message_id is not null;
    messages := 0;
    remaining := 0;
    expired := 0;
    skipped := 0;
    warning := '';
    would_expire := state = 'closed' and (renew_ttl or let_expire) is not true and leat_core.ends_on_older(circuit, kinds, now_);
    if leat_core.opened_since(circuit, opened_before) then
        changed := false;
        would_expire := false;
    elsif state = 'closed' then
        if would_expire then
            changed := false;
        elsif circuit.state is not null then
            select e.messages, e.expired, e.skipped into messages, expired, skipped
            from leat_core.end_circuit(circuit, now_, actor, kinds, 'hand', renew_ttl) e;
            perform leat_core.wake(array[channel.id]);
        end if;
        select coalesce(sum(cardinality(r.ids)), 0) into remaining
        from leat.queue_runs r
        where r.channel_id = channel.id and r.routing_key = set_circuit.routing_key and r.state = $DEAD and r.fifo;
        if changed and kinds = '{}' and remaining > 0 then
            warning := leat_core.skipping_warning(channel);
        end if;
    elsif changed then
        messages := leat_core.trip_circuit(channel, now_, actor, set_circuit.routing_key, null, 'by hand', '{}');
    end if;
    perform leat_core.free_lanes(now_, array[channel.id], array[set_circuit.routing_key]);
end
$$;

-- Returns whether a circuit was opened at a time or later, which may be null. It counts if somebody has opened by hand what
-- a failure had opened before, but a failed probe does not.
create function leat_core.opened_since(circuit leat.circuits, since timestamptz) returns boolean
language sql immutable as $$
    select (circuit.state <> 'closed'
        and case when circuit.state = 'open' and circuit.message_id is null then circuit.changed_at else circuit.opened_at end >= since) is true
$$;

-- Raises the error for a close that leat_core.set_circuit has refused.
create function leat_core.refuse_expiry(would_expire boolean) returns void
language plpgsql as $$
begin
    if would_expire then
        raise exception 'The circuit stays open: its newest message is past its TTL, so the key would end on an older one. '
            'Close it with renew_ttl to deliver all, or with let_expire to accept that (both in leat.recover_circuit), or with recover => false to deliver none.'
            using errcode = 'LE026';
    end if;
end
$$;

-- Checks the options of a close, and returns the kinds of dead letter that it recovers. A null option has its default.
create function leat_core.recovered_kinds(recover boolean, except_skipped boolean, renew_ttl boolean) returns text[]
language plpgsql immutable as $$
begin
    if recover is not false then
        return case when except_skipped is not false then '{failed,held}'::text[] else '{failed,held,skipped}' end;
    elsif renew_ttl then
        raise exception 'renew_ttl needs recover' using errcode = 'LE003', column = 'recover';
    end if;
    return '{}';
end
$$;

-- Returns the routing keys of a queue whose circuits are not closed, in order, from a key on. most may be null.
create function leat_core.blocked_keys(queue integer, first_key text, most integer) returns text[]
language sql stable set search_path = '' set enable_seqscan = off set enable_bitmapscan = off as $$
    select array(
        select c.routing_key from leat.circuits c
        where c.channel_id = queue and c.state <> 'closed' and c.routing_key >= first_key
        order by c.routing_key
        limit most)
$$;

create function leat.open_circuit(queue text, routing_key text, actor text default null,
    out changed boolean, out messages bigint)
language sql security definer set search_path = '' as $$
    select o.changed, o.messages from leat_core.set_circuit(queue, routing_key, 'open', false, leat_core.sql_actor(actor)) o
$$;
comment on function leat.open_circuit is 'Opens the circuit of a routing key: its waiting messages become dead letters.';

create function leat.close_circuit(queue text, routing_key text, recover boolean default true, actor text default null,
    out changed boolean, out messages bigint, out remaining bigint)
language plpgsql security definer set search_path = '' as $$
declare
    closed record := leat_core.set_circuit(queue, routing_key, 'closed', recover, leat_core.sql_actor(actor));
begin
    perform leat_core.refuse_expiry(closed.would_expire);
    if closed.warning <> '' then
        raise notice '%', closed.warning;
    end if;
    if closed.expired > 0 then -- the columns of this function cannot say that, because programs rely on their number
        raise warning 'The TTL of % held message(s) had ended, so they have expired. To deliver such messages instead, '
            'close their circuit with leat.recover_circuit and renew_ttl => true. For these, that takes a rollback.', closed.expired;
    end if;
    changed := closed.changed;
    messages := closed.messages;
    remaining := closed.remaining;
end
$$;
comment on function leat.close_circuit is 'Closes the circuit of a routing key, and recovers its failed and held dead letters, unless recover is false.';

create function leat.recover_circuit(queue text, routing_key text, except_skipped boolean default true, renew_ttl boolean default false,
    actor text default null, let_expire boolean default false,
    out changed boolean, out messages bigint, out remaining bigint, out expired bigint, out skipped bigint)
language plpgsql security definer set search_path = '' as $$
declare
    closed record := leat_core.set_circuit(queue, routing_key, 'closed', true, leat_core.sql_actor(actor), except_skipped, renew_ttl, let_expire);
begin
    perform leat_core.refuse_expiry(closed.would_expire);
    select closed.changed, closed.messages, closed.remaining, closed.expired, closed.skipped into changed, messages, remaining, expired, skipped;
end
$$;
comment on function leat.recover_circuit is 'Closes the circuit of a routing key, recovers its failed and held dead letters, and also counts those that have expired. With except_skipped => false, it recovers the skipped ones too.';

-- Closes a page of a queue's circuits, in the order of their keys. For the next page, pass the last key as after.
create function leat.close_circuits(queue text, recover boolean default true, except_skipped boolean default true, renew_ttl boolean default false,
    after text default null, max integer default 100, actor text default null, let_expire boolean default false)
returns table (routing_key text, changed boolean, messages bigint, remaining bigint, expired bigint, skipped bigint, would_expire boolean)
language plpgsql security definer set search_path = '' set lock_timeout = '2s' as $$
declare
    channel leat.channels := leat_core.hold_queue((leat_core.live_channel(queue, kind => 'queue')).id);
    keys    text[];
    closed  record;
    warning text;
begin
    perform leat_core.recovered_kinds(recover, except_skipped, renew_ttl);
    if channel.mode <> 'fifo' then
        raise exception 'Queue % is not FIFO, so it has no circuits.', quote_literal(queue) using errcode = 'LE003', column = 'queue';
    elsif coalesce(max, 0) not between 1 and 1000 then
        raise exception 'max must be from 1 to 1,000' using errcode = 'LE003', column = 'max';
    end if;
    keys := (array_remove(leat_core.blocked_keys(channel.id, coalesce(after, ''), max + 1), after))[:max];
    -- The lock order puts all append locks before the first lane.
    perform leat_core.take_append_locks(array(select distinct leat_core.append_lock(channel.id, k) from unnest(keys) k order by 1), true);
    foreach routing_key in array keys loop
        closed := leat_core.set_circuit(queue, routing_key, 'closed', recover, leat_core.sql_actor(actor), except_skipped, renew_ttl, let_expire);
        return query select routing_key, closed.changed, closed.messages, closed.remaining, closed.expired, closed.skipped, closed.would_expire;
        warning := coalesce(warning, nullif(closed.warning, ''));
    end loop;
    if warning is not null then
        raise notice '%', warning;
    end if;
end
$$;
comment on function leat.close_circuits is 'Closes up to max circuits of a queue as leat.close_circuit does, and returns a row for each. One with would_expire stays open.';
