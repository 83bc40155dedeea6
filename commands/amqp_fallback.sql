-- AMQP clients may name a dead-letter or alternate exchange (a fallback) that does not exist yet. This function
-- connects a new channel to its own fallback, and to the channels that named it as theirs. It runs within the
-- declaration, under the topology lock, so no message is routed while both channels exist but are not yet connected.
create function leat_core.connect_fallbacks(channel leat.channels, actor text) returns void
language plpgsql as $$ -- inherits the planner settings and search path of its caller
declare
    pair record;
begin
    for pair in
        select channel.name as source, channel.kind, c.name as target
        from leat.channels c
        where c.name = channel.amqp ->> 'fallback' and c.deleted_at is null and channel.dead_letter_to is null
          and (c.amqp ->> 'vhost' <> channel.amqp ->> 'vhost') is not true
        union
        select c.name, c.kind, channel.name
        from leat.channels c
        where c.amqp ->> 'fallback' = channel.name and c.deleted_at is null and c.dead_letter_to is null
          and (c.amqp ->> 'vhost' <> channel.amqp ->> 'vhost') is not true
    loop
        if pair.kind = 'exchange' then
            perform leat_core.declare_link(pair.source, pair.target, jsonb_populate_record(null::leat.links, '{"match": "unmatched"}'), actor);
        else
            perform leat_core.alter_channel(pair.source, jsonb_build_object('dead_letter_to', pair.target), actor);
        end if;
    end loop;
end
$$;
