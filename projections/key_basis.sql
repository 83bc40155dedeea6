-- Checks whether an application's snapshot of a stream key still matches the key's history. Loading a key returns a
-- fingerprint of its history, called the basis, which the application stores with the snapshot. It is an array of:
--
--   1  the time at which the stream was declared, in microseconds
--   2  the stream's epoch
--   3  the number of erased versions of the key
--   4  leat_core.erasure_mark when those were counted, or -1. While it stays the same, they are not counted again.

-- Returns a marker for detecting new erasures: the position of the latest one, which always advances because erasures
-- commit in order. Closing a log partition also advances the marker.
create function leat_core.erasure_mark() returns bigint
language plpgsql stable set search_path = '' set enable_seqscan = off as $$
begin
    return (select greatest(max(e.position), leat_core.active_from() - 1) from leat_core.active_events() e
        where e.kind = 'message.erased' and leat_core.is_rare(e.kind, e.data));
end
$$;

-- Counts the versions of a key from low to high that have no message, apart from those that a restore has undone.
create function leat_core.count_erased(channel integer, key text, low bigint, high bigint, spent bigint[]) returns bigint
language plpgsql stable as $$ -- runs under its callers' settings
begin
    return greatest(high - low + 1, 0)
        - (select count(k.stream_offset) from leat.stream_keys k where k.channel_id = channel and k.routing_key = key and k.version >= low)
        - (select count(distinct v) from generate_subscripts(spent, 1) n, generate_series(greatest(spent[n][1] + 1, low), least(spent[n][2], high)) v);
end
$$;

-- Returns the current basis of a key (a fingerprint of its history), and whether an application's snapshot of the key
-- is still valid. Arguments:
--
--   trimmed  the last version that retention has removed
--   spent    the key's (version, highest) pairs from leat.spent_versions
--   taken    the version at which the snapshot was taken
--   known    the basis stored with the snapshot
create function leat_core.key_basis(
    channel integer, key text, head bigint, trimmed bigint, spent bigint[], taken bigint, known bigint[], out basis bigint[], out valid boolean
)
language plpgsql stable set search_path = '' set enable_seqscan = off as $$
declare
    stream record;
    span   bigint[];
    low    bigint := trimmed + 1; -- where the key's present history begins
    mark   bigint := -1;
    erased bigint;
begin
    select c.name, c.epoch as first_epoch, (extract(epoch from c.declared_at) * 1000000)::bigint as declared,
        coalesce((select max(k.epoch) from leat.epochs k where k.channel_id = channel), c.epoch) as epoch
    into stream
    from leat.channels c
    where c.id = channel;
    valid := taken <= head;
    if spent is not null then
        foreach span slice 1 in array spent loop
            if span[1] in (0, span[2]) then -- all messages of the key were erased, or undone by a restore
                low := greatest(low, span[2] + 1);
                span[1] := 0;
            end if;
            valid := valid and taken not between span[1] + 1 and span[2];
        end loop;
    end if;
    -- A snapshot stored without a basis (history fingerprint) has an unknown age, so assume that it dates from the
    -- first stream of this name.
    if known is null and taken > 0 and trimmed = 0 then
        known := array[stream.declared, stream.first_epoch, 0, 0];
        valid := valid and not exists (select from leat.channels c where c.name = stream.name and c.id <> channel and c.versioned);
    end if;

    if head - low >= 100 then -- for fewer versions, a recount is cheaper than validating the cached erasure count
        mark := leat_core.erasure_mark();
    end if;
    if mark >= 0 and (known[1], known[2], known[4]) = (stream.declared, stream.epoch, mark) and valid then
        erased := known[3];
    else
        erased := leat_core.count_erased(channel, key, low, head, spent);
    end if;
    basis := array[stream.declared, stream.epoch, erased, mark];

    if taken = 0 or not valid then
        return;
    elsif known is null then -- a snapshot of trimmed messages cannot be rebuilt, so accept it when in doubt
        valid := leat_core.count_erased(channel, key, greatest(taken, low), head, spent) = 0;
        return;
    end if;
    valid := known[1] = stream.declared and (erased = known[3] or erased < known[3] and trimmed > 0);
    if valid and known[2] <> stream.epoch then -- the stream was restored: the last message of the snapshot must predate that
        valid := exists (
            select from leat.past_epochs p
            where p.channel_id = channel and p.epoch = known[2] and p.same_below > coalesce((
                select k.stream_offset from leat.stream_keys k
                where k.channel_id = channel and k.routing_key = key and k.version <= taken
                order by k.version desc
                limit 1), -1));
    end if;
end
$$;
