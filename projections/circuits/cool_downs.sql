-- Lets some time pass for all open circuits that wait for their probe, and returns the probe time of those whose cool-down
-- has ended. leat sandbox calls it when a test skips time. As in leat_core.resume_probes, the circuit's row lock keeps the
-- event in order with the key's other events.
create function leat_core.shorten_cool_downs(skipped interval, actor text) returns timestamptz
language plpgsql set search_path = '' set lock_timeout = '10s' as $$
declare
    now_    timestamptz := clock_timestamp();
    circuit leat.circuits;
begin
    for circuit in
        update leat.circuits c
        set probe_at = greatest(now_, c.probe_at - skipped), changed_at = now_
        where c.state = 'open' and c.probe_at > now_
        returning c.*
    loop
        perform leat_core.change_circuit(circuit, 'time_skipped', now_, actor);
    end loop;
    return now_;
end
$$;
