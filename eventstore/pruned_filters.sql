-- The applied configuration remembers the filters of pruned points, for subscriptions that recreate them. A filter no
-- longer counts once an operator has changed it on the recreated point.

-- Returns whether a point's remembered filter was changed since the configuration was applied. If retention may have
-- dropped that change, it is enough that the point has another filter, or was deleted.
create function leat_core.pruned_filter_changed(stream text, point text) returns boolean
language sql stable set search_path = '' set enable_seqscan = off as $$
    select exists (
        select from leat.configuration c
        join jsonb_array_elements(c.data -> 'prunedFilters') f (pruned) on f.pruned ->> 'stream' = stream and f.pruned ->> 'point' = point
        join leat.channels s on s.name = stream and s.deleted_at is null
        cross join lateral (select exists (select from leat.log_begin b where b.first_position > c.position)) l (trimmed)
        where exists (
                select from leat_core.rare_log('{point.altered,point.deleted}', c.position, null, array[s.id]) e
                where e.data ->> 'point' = point and (e.data ? 'match' or l.trimmed and e.kind = 'point.deleted'))
           or l.trimmed and exists (
                select from leat.points p
                where p.channel_id = s.id and p.name = point and p.match is distinct from leat_core.checked_match(f.pruned -> 'match')))
$$;

-- Returns the data of the next config.applied event without the filters that no longer count.
create function leat_core.without_changed_filters(applied jsonb) returns jsonb
language sql stable set search_path = '' as $$
    select jsonb_set_lax(applied, '{prunedFilters}', jsonb_agg(f.pruned), false, 'delete_key')
    from jsonb_array_elements(applied -> 'prunedFilters') f (pruned)
    where not leat_core.pruned_filter_changed(f.pruned ->> 'stream', f.pruned ->> 'point')
$$;
