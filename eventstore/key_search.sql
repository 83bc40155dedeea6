-- These functions find events through the key index (key_index.sql, which defines terms, entries and spans).
--
-- They return log ranges as (first, last, positions). For an indexed range, positions lists the only events that can
-- match. If it is null, the range is not indexed, and the caller must scan it. Either way the caller must recheck its
-- conditions, because different keys may have the same hash.

-- Looks up terms in [low, high). Returns log ranges that cover it, in any order: indexed ones with
-- their candidate positions, and others for the caller to scan. This suits many terms with few events each.
create function leat_core.index_ranges(terms integer[], low bigint, high bigint) returns table (first bigint, last bigint, positions bigint[])
language sql stable set search_path = '' set enable_seqscan = off set enable_bitmapscan = off as $$
    with spans as materialized (
        select s, s.low, s.high from leat.key_spans s where s.low < index_ranges.high and s.high > index_ranges.low and index_ranges.low < index_ranges.high
    )
    select min(f.position), max(f.position), array_agg(distinct f.position)
    from spans s, unnest(terms) t (term), lateral (
        -- The planner may build the range even if there is no span, so it has to be valid for any arguments.
        select leat_core.entry_position(unnest(leat_core.term_entries(
            s.s, t.term, int8range(least(index_ranges.low, index_ranges.high), index_ranges.high), false, null)), s.high)
    ) f (position)
    having count(*) > 0
    union all
    select lower(r), upper(r) - 1, null
    from unnest(int8multirange(int8range(least(low, high), high)) - (select coalesce(range_agg(int8range(s.low, s.high)), '{}') from spans s)) r
$$;

-- Returns the positions within a range at which events may have a routing key. A span in which the
-- key has at least "most" events counts as a whole, and so does what is not indexed.
create function leat_core.key_candidates(routing_key text, within int8range, most integer) returns int8multirange
language plpgsql stable set search_path = '' set enable_seqscan = off set enable_bitmapscan = off set plan_cache_mode = force_generic_plan as $$
declare
    span       leat.key_spans;
    entries    bigint[];
    candidates int8multirange := int8multirange(within);
begin
    for span in
        select * from leat.key_spans s
        where routing_key <> '' and s.low >= coalesce((leat_core.key_span_at(lower(within))).low, lower(within)) and s.low < upper(within)
    loop
        entries := leat_core.term_entries(span, leat_core.key_term(routing_key), within, false, most);
        continue when cardinality(entries) >= most;
        candidates := candidates - int8multirange(int8range(span.low, span.high))
            + (select coalesce(range_agg(int8range(p, p + 1)), '{}') from unnest(entries) e, leat_core.entry_position(e, span.high) p);
    end loop;
    return candidates;
end
$$;

-- Returns the terms under which the index lists the copy and failure events of the given messages.
create function leat_core.message_terms(ids bigint[]) returns integer[]
language sql immutable as $$
    select array(select distinct leat_core.message_term(i) from unnest(ids) i)
$$;

-- Returns the index terms that find the messages with a dedup id up to a position, and their copies.
-- Copies need separate terms, because they do not store the dedup id.
create function leat_core.dedup_terms(dedup_id text, upto bigint) returns integer[]
language plpgsql stable set search_path = '' set enable_seqscan = off set enable_bitmapscan = off set plan_cache_mode = force_custom_plan as $$
declare
    search_range record;
    origins      bigint[];
begin
    for search_range in select * from leat_core.index_ranges(array[leat_core.dedup_term(dedup_id)], 1, upto + 1) loop
        origins := origins || coalesce(search_range.positions, array(
            select w.position
            from leat_core.walk($q$
                select e.position from leat.events e where e.position >= $1 and e.position < $2 and e.data ->> 'dedupId' = $3
            $q$, leat_core.parts(search_range.first - 1, search_range.last), dedup_id) w (position bigint)));
    end loop;
    return leat_core.dedup_term(dedup_id) || leat_core.message_terms(origins);
end
$$;

-- Does one step of a key index search by dedup id, routing key or channels, ignoring null or empty conditions. Returns
-- the part of [low, high] that the step covers, starting at low, or at high if backwards. If that part is indexed, it
-- also returns the candidate positions, in search order and from only a few partitions. The parameter enough limits
-- their number. Without any condition, it returns the whole range.
--
-- The index usually lacks the newest events. If they are few, a backwards search by key finds their candidates
-- itself, which spares the caller a step.
create function leat_core.search_index(
    routing_key text, dedup_id text, channels integer[], low bigint, high bigint, backwards boolean, enough integer,
    out first bigint, out last bigint, out positions bigint[]
)
language plpgsql stable set search_path = '' set enable_seqscan = off set enable_bitmapscan = off set plan_cache_mode = force_generic_plan as $$
declare
    full_range  int8range := int8range(low, high + 1);
    rest        int8range := full_range; -- the range not yet searched
    span        leat.key_spans := leat_core.key_span_at(case when backwards then high else low end);
    max_entries integer := enough; -- maximum index entries to read per search key in one step
    newest      leat.key_spans;
    terms       integer[];
    hits        record;
    other       record;
begin
    select s.* into newest from leat.key_spans s order by s.low desc limit 1;
    if backwards and newest.high between greatest(low + 1, high - 4096) and high and routing_key <> '' and coalesce(dedup_id, '') = '' then
        positions := leat_core.unindexed_candidates(routing_key, channels, newest.high, high);
        if positions is not null then
            span := newest;
            rest := int8range(low, newest.high);
        end if;
    end if;
    terms := case
        when span.low is null then null
        when dedup_id <> '' then leat_core.dedup_terms(dedup_id, least(high, newest.high - 1))
        when routing_key <> '' then array[leat_core.key_term(routing_key)]
        else nullif(channels, '{}') end;
    if terms is null then
        first := greatest(low, (select s.high from leat.key_spans s where backwards and span.low is null and s.low <= search_index.high order by s.low desc limit 1));
        last := least(high, (select min(s.low) - 1 from leat.key_spans s where not backwards and span.low is null and s.low > search_index.low));
        return;
    end if;
    positions := coalesce(positions, '{}');
    while span.low is not null and cardinality(positions) < enough loop
        hits := leat_core.search_span(span, terms, channels, rest, backwards, max_entries);
        rest := rest - hits.searched;
        positions := positions || hits.positions;
        if rest && int8range(span.low, span.high) and cardinality(positions) < enough then
            -- Most of the key's index entries belong to channels that were not requested. If the requested channels
            -- have far fewer events, it is cheaper to search by channel.
            if terms <> channels and cardinality(channels) <= 100 then
                other := leat_core.search_span(span, channels, channels, rest, backwards, enough);
                if cardinality(other.positions) * 240.0 / (upper(other.searched) - lower(other.searched))
                    < max_entries::numeric / (upper(hits.searched) - lower(hits.searched))
                then
                    rest := rest - other.searched;
                    positions := positions || other.positions;
                end if;
            end if;
            max_entries := least(4 * max_entries, 65536);
        end if;
        span := leat_core.key_span_at(case when backwards then upper(rest) - 1 else lower(rest) end);
    end loop;
    if leat_core.lockable_prefix(positions[1:enough]) <> positions then
        positions := leat_core.lockable_prefix(positions[1:enough]);
        rest := full_range - leat_core.range_up_to(positions[cardinality(positions)], backwards);
    end if;
    first := lower(full_range - rest);
    last := upper(full_range - rest) - 1;
end
$$;

-- Scans the events from low to high for those with a routing key and one of the channels (null: any). Returns their
-- positions, newest first, or null if the range reaches into a closed partition.
create function leat_core.unindexed_candidates(key text, channels integer[], low bigint, high bigint, out positions bigint[])
language plpgsql stable as $$ -- no SET clause: inherits the caller's planner settings and search path
begin
    select array(
        select e.position
        from leat_core.active_events() e
        where e.position between low and high and (channels is null or e.channel_id = any (channels))
          and (e.routing_key = key or e.kind = 'message.copied' and e.data -> 'keys' ? key)
        order by e.position desc)
    into positions
    where leat_core.is_active(low);
end
$$;

-- Searches part of one span, from its start or, if backwards, its end. The parameter most limits
-- the entries read per term. Returns how far it got, and the events up to there that may match one of
-- the terms and one of the channels (null: any).
create function leat_core.search_span(
    span leat.key_spans, terms integer[], channels integer[], within int8range, backwards boolean, most integer,
    out searched int8range, out positions bigint[]
)
language plpgsql stable as $$ -- no SET clause: inherits the caller's planner settings and search path
declare
    term          integer;
    entries       bigint[];
    found_entries bigint[];
begin
    searched := within * int8range(span.low, span.high);
    foreach term in array terms loop
        found_entries := leat_core.term_entries(span, term, searched, backwards, most);
        entries := entries || found_entries;
        if cardinality(found_entries) = most then
            searched := searched * leat_core.range_up_to(leat_core.entry_position(found_entries[most], span.high), backwards);
        end if;
    end loop;
    positions := '{}';
    if entries <> '{}' then
        positions := array(
            select e.position
            from (
                select distinct leat_core.entry_position(e, span.high)
                from unnest(entries) e
                where channels is null or (e & 255) in (select unnest(channels) & 255)
            ) e (position)
            where searched @> e.position
            order by case when backwards then -e.position else e.position end);
    end if;
end
$$;

-- Returns the range of positions up to and including place, in the direction of the search.
create function leat_core.range_up_to(place bigint, backwards boolean) returns int8range
language sql immutable as $$
    select case when backwards then int8range(place, null) else int8range(null, place + 1) end
$$;

-- Truncates sorted positions to a prefix that spans few enough partitions for one statement to lock. A partition has at
-- least 2^23 positions.
create function leat_core.lockable_prefix(positions bigint[]) returns bigint[]
language sql immutable as $$
    select positions[1:coalesce((
        select min(p.n) - 1 from unnest(positions) with ordinality p (position, n) group by p.position >> 23 order by 1 offset 8 limit 1), cardinality(positions))]
$$;

-- Returns the span that covers a position, or null.
create function leat_core.key_span_at(place bigint) returns leat.key_spans
language plpgsql stable as $$ -- no SET clause: inherits the caller's planner settings and search path
declare
    span leat.key_spans;
begin
    select s.* into span from leat.key_spans s where s.low <= place order by s.low desc limit 1;
    return case when span.high > place then span end;
end
$$;

-- Returns the first index entries of a term within part of a span, or the last
-- ones if backwards. If the limit most is null, returns all.
create function leat_core.term_entries(span leat.key_spans, term integer, within int8range, backwards boolean, most integer) returns bigint[]
language plpgsql stable set plan_cache_mode = force_generic_plan as $$ -- inherits the search path and other planner settings
declare
    low           bigint := greatest(lower(within), (span.high - 1) & -268435456);
    high          bigint := least(upper(within), span.high) - 1;
    lowest        bigint := leat_core.key_entry(term, low, 0);
    highest       bigint := leat_core.key_entry(term, high, 255);
    page          leat.key_pages;
    id            bigint := span.low;
    since         bigint; -- the index pages still to read are those whose last entry is in [since, upto]
    upto          bigint;
    found_entries bigint[] := '{}';
begin
    select p.* into page from leat.key_pages p where p.span = id and p.last >= lowest order by p.last limit 1;
    if not found or low > high then
        return found_entries;
    elsif page.last >= highest then -- the common case: all of the key's entries are on this one index page
        found_entries := page.entries[width_bucket(lowest, page.entries):width_bucket(highest, page.entries)];
        if (lowest <= any (found_entries)) is false then
            return '{}';
        end if;
    else
        upto := coalesce((select min(p.last) from leat.key_pages p where p.span = id and p.last >= highest), highest);
        since := lowest;
        while since <= upto and (cardinality(found_entries) < most + 240) is not false loop -- loop, since an erasure may leave index pages with fewer than their 240 entries
            select found_entries || array_agg(e.entry), case when backwards then since else max(p.last) + 1 end, case when backwards then min(p.last) - 1 else upto end
            into found_entries, since, upto
            from (
                (select * from leat.key_pages p where not backwards and p.span = id and p.last between since and upto order by p.last limit most / 240 + 2)
                union all
                (select * from leat.key_pages p where backwards and p.span = id and p.last between since and upto order by p.last desc limit most / 240 + 2)
            ) p, unnest(p.entries) e (entry);
        end loop;
    end if;
    return array(select e from unnest(found_entries) e where e between lowest and highest order by case when backwards then ~ e else e end limit most);
end
$$;
