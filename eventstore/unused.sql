-- Reports whether the log has recorded nothing but that brokers have run on it, or have rebuilt its empty views. A restore
-- may replace such a log. So it is not sealed or archived, and keeps its first partition, until it gets another event.
create function leat_core.log_is_unused() returns boolean
language plpgsql stable set search_path = '' set enable_seqscan = on set jit = off as $$
begin
    if exists (select from leat.channels) or exists (select from leat.closed_partitions) then
        return false;
    end if;
    return not exists (select from leat.events e where e.kind not in ('broker.started', 'broker.stopped', 'views.rebuild_started'));
end
$$;
