-- Reports whether an earlier release sealed an event with an unsalted digest. An erasure can then remove only its
-- payload and headers.
create function leat_core.has_unsalted_digest("position" bigint) returns boolean
language sql stable set search_path = '' set enable_seqscan = off set enable_bitmapscan = off as $$
    select case
        when (select s.first_position from leat.tree_segments s where s.last_position >= $1 order by s.last_position limit 1) <= $1 then false
        else coalesce($1 <= greatest(
            (select b.first_position - 1 from leat.log_begin b),
            (select (e.data ->> 'to')::bigint from leat_core.last_seal() e)), false)
    end
$$;
