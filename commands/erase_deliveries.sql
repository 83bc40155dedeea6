-- On queues with key_concurrency, message.delivered events record routing keys. These functions find such keys for an
-- erasure (see eventstore/erasure/deliveries.go). Events that refer to an erased message directly are found by
-- leat_core.echoes_of.

-- Returns the other events appended by the same leasing queries as the given delivery events. It searches only nearby
-- log positions: such a query allocates its positions back to back, with only a few events of concurrent transactions
-- in between.
create function leat_core.rest_of_claims(deliveries bigint[]) returns setof bigint
language plpgsql stable set search_path = '' set enable_seqscan = off set jit = off set plan_cache_mode = force_custom_plan as $$
declare
    near record;
begin
    for near in
        select d.channel_id, array_agg(distinct d.at) as times, unnest(range_agg(int8range(d.position - 100000, d.position + 100000))) as span
        from leat_core.closed_events(deliveries) d
        where d.position is not null
        group by d.channel_id
    loop
        return query
        select e.position
        from leat_core.events_in(lower(near.span), upper(near.span)) e
        where e.channel_id = near.channel_id and e.message_ids is not null and e.kind = 'message.delivered'
          and e.routing_key <> '' and e.at = any (near.times) and e.position <> all (deliveries);
    end loop;
end
$$;

-- Returns the deliveries in [low, high) with the given routing key. A search by message may miss them, if retention
-- dropped the message or an earlier release erased it. channels restricts the queues; null means all.
create function leat_core.deliveries_with_key(key text, channels integer[], low bigint, high bigint) returns setof bigint
language plpgsql stable set search_path = '' set enable_seqscan = off set jit = off set plan_cache_mode = force_custom_plan as $$
declare
    piece record;
begin
    for piece in select * from leat_core.index_ranges(array[leat_core.key_term(key)], low, high) loop
        return query
        select e.position
        from leat.events e
        where e.position between piece.first and piece.last and (piece.positions is null or e.position = any (piece.positions))
          and e.message_ids is not null and e.kind = 'message.delivered' and e.routing_key = key and (channels is null or e.channel_id = any (channels));
    end loop;
end
$$;
