-- Reports whether a task that serves many channels in one transaction includes a channel (eventstore.FailingChannels). A null
-- scope has all channels. The planner inlines this function, and coalesce keeps it from expecting only a few rows.
create function leat_core.in_scope(channel integer, scope int4multirange) returns boolean
language sql immutable as $$
    select coalesce(scope @> channel, true)
$$;

-- Returns the scope that has these channels.
create function leat_core.scope_of(channels integer[]) returns int4multirange
language sql immutable as $$
    select coalesce(range_agg(int4range(u.id, u.id, '[]')), '{}') from unnest(channels) u (id)
$$;
