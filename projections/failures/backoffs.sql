-- A delayed run of a standard queue is in a backoff if a failure has set its due time. Any other was delayed on purpose: by its
-- publish, a snooze or a new due time. An eviction has to find the oldest of the first kind without reading the second (evict.sql).
--
-- So a run in a backoff has minus its first_id in the column returned. The index runs_returned then lists these runs by age, below
-- the positions that floors look for. A change of the due time or the state removes the mark.
--
-- While a session holds an old snapshot, that index keeps an entry for each backoff that has ended. So scans start at a lower bound,
-- first_backoff. A queue that evicts has it in leat.queue_sizes, to which each failure adds a row anyway.

-- Reports whether the value of a run's column returned says that it is in a backoff. The planner inlines this function and the next three.
create function leat_core.marks_backoff(returned bigint) returns boolean
language sql immutable as $$
    select (returned < 0) is true
$$;

-- Returns the value of the column returned for a run in a backoff.
create function leat_core.backoff_mark(first_id bigint) returns bigint
language sql immutable as $$
    select -first_id
$$;

-- Returns the value of the column returned for a part of a run, which begins with first_id.
create function leat_core.returned_of_part(returned bigint, first_id bigint) returns bigint
language sql immutable as $$
    select case when leat_core.marks_backoff(returned) then leat_core.backoff_mark(first_id) else returned end
$$;

-- Returns the oldest runs in a backoff that begin at or after first_backoff. If that is null, it returns none.
create function leat_core.first_backoff_runs(queue integer, first_backoff bigint, most bigint)
returns table (tid tid, ids bigint[], origins bigint[])
language sql stable as $$
    select r.ctid, r.ids, r.origins
    from leat.queue_runs r
    where r.channel_id = queue and r.returned <= leat_core.backoff_mark(first_backoff)
    order by r.returned desc
    limit most
$$;

-- Raises the lower bound of a queue's runs in a backoff to the oldest of them. A failure that the statement does not see has a row
-- that it does not change. Only the holder of the append lock may change these rows, and this function does not wait for it.
create function leat_core.raise_first_backoff(queue integer) returns void
language plpgsql as $$ -- runs under its callers' settings
begin
    if not leat_core.try_append_lock(leat_core.append_lock(queue, '')) then
        return;
    end if;
    with bounds as materialized (
        select s.ctid as tid, s.first_backoff
        from leat.queue_sizes s
        where s.channel_id = queue and s.position >= coalesce((select b.since from leat_core.size_bound(queue) b), 0) and s.first_backoff is not null
    )
    update leat.queue_sizes s
    set first_backoff = (select r.ids[1] from leat_core.first_backoff_runs(queue, (select min(b.first_backoff) from bounds b), 1) r)
    where s.ctid = any (array(select b.tid from bounds b));
end
$$;
