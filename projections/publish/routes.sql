-- Routing in SQL, for callers without a broker's compiled routes (commands/internal/routing).

-- Returns the routes of messages that enter a channel, as leat_core.write_messages takes them. The headers
-- of a copy are laid over those of its origin.
create function leat_core.route(
    channel integer, routing_keys text[], headers jsonb[], origins bigint[], out msg_indexes integer[], out channels integer[], out keys text[]
)
language plpgsql stable as $$ -- runs under its callers' settings
#variable_conflict use_variable
begin
    if origins is not null then
        headers := array(
            select coalesce(m.headers, '{}') || coalesce(m.own, '{}')
            from rows from (unnest(headers), leat_core.contents_at(origins)) m (own));
    end if;
    select array_agg(r.n), array_agg(r.target_id), array_agg(r.routing_key) into msg_indexes, channels, keys
    from (select * from leat_core.routes_of(array_fill(channel, array[cardinality(routing_keys)]), routing_keys, headers) order by 2, 1) r;
end
$$;

-- Reports whether a topic pattern matches a routing key. It backtracks only to the last #, so the work is at most the
-- product of their lengths.
create function leat_core.topic_matches(pattern text, key text) returns boolean
language plpgsql immutable as $$
declare
    wanted text[] := string_to_array(pattern, '.');
    words  text[] := string_to_array(key, '.');
    p      integer := 1;
    w      integer := 1;
    many   integer; -- index of the last # wildcard reached in the pattern
    taken  integer; -- the first word of the key that the last # wildcard has not consumed
begin
    loop
        if wanted[p] = '#' then
            many := p;
            taken := w;
        elsif w > cardinality(words) then
            return p > cardinality(wanted);
        elsif wanted[p] in ('*', words[w]) then
            w := w + 1;
        elsif many is null then
            return false;
        else
            taken := taken + 1;
            w := taken;
            p := many;
        end if;
        p := p + 1;
    end loop;
end
$$;

-- Returns the queues and streams that get copies of messages, and the routing key of each copy.
-- Message n, from 1, was published to channels[n] with the key keys[n] and the headers headers[n]
-- (null: none).
--
-- A message follows the enabled links breadth first, through exchanges and queues alike. It
-- reaches each channel once: over the fewest links, and then over the link with the lowest id. A
-- link may give the copy another key.
--
-- The header amqp-keys has more routing keys. They count like the message's own key, which the
-- copies keep. A link that gives a copy another key replaces them too, so that the publisher cannot
-- choose the way from there on.
--
-- The function is stable, so that all its statements use one snapshot. The caller holds shared
-- locks of the channels (leat_core.lock_class('channel')). So leat_core.delete_channel deletes no
-- target before the transaction ends. The function uses the settings of its callers, which allow
-- only index scans.
create function leat_core.routes_of(channels integer[], keys text[], headers jsonb[])
returns table (n integer, target_id integer, routing_key text)
language plpgsql stable rows 100 as $$
#variable_conflict use_column
declare
    -- The frontier of the search: the channels that messages reached in the last step, and their keys there. A message
    -- with the header amqp-keys has an element for each key. These are variables, because PostgreSQL can index an array
    -- variable in constant time.
    at_indexes  integer[];
    at_channels integer[];
    at_keys     text[];
    own_keys    text[];  -- the keys that copies keep
    rewritten   boolean[]; -- a link has replaced the key
    keyed       boolean; -- some message has the header amqp-keys
    -- The links that messages follow in this step of the search. found_at holds indexes into the frontier arrays, such
    -- as at_indexes.
    found_at    integer[];
    found_links integer[];
    found_ends  integer[]; -- the target channel of each link that is followed
    found_keys  text[]; -- the keys that the links give to copies; null: none
    -- Whether there are outgoing links of each match type. If not, the search for them is skipped.
    topics      boolean;
    headed      boolean;
    unmatched   boolean;
    -- For topics: the channels and keys reached in the last step, each pair once, and how many words each key has.
    channels_   integer[];
    keys_       text[];
    lengths     integer[];
    -- The messages, and the channels that they have reached in all steps.
    seen_indexes integer[];
    seen         integer[];
    hit          record;
begin
    select array_agg(u.n::integer), array_agg(u.channel), array_agg(u.key),
        exists (select from unnest(routes_of.headers) h (headers) where h.headers ? 'amqp-keys')
    into at_indexes, at_channels, own_keys, keyed
    from unnest(channels, keys) with ordinality u (channel, key, n)
    join leat.channels c on c.id = u.channel and c.linked;

    while at_indexes is not null loop
        at_keys := own_keys;
        if keyed then
            select array_agg(k.n), array_agg(k.channel), array_agg(k.key), array_agg(k.own), array_agg(k.rewritten)
            into at_indexes, at_channels, at_keys, own_keys, rewritten
            from (
                select a.n, a.channel, a.own as key, a.own, a.rewritten
                from unnest(at_indexes, at_channels, own_keys, rewritten) a (n, channel, own, rewritten)
                union all
                select a.n, a.channel, k.key #>> '{}', a.own, a.rewritten
                from unnest(at_indexes, at_channels, own_keys, rewritten) a (n, channel, own, rewritten)
                cross join lateral jsonb_path_query(routes_of.headers[a.n], '$."amqp-keys"[*] ? (@.type() == "string")') k (key)
                where a.rewritten is not true
            ) k;
        end if;

        select array_agg(a.i::integer), array_agg(l.id), array_agg(l.target_id), array_agg(l.rewrite_key),
            exists (select from leat.links l where l.source_id = any (at_channels) and l.match = 'topic'),
            exists (select from leat.links l where l.source_id = any (at_channels) and l.match = 'headers'),
            exists (select from leat.links l where l.source_id = any (at_channels) and l.match = 'unmatched')
        into found_at, found_links, found_ends, found_keys, topics, headed, unmatched
        from (
            -- offset 0 makes PostgreSQL look into the index once for each channel and key.
            select k.channel, k.key, l.*
            from (select distinct u.channel, u.key from unnest(at_channels, at_keys) u (channel, key)) k
            cross join lateral (
                select l.id, l.target_id, l.rewrite_key
                from leat.links l
                where l.source_id = k.channel and l.match = 'all' and l.enabled
                union all
                select l.id, l.target_id, l.rewrite_key
                from leat.links l
                where l.source_id = k.channel and l.match = 'exact' and coalesce(l.pattern, '') = k.key and l.enabled
            ) l
            offset 0
        ) l
        join unnest(at_channels, at_keys) with ordinality a (channel, key, i) on a.channel = l.channel and a.key = l.key;

        if topics then
            select array_agg(d.channel), array_agg(d.key),
                array_agg(case when d.key = '' then 0 else length(d.key) - length(replace(d.key, '.', '')) + 1 end)
            into channels_, keys_, lengths
            from (select distinct u.channel, u.key from unnest(at_channels, at_keys) u (channel, key)) d;

            with recursive walk (m, prefix, many, word, hashes) as (
                -- Find the topic pattern prefixes that match the first words of each key. In each row, "prefix" has a
                -- dot after every word, "word" is the number of key words matched, and "many" means that the prefix
                -- ends with #. UNION removes rows that are reached in several ways. Each # multiplies the rows, so the
                -- recursion stops at the second one, and the patterns with that prefix are tested one by one.
                select k.m::integer, '', false, 0, 0 from unnest(channels_) with ordinality k (channel, m)
                union
                select w.m, s.*
                from walk w
                cross join lateral (
                    select w.prefix || x.word || '.', x.word = '#',
                        case when x.word <> '#' then w.word + 1 when w.hashes = 0 then w.word end, w.hashes + (x.word = '#')::integer
                    from (
                        select split_part(keys_[w.m], '.', w.word + 1) as word where w.word < lengths[w.m]
                        union all
                        select '*' where w.word < lengths[w.m]
                        union all
                        select '#'
                    ) x
                    -- In byte order, a slash directly follows a dot. So this range covers the patterns with this
                    -- prefix, and few others. The limit makes the subquery a single index lookup.
                    cross join lateral (
                        select from leat.links l
                        where l.source_id = channels_[w.m] and l.match = 'topic'
                          and coalesce(l.pattern, '') between w.prefix || x.word and w.prefix || x.word || '/'
                        limit 1
                    ) l
                    union all
                    select w.prefix, true, w.word + 1, w.hashes
                    where w.many and w.word < lengths[w.m]
                ) s
                where w.hashes < 2
            )
            select found_at || array_agg(a.i::integer), found_links || array_agg(l.id), found_ends || array_agg(l.target_id),
                found_keys || array_agg(l.rewrite_key)
            into found_at, found_links, found_ends, found_keys
            from walk w
            cross join lateral (
                select l.id, l.target_id, l.rewrite_key
                from leat.links l
                where l.source_id = channels_[w.m] and l.match = 'topic' and l.enabled
                  and coalesce(l.pattern, '') between left(w.prefix, -1) and left(w.prefix, -1) || case when w.hashes = 2 then '/' else '' end
                  and (w.hashes < 2 or leat_core.topic_matches(l.pattern, keys_[w.m]))
                offset 0
            ) l
            join unnest(at_channels, at_keys) with ordinality a (channel, key, i) on a.channel = channels_[w.m] and a.key = keys_[w.m]
            where w.word = lengths[w.m] or w.hashes = 2;
        end if;

        if headed then
            select found_at || array_agg(a.i::integer), found_links || array_agg(l.id), found_ends || array_agg(l.target_id),
                found_keys || array_agg(l.rewrite_key)
            into found_at, found_links, found_ends, found_keys
            from (
                select h.channel, h.headers, l.id, l.target_id, l.rewrite_key
                from (
                    select distinct u.channel, coalesce(routes_of.headers[u.n], '{}') as headers from unnest(at_indexes, at_channels) u (n, channel)
                ) h
                join leat.links l on l.source_id = h.channel and l.match = 'headers' and l.enabled
                -- A cheap prefilter that eliminates most links.
                where (l.header_mode = 'any' or h.headers @> jsonb_strip_nulls(l.headers) or h.headers ? 'amqp-values')
                  -- A null matches any value. In mode any, at least one header must match; in mode all, every header
                  -- must.
                  and (l.header_mode = 'any') = exists (
                      select from jsonb_each(l.headers) p
                      where (l.header_mode = 'any') = case
                          when p.value = 'null' then h.headers ? p.key
                          -- For AMQP channels, test for equality rather than JSON containment, as RabbitMQ does. Also
                          -- try the header amqp-values, which holds the original form of values such as byte strings.
                          when (select c.amqp is not null from leat.channels c where c.id = h.channel)
                              then (p.value = h.headers -> p.key
                                  or p.value = h.headers -> 'amqp-values' -> p.key and leat_core.is_encoding_of(p.value, h.headers -> p.key)) is true
                          else h.headers @> jsonb_build_object(p.key, p.value)
                          end)
                offset 0
            ) l
            join unnest(at_indexes, at_channels) with ordinality a (n, channel, i)
                on a.channel = l.channel and coalesce(routes_of.headers[a.n], '{}') = l.headers;
        end if;

        if unmatched then
            select found_at || array_agg(a.i::integer), found_links || array_agg(l.id), found_ends || array_agg(l.target_id),
                found_keys || array_agg(l.rewrite_key)
            into found_at, found_links, found_ends, found_keys
            from unnest(at_indexes, at_channels) with ordinality a (n, channel, i)
            cross join lateral (
                select l.id, l.target_id, l.rewrite_key
                from leat.links l
                where l.source_id = a.channel and l.match = 'unmatched' and l.enabled
                offset 0
            ) l
            where (a.n, a.channel) not in (select at_indexes[f.i], at_channels[f.i] from unnest(found_at) f (i));
        end if;

        select array_agg(m.n) as msg_indexes, array_agg(m.target_id) as targets, array_agg(m.key) as keys, array_agg(m.rewritten) as rewritten,
            array_agg(c.kind <> 'exchange') as keeps, array_agg(c.linked) as linked, bool_or(c.linked) as goes_on
        into hit
        from (
            select distinct on (f.n, f.target_id) f.n, f.target_id, coalesce(f.rewrite_key, own_keys[f.i]) as key,
                f.rewrite_key is not null or rewritten[f.i] as rewritten
            from (
                select at_indexes[f.i] as n, f.*
                from unnest(found_at, found_links, found_ends, found_keys) f (i, id, target_id, rewrite_key)
            ) f
            order by f.n, f.target_id, f.id
        ) m
        join leat.channels c on c.id = m.target_id and c.deleted_at is null
        where not exists (select from unnest(seen_indexes, seen) s (n, channel) where s.n = m.n and s.channel = m.target_id);

        return query
        select h.n, h.target, h.key
        from unnest(hit.msg_indexes, hit.targets, hit.keys, hit.keeps) h (n, target, key, keeps)
        where h.keeps;
        exit when hit.goes_on is not true;

        seen_indexes := seen_indexes || hit.msg_indexes;
        seen := seen || hit.targets;
        select array_agg(h.n), array_agg(h.target), array_agg(h.key), array_agg(h.rewritten)
        into at_indexes, at_channels, own_keys, rewritten
        from unnest(hit.msg_indexes, hit.targets, hit.keys, hit.rewritten, hit.linked) h (n, target, key, rewritten, linked)
        where h.linked;
    end loop;
end
$$;
