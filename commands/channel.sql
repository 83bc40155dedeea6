-- Declares a queue, a stream or an exchange. For an exchange, mode is its type. If the channel already exists, nothing
-- changes and created is false; a different kind, mode or explicit setting then raises a conflict. Comparing amqp and
-- durable_stream is left to the caller.
create function leat_core.declare_channel(name text, kind text, mode text, policy jsonb, actor text,
    out channel leat.channels, out created boolean)
language plpgsql set search_path = '' set lock_timeout = '10s' set enable_seqscan = off as $$
declare
    wanted  leat.channels;
    setting record;
begin
    policy := leat_core.check_policy(kind, mode, policy);
    wanted := leat_core.new_channel(name, kind, mode, policy);
    select c.* into channel from leat.channels c where c.name = wanted.name and c.deleted_at is null;
    if channel.delete_after > '0' then -- redeclaring resets the idle timer, unless a deletion wins the race
        perform leat_core.touch(channel.id, '0');
        perform from leat.channels c where c.id = channel.id and c.deleted_at is null;
    end if;
    if not found then
        -- Declarations of the same name wait for each other, so that all of them succeed
        -- (TestConcurrentDeclarations).
        perform leat_core.lock_topology();
        select c.* into channel from leat.channels c where c.name = wanted.name and c.deleted_at is null;
    end if;
    if found then
        created := false;
        for setting in
            select case when w.key = 'mode' and wanted.kind = 'exchange' then 'type' else w.key end as key, w.value as wanted, h.value as have
            from jsonb_each(to_jsonb(wanted)) w
            join jsonb_each(to_jsonb(channel)) h using (key)
            where (w.key in ('kind', 'mode') or policy - '{amqp,durable_stream}'::text[] ? w.key) and w.value <> h.value
            order by w.key
        loop
            if setting.key in ('kind', 'mode', 'type') then
                raise exception 'Channel % exists with % %, not %. A channel keeps its %: choose another name, or delete it first.',
                    wanted.name, setting.key, setting.have, setting.wanted, setting.key using errcode = 'LE004', column = setting.key;
            end if;
            -- The error detail is a JSON array of the channel name, the current value and the requested value. It gives
            -- durations in seconds and channels by name. catalog.conflictMessage turns it into the error message for the
            -- client.
            raise exception 'Channel % exists with % %, not %.', wanted.name, setting.key, setting.have, setting.wanted
                using errcode = 'LE004', column = setting.key, detail = to_jsonb(wanted.name) || (
                    select jsonb_agg(case
                        when a.atttypid = 'interval'::regtype then to_jsonb(extract(epoch from (v.value #>> '{}')::interval))
                        when setting.key = 'dead_letter_to' then (select to_jsonb(c.name) from leat.channels c where c.id = (v.value #>> '{}')::integer)
                        else v.value end order by v.n)
                    from (values (1, setting.have), (2, setting.wanted)) v (n, value)
                    join pg_attribute a on a.attrelid = 'leat.channels'::regclass and a.attname = setting.key);
        end loop;
        return;
    end if;

    perform leat_core.check_holding_queue(wanted);
    created := true;
    wanted.id := nextval(pg_get_serial_sequence('leat.channels', 'id'));
    perform leat_core.record_catalog('channel.declared', wanted.id, actor,
        leat_core.channel_data(wanted) || jsonb_build_object('id', wanted.id, 'declared_at', clock_timestamp())
            || case when (select min(c.id) from leat.channels c) is null then leat_core.log_stamp() else '{}' end);
    if wanted.limit_messages + wanted.limit_bytes > 0 then
        perform leat_core.mend_sizes(wanted.id);
    end if;
    if wanted.amqp is not null then
        perform leat_core.connect_fallbacks(wanted, actor);
    end if;
    select c.* into channel from leat.channels c where c.id = wanted.id;
end
$$;

-- Returns the reason why settings of this scope do not apply to a channel of this kind and mode, or null if they do
-- apply.
create function leat_core.why_inapplicable(kind text, mode text, scope text) returns text
language sql immutable as $$
    select case
        when scope in ('all', kind, mode) or (scope = 'storing' and kind <> 'exchange') then null
        when scope = 'stream' then 'is for streams only: queues keep messages until they are settled'
        when kind <> 'queue' then 'is for queues only'
        when scope = 'fifo' then 'is for FIFO queues only: a standard queue has no circuits'
        else 'is for standard queues only: a FIFO queue delivers a routing key to one consumer at a time'
        end
$$;

-- Returns the payload of channel.declared and channel.altered.
create function leat_core.channel_data(channel leat.channels) returns jsonb
language plpgsql stable set search_path = '' set intervalstyle = 'postgres' set extra_float_digits = 1 as $$
declare
    columns jsonb := to_jsonb(channel);
begin
    return (
        select jsonb_object_agg(k.name, columns -> k.name)
        from (
            select s.name from leat_core.channel_settings() s where leat_core.why_inapplicable(channel.kind, channel.mode, s.scope) is null
            union all
            select n from unnest('{name,kind,mode,amqp,durable_stream}'::text[]) n where columns -> n <> 'null'
        ) k);
end
$$;

-- Refuses settings that a channel of this kind and mode cannot have. Returns the policy, in which
-- dead_letter_to is the id of a channel instead of its name. An empty or null dead_letter_to means
-- no channel, and becomes null.
create function leat_core.check_policy(kind text, mode text, policy jsonb) returns jsonb
language plpgsql set search_path = '' set lock_timeout = '10s' as $$
declare
    setting record;
    target  leat.channels;
begin
    select s.name as key, leat_core.why_inapplicable(kind, mode, s.scope) as fault into setting
    from leat_core.channel_settings() s
    where policy ? s.name and leat_core.why_inapplicable(kind, mode, s.scope) is not null
    order by s.name
    limit 1;
    if found then
        raise exception '%', setting.fault using errcode = 'LE003', column = setting.key, datatype = 'wrong_kind';
    elsif mode = 'fifo' and policy ->> 'overflow' <> 'reject' then
        raise exception 'must be reject in a FIFO queue, where no message may overtake another one' using errcode = 'LE003', column = 'overflow';
    elsif not policy ? 'dead_letter_to' then
        return policy;
    elsif coalesce(policy ->> 'dead_letter_to', '') = '' then
        return policy || '{"dead_letter_to": null}';
    end if;
    perform leat_core.lock_topology();
    target := leat_core.live_channel(policy ->> 'dead_letter_to', 'dead_letter_to');
    perform leat_core.refuse_holding_target(target, 'dead_letter_to');
    perform leat_core.check_order(null, target.id, 'dead_letter_to');
    return policy || jsonb_build_object('dead_letter_to', target.id);
end
$$;

-- Counts the messages in a queue or stream, including dead letters if the parameter dead is true.
create function leat_core.held_messages(channel leat.channels, dead boolean) returns bigint
language plpgsql as $$ -- inherits the planner settings and search path of its caller
begin
    if channel.kind <> 'queue' then
        return coalesce((
            select h.next_offset - s.first_offset
            from leat.streams s
            join leat.stream_heads h on h.channel_id = s.channel_id
            where s.channel_id = channel.id
            for update of s), 0);
    end if;
    perform leat_core.need_views();
    perform leat_core.place_unplaced(leat_core.scope_of(array[channel.id]));
    return (
        select coalesce(sum(cardinality(r.ids)), 0)
        from (
            select r.ids from leat.queue_runs r where r.channel_id = channel.id and r.state <= $DELAYED
            union all
            select r.ids from leat_core.leased_runs(channel.id, null) r
            union all
            select r.ids from leat.queue_runs r where r.channel_id = channel.id and r.state = $DEAD and dead
            union all -- also count staged messages, which another transaction may be moving into the queue
            select u.ids from leat.unplaced u where u.channel_id = channel.id and (u.state < $DEAD or dead)
        ) r);
end
$$;

-- Waits for uncommitted publishes into a channel, and blocks new ones. A publish locks only the channel that it names,
-- so this also locks all upstream channels. The caller holds the topology lock.
create function leat_core.exclude_publishes(channel integer) returns void
language plpgsql as $$ -- inherits the planner settings and search path of its caller
begin
    perform pg_advisory_xact_lock(leat_core.lock_class('channel'), w.channel_id)
    from (select w.channel_id from leat_core.walk_links(channel, true) w order by 1) w;
end
$$;

-- Locks a channel, checks a precondition under the lock, and returns the channel. The precondition may have these keys.
-- All but id also block publishes, as the parameter exclusive does.
--   id        the name still belongs to this channel
--   empty     it holds no message; dead letters of AMQP queues do not count
--   unused    it has no consumer (leat_core.channel_in_use)
--   idle      its idle timeout has expired
--   unlinked  it has no outgoing link, except one for unmatched messages
--   unheld    no replication point holds keys in it
create function leat_core.hold_channel(name text, precondition jsonb, exclusive boolean, actor text) returns leat.channels
language plpgsql set search_path = '' set lock_timeout = '2s' set enable_seqscan = off as $$
declare
    channel leat.channels;
begin
    exclusive := exclusive or precondition - 'id' <> '{}';
    if exclusive then
        perform leat_core.lock_topology();
    end if;
    select c.* into channel from leat.channels c where c.name = hold_channel.name and c.deleted_at is null for update;
    if not found or channel.id <> (precondition ->> 'id')::integer then
        raise exception 'There is no channel %.', coalesce(to_json(name)::text, 'null') using errcode = 'LE002';
    elsif not exclusive then
        return channel;
    end if;
    perform leat_core.exclude_publishes(channel.id);
    if precondition ?| '{unused,idle}' and leat_core.channel_in_use(channel, precondition ? 'idle', actor) then
        raise exception 'Channel % is in use.', name using errcode = 'LE024';
    elsif precondition ? 'unlinked' and exists (select from leat.links l where l.source_id = channel.id and l.match <> 'unmatched') then
        raise exception 'Channel % has links.', name using errcode = 'LE024';
    elsif precondition ? 'unheld' and leat_core.key_holder(channel) is not null then
        raise exception 'Channel % belongs to %, which holds keys in it.', name, leat_core.key_holder(channel) using errcode = 'LE024';
    elsif precondition ? 'empty' and leat_core.held_messages(channel, channel.amqp is null) > 0 then
        raise exception 'Channel % is not empty.', name using errcode = 'LE005';
    end if;
    return channel;
end
$$;

create function leat_core.alter_channel(name text, patch jsonb, actor text, precondition jsonb default '{}') returns leat.channels
language plpgsql set search_path = '' set lock_timeout = '2s' set enable_seqscan = off as $$
declare
    channel   leat.channels;
    old_limit jsonb;
    indexing  boolean := patch @> '{"versioned": true}' and not (leat_core.live_channel(name)).versioned;
begin
    -- Changing dead_letter_to needs the topology lock, which every transaction takes before a channel's row lock
    -- (eventstore/locks.sql).
    if patch ? 'dead_letter_to' then
        perform leat_core.lock_topology();
    end if;
    channel := leat_core.hold_channel(name, precondition, indexing, actor);
    if channel.versioned and patch @> '{"versioned": false}' then
        raise exception 'cannot be switched off, because writers rely on the versions' using errcode = 'LE003', column = 'versioned';
    elsif channel.kind = 'stream' and not channel.versioned and patch @> '{"versioned": true}' then
        perform leat_core.index_stream(channel.id, actor);
    end if;
    patch := (select coalesce(jsonb_object_agg(p.key, p.value), '{}') from jsonb_each(patch) p
        where p.key = 'policyArguments' or p.key in (select s.name from leat_core.channel_settings() s));
    if channel.max_priority > greatest(9, (patch ->> 'max_priority')::integer) and patch ? 'max_priority' then
        -- After lowering max_priority, polls would no longer find existing messages above the new maximum.
        raise exception 'cannot be lowered once it is above 9' using errcode = 'LE003', column = 'max_priority';
    end if;
    old_limit := leat_core.limit_of(channel);
    channel := leat_core.patched_channel(channel, leat_core.check_policy(channel.kind, channel.mode, patch));
    perform leat_core.check_holding_queue(channel);
    perform leat_core.record_catalog('channel.altered', channel.id, actor, leat_core.channel_data(channel));
    if channel.kind = 'queue' and exists (select from leat.views_alive) then
        if leat_core.limit_of(channel) <> old_limit then
            perform leat_core.mend_sizes(channel.id);
            perform leat_core.drop_oldest(channel.id, clock_timestamp());
        end if;
        if channel.key_concurrency > 0 then
            perform leat_core.unmix_runs(array(
                select r.ctid from leat.queue_runs r where r.channel_id = channel.id and r.routing_key is null and r.state <= $DELAYED for update));
        end if;
    end if;
    perform leat_core.record_use(array[channel.id], '0');
    perform leat_core.notify('0'); -- makes all brokers reload their cached channel settings
    return leat_core.live_channel(name);
end
$$;

-- Deletes a channel and its links, and returns how many messages it held. The log keeps its events.
-- leat_core.deletion_refusal says which channels need force.
create function leat_core.delete_channel(name text, force boolean, actor text, precondition jsonb default '{}') returns bigint
language plpgsql set search_path = '' set lock_timeout = '2s' set enable_seqscan = off as $$
declare
    channel leat.channels := leat_core.hold_channel(name, precondition, true, actor);
    held    bigint := leat_core.held_messages(channel, true);
    refusal record := leat_core.deletion_refusal(channel, held);
begin
    if refusal.errcode is not null and not force then
        raise exception using errcode = refusal.errcode, message = refusal.message;
    end if;
    perform leat_core.alter_channel(u.name, '{"dead_letter_to": null}', actor)
    from (select s.name from leat_core.dead_letter_sources(channel.id) s order by 1) u;
    perform leat_core.change_link('link.deleted', u.id, '{}', actor)
    from (
        select l.id from leat.links l where l.source_id = channel.id
        union all
        select l.id from leat.links l where l.target_id = channel.id
        order by 1
    ) u;
    delete from leat.queue_uses u where u.channel_id = channel.id;
    perform leat_core.record_catalog('channel.deleted', channel.id, actor,
        jsonb_strip_nulls(jsonb_build_object('messages', held, 'reason', case when precondition ?| '{unused,idle}' then 'unused' end)));
    return held;
end
$$;
