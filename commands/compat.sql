-- Deprecated functions of earlier releases.

-- Brokers of 1.5.0 call this for a recall with again. The error sends their clients to a broker that can plan it.
create function leat_core.superseded(r leat.republishes, ids bigint[]) returns bigint[]
language sql as $$
    select string_to_array(leat_core.refuse_outdated_broker(), ',')::bigint[]
$$;

create function leat_core.redrive_target(target text) returns text
language plpgsql set search_path = '' as $$
begin
    if target is null then
        raise exception 'target must not be null' using errcode = 'LE003', column = 'target';
    end if;
    return target;
end
$$;

create function leat.redrive(queue text, target text, message_ids bigint[], ttl interval default null)
    returns table (message_id bigint, result text)
language plpgsql security definer set search_path = '' as $$
begin
    return query
    select r.message_id, case r.result when 'recovered' then 'redriven' else r.result end
    from leat.recover(queue, message_ids, ttl, leat_core.redrive_target(target)) r;
end
$$;
comment on function leat.redrive is 'Deprecated: use leat.recover with target.';

create function leat.redrive_all(
    queue       text,
    target      text,
    routing_key text default null,
    reason      text default null,
    died_after  timestamptz default null,
    died_before timestamptz default null,
    ttl         interval default null,
    out redriven     bigint,
    out circuit_open bigint,
    out busy         bigint
)
language plpgsql security definer set search_path = '' as $$
begin
    select r.recovered, r.circuit_open, r.busy
    into redriven, circuit_open, busy
    from leat.recover_all(queue, routing_key, reason, died_after, died_before, ttl, leat_core.redrive_target(target)) r;
end
$$;
comment on function leat.redrive_all is 'Deprecated: use leat.recover_all with target.';
