-- Transactions that share a commit (transact_group.go) run in one round trip, so the broker cannot roll back after it has seen a
-- refusal. Their statements note refusals instead, and still return their results, from which the broker learns whom to leave out.

-- Returns its argument. If that is false, leat_core.roll_back_refusals fails in this transaction.
create function leat_core.accepted(accepted boolean) returns boolean
language sql as $$
    select case when accepted then true else set_config('leat.refused', 'on', true) is null end
$$;

create function leat_core.roll_back_refusals() returns void
language plpgsql as $$
begin
    if current_setting('leat.refused', true) = 'on' then
        raise exception 'Leat has refused a transaction, and repeats the others that shared its commit.' using errcode = 'LE000';
    end if;
end
$$;
