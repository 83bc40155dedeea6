-- Usage tracking for the automatic deletion of idle channels. When in doubt, a channel is kept: a crash empties
-- leat.brokers, and idle time counts only while a broker listed there is serving.

-- Brokers send a heartbeat every second. A gap longer than this counts as an outage.
create function leat_core.outage_threshold() returns interval
language sql immutable as $$
    select interval '2 s'
$$;

-- Marks channels as in use for the given interval from now, plus a quarter of their idle timeout (delete_after). With
-- that margin, frequent uses rarely need a write.
create function leat_core.record_use(channel_ids integer[], lasts interval) returns void
language plpgsql set search_path = '' as $$
begin
    insert into leat.queue_uses (channel_id, used_until)
    select c.id, clock_timestamp() + lasts + c.delete_after / 4
    from leat.channels c
    where c.id = any (channel_ids) and c.deleted_at is null and c.delete_after > '0'
      and not exists (select from leat.queue_uses u where u.channel_id = c.id and u.used_until > clock_timestamp() + lasts);
end
$$;

-- Records a use under the channel's lock, so that a concurrent deletion either sees it or comes first.
create function leat_core.touch(channel_id integer, lasts interval) returns void
language plpgsql set search_path = '' as $$
begin
    perform pg_advisory_xact_lock_shared(leat_core.lock_class('channel'), channel_id);
    perform leat_core.record_use(array[channel_id], lasts);
end
$$;

-- Records that a broker is serving, and which channels its clients have waited on since its last
-- report. interrupted says that the previous report failed. Times from a clock that was ahead count as an interruption
-- too, because the broker would otherwise seem not to serve until then.
create function leat_core.report_service(broker text, used text[], interrupted boolean) returns void
language plpgsql set search_path = '' as $$
declare
    now_ timestamptz := clock_timestamp();
begin
    update leat.brokers b set waited_on = used where b.id = broker and b.waited_on is distinct from used;
    if exists (select from leat.views_alive) then -- nobody can consume during a rebuild
        update leat.brokers b
        set since = least(b.since, now_), resumed_at = now_, downtime = b.downtime + greatest(now_ - b.served_at, '0')
        where b.id = broker and (interrupted or greatest(b.since, b.resumed_at) > now_
            or b.served_at < greatest(now_ - leat_core.outage_threshold(), pg_postmaster_start_time()));
        update leat.brokers b set served_at = now_ where b.id = broker;
    end if;
    perform leat_core.record_use(array(
        select c.id from leat.channels c where c.name = any (used) and c.deleted_at is null
        union all
        select m.channel_id from leat.mirrors m), '0');
end
$$;

create function leat_core.is_serving(broker leat.brokers) returns boolean
language sql as $$
    select broker.until > clock_timestamp()
        and broker.served_at >= greatest(clock_timestamp() - leat_core.outage_threshold(), pg_postmaster_start_time())
$$;

-- Reports whether a broker counts as dead: its heartbeat in leat.brokers has expired, although another broker has been
-- serving without interruption for 15 seconds (eventstore.BrokerLife).
create function leat_core.broker_is_dead(broker text) returns boolean
language plpgsql set search_path = '' as $$
begin
    return broker is not null
        and not exists (select from leat.brokers b where b.id = broker and b.until > clock_timestamp())
        and exists (
            select from leat.brokers b
            where leat_core.is_serving(b) and greatest(b.since, b.resumed_at) < clock_timestamp() - interval '15 s');
end
$$;

-- Reports whether a channel has been idle for the given interval since last_use. After an outage of any broker, clients
-- get a grace period to reconnect: that same interval, but at most a minute.
create function leat_core.idle_for(last_use timestamptz, span interval) returns boolean
language plpgsql set search_path = '' as $$
declare
    now_ timestamptz := clock_timestamp();
begin
    return exists (
        select from leat.brokers b
        cross join greatest(last_use, b.since) began
        where leat_core.is_serving(b) and least(began + b.downtime, greatest(began, b.resumed_at)) < now_ - span
    ) and not exists (
        select from leat.brokers b
        where case
            when leat_core.is_serving(b) then b.served_at <= last_use or b.resumed_at > now_ - least(span, '1 min')
            else b.until > now_ - least(span, '1 min') end);
end
$$;

-- Returns when a channel was last used. For a stream that includes its last message, and for a queue
-- the end of its last lease.
create function leat_core.last_use(channel leat.channels) returns timestamptz
language plpgsql set search_path = '' set enable_seqscan = off as $$
declare
    known_use timestamptz := greatest(channel.declared_at, (select max(u.used_until) from leat.queue_uses u where u.channel_id = channel.id));
begin
    if channel.kind = 'stream' then
        return greatest(known_use, (select e.at from leat_core.stream_event(channel.id, 1::bigint << 62) e));
    end if;
    return greatest(known_use, coalesce(
        (select e.at from leat_core.active_events() e
        where e.channel_id = channel.id and e.message_ids is not null and leat_core.is_consumer_activity(e.kind, e.delivery, e.data)
        order by e.position desc
        limit 1),
        (select leat_core.closed_last_use(channel, known_use, leat_core.active_from()) where channel.epoch < leat_core.active_from())));
end
$$;

-- Reports whether an event of a queue shows a consumer at work.
-- kinds: settles
create function leat_core.is_consumer_activity(kind leat.event_kind, delivery bigint, data jsonb) returns boolean
language sql immutable as $$
    select delivery is not null
        or kind in ('message.acked', 'message.released', 'message.retried', 'message.discarded', 'message.lease_expired')
        or kind = 'message.dead_lettered' and data ->> 'reason' in ('rejected', 'non_retryable', 'retries_exhausted')
$$;

-- Returns when a queue was last used according to the old, closed log partitions (eventstore/closed.sql). It does not
-- search further back than the timestamp in the parameter known.
create function leat_core.closed_last_use(channel leat.channels, known timestamptz, active bigint, out used timestamptz)
language plpgsql stable set search_path = '' set enable_seqscan = off set plan_cache_mode = force_custom_plan as $$
declare
    part record;
begin
    for part in select * from leat_core.closed_ranges(channel.epoch, active) order by high desc loop
        begin
            select e.at into used
            from leat_core.events_in(part.low, part.high) e
            where e.channel_id = channel.id and e.message_ids is not null and leat_core.is_consumer_activity(e.kind, e.delivery, e.data)
            order by e.position desc
            limit 1;
            raise sqlstate 'LE000';
        exception
            when sqlstate 'LE000' then null;
        end;
        exit when used is not null or part.began < known - interval '1 minute';
    end loop;
end
$$;

-- Returns a channel's idle timeout, or null if none applies at the moment.
create function leat_core.idle_limit(channel leat.channels) returns interval
language plpgsql set search_path = '' as $$
declare
    expires jsonb := channel.amqp #> '{arguments,x-expires}';
begin
    if channel.amqp @> '{"autoDelete": true}' and not channel.amqp @> '{"exclusive": true}' then
        if jsonb_typeof(expires) = 'number' and channel.delete_after = '40 s' then -- storage format 2 stored 40 s here instead of the x-expires value
            return expires::float8 * interval '1 ms';
        elsif expires is null and not exists (select from leat.queue_uses u where u.channel_id = channel.id and u.broker is not null) then
            return null; -- the queue has not had its first consumer yet
        end if;
    end if;
    return nullif(channel.delete_after, '0');
end
$$;

-- Reports whether a channel has a consumer, a mirror or a leased message. Leases of the actor who wants
-- to delete it do not count. With idle, the channel is also in use until its delete_after has passed,
-- unless it has reached its Stream-Expires-At or is an exclusive queue of a dead broker.
--
-- The result only justifies a deletion under both the row lock and the advisory lock of the channel.
create function leat_core.channel_in_use(channel leat.channels, idle boolean, actor text default null) returns boolean
language plpgsql set search_path = '' as $$
declare
    span interval := leat_core.idle_limit(channel);
    used timestamptz;
begin
    if idle and ((channel.durable_stream ->> 'expiresAt')::timestamptz < clock_timestamp()
        or leat_core.broker_is_dead(channel.amqp ->> 'owner'))
    then
        return false;
    elsif idle and span is null then
        return true;
    elsif channel.kind = 'queue' and not exists (select from leat.views_alive) then -- leases are unknown until the rebuild ends
        if not idle then
            perform leat_core.need_views();
        end if;
        return true;
    elsif exists (select from leat.queue_uses u where u.channel_id = channel.id and u.consumers > 0)
        or exists (select from leat.mirrors m where m.channel_id = channel.id)
        or exists (select from leat_core.leased_runs(channel.id, null) r where idle or (r.owner = actor) is not true)
    then
        return true;
    elsif not idle then
        return false;
    elsif not leat_core.idle_for(channel.declared_at, span) then
        return true;
    end if;
    used := leat_core.last_use(channel);
    -- An idle queue still counts as in use until the sweeper, however far behind, has dead-lettered the messages that
    -- expired before the queue did.
    return not leat_core.idle_for(used, span) or channel.dead_letter_expired and exists (
        select from leat.queue_runs r
        where r.expires_at is not null and r.state <= $DELAYED and r.expires_at <= least(used + span, clock_timestamp()) and r.channel_id = channel.id);
end
$$;
