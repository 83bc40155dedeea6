-- Returns the existing channel with this name, or raises an error. If kind is given, the channel must be of that kind.
-- The parameter field names the request field to report in the error.
create function leat_core.live_channel(name text, field text default '', kind text default null) returns leat.channels
language plpgsql stable set search_path = '' as $$
declare
    channel leat.channels;
begin
    select c.* into channel from leat.channels c where c.name = live_channel.name and c.deleted_at is null;
    if not found or channel.kind <> live_channel.kind then
        raise exception 'There is no % %', coalesce(live_channel.kind, 'channel'), coalesce(to_json(name)::text, 'null') || case channel.kind
            when 'queue' then format(': it is a queue. Consume it (/v1/queues/%s/consume, leat consume) or poll it instead.', name)
            when 'stream' then format(': it is a stream. Subscribe to it (/v1/streams/%s/subscribe, leat tail) instead.', name)
            when 'exchange' then ': it is an exchange, which stores nothing.'
            else '.' end
            using errcode = 'LE002', column = field, datatype = case when found then 'wrong_kind' else '' end;
    end if;
    return channel;
end
$$;

-- Returns the other queues that forward their dead letters to a channel.
create function leat_core.dead_letter_sources(target integer) returns table (id integer, name text)
language sql stable as $$ -- no SET clause, so that it is inlined
    select c.id, c.name from leat.channels c where c.dead_letter_to = target and c.deleted_at is null and c.id <> target
$$;

-- Returns the error with which the deletion of a channel is refused unless it is forced, or nulls. The parameter held is
-- the number of its messages: a deletion counts them under lock, and a preview does not.
create function leat_core.deletion_refusal(channel leat.channels, held bigint, out errcode text, out message text)
language plpgsql stable as $$ -- inherits the planner settings and search path of its caller
declare
    sources text := (select string_agg(s.name, ', ' order by s.name) from leat_core.dead_letter_sources(channel.id) s);
begin
    if sources is not null then
        errcode := 'LE024';
        message := format('Channel %s takes the dead letters of %s. Alter those first, or force it.', channel.name, sources);
    elsif held > 0 and leat_core.key_holder(channel) is not null then
        errcode := 'LE005';
        message := format('Channel %s holds %s messages that %s has parked. Apply them first. If you force it, the later messages of their keys go on without them.',
            channel.name, held, leat_core.key_holder(channel));
    elsif held > 0 then
        errcode := 'LE005';
        message := format('Channel %s holds %s messages. Settle or purge them first, or force it.', channel.name, held);
    end if;
end
$$;

-- Returns the highest ids that the log has given to a channel and to a link.
create function leat_core.catalog_ids(out channel integer, out link integer)
language sql stable set search_path = '' set enable_seqscan = off as $$
    select max(case e.kind when 'catalog.snapshot' then (e.data ->> 'last_channel')::integer else e.channel_id end),
        max(case e.kind when 'catalog.snapshot' then e.data ->> 'last_link' when 'link.declared' then e.data ->> 'id' end::integer)
    from leat_core.rare_log('{channel.declared,link.declared,catalog.snapshot}') e
$$;
