-- Deprecated functions of earlier releases.

create function leat.make_partitions(size bigint) returns integer
language plpgsql security definer set search_path = '' as $$
begin
    if size is null or size not between 1 and 1099511627776 then
        raise exception 'size must be from 1 to 2^40' using errcode = 'LE003', column = 'size';
    end if;
    return leat_core.make_partitions(size, ahead => 2);
end
$$;
comment on function leat.make_partitions(bigint) is 'Deprecated: use leat.make_partitions().';
