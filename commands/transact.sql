-- Transactions that share a commit (transact_group.go) run in one round trip, so the broker cannot roll back after it has seen a
-- refusal. Their statements note refusals instead, and still return their results, from which the broker learns whom to leave out.

-- Returns its argument. If that is false, leat_core.roll_back_refusals fails in this transaction. It must stay in
-- PL/pgSQL: the planner would inline an SQL function, see that the result is never null, and drop the call.
create function leat_core.accepted(accepted boolean) returns boolean
language plpgsql as $$
begin
    if accepted then
        return true;
    end if;
    perform set_config('leat.refused', 'on', true);
    return false;
end
$$;

create function leat_core.roll_back_refusals() returns void
language plpgsql as $$
begin
    if current_setting('leat.refused', true) = 'on' then
        raise exception 'Leat has refused a transaction, and repeats the others that shared its commit.' using errcode = 'LE000';
    end if;
end
$$;
