-- The applied configuration remembers the points that were pruned, in its list prunedFilters. A reader that outlives its point
-- must not create it again, because it would get the stream's past a second time.

-- Returns what the configuration remembers of a point that was pruned, or null. That counts only until the point or its stream
-- is created again. If retention has dropped that event, the point's later deletion shows it too.
create function leat_core.pruned_point(stream text, point text) returns jsonb
language sql stable set search_path = '' set enable_seqscan = off as $$
    select f.pruned
    from leat.configuration c
    join jsonb_array_elements(c.data -> 'prunedFilters') f (pruned) on f.pruned ->> 'stream' = stream and f.pruned ->> 'point' = point
    join leat.channels s on s.name = stream and s.deleted_at is null and s.epoch < c.position
    where not exists (select from leat.points p where p.channel_id = s.id and p.name = point)
      and not exists (
          select from leat_core.rare_log('{point.created,point.deleted}', c.position, null, array[s.id]) e where e.data ->> 'point' = point)
$$;

-- Returns the data of the next config.applied event without the earlier pruned points that no longer count.
create function leat_core.without_recreated_points(applied jsonb) returns jsonb
language sql stable set search_path = '' as $$
    select jsonb_set_lax(applied, '{prunedFilters}', jsonb_agg(f.pruned), false, 'delete_key')
    from jsonb_array_elements(applied -> 'prunedFilters') f (pruned)
    where not exists (
            select from leat.configuration c
            where c.data -> 'prunedFilters' @> jsonb_build_array(jsonb_build_object('stream', f.pruned -> 'stream', 'point', f.pruned -> 'point')))
       or leat_core.pruned_point(f.pruned ->> 'stream', f.pruned ->> 'point') is not null
$$;

-- Quotes text for a shell, if necessary.
create function leat_core.shell_word(word text) returns text
language sql immutable strict as $$
    select case when word ~ '^[-_.:/0-9a-zA-Z]+$' then word else '''' || replace(word, '''', '''\''''') || '''' end
$$;

-- Refuses to create a point that was pruned, and names the command that puts it back where it was.
create function leat_core.refuse_pruned_point(stream text, point text) returns void
language plpgsql stable set search_path = '' as $$
declare
    pruned jsonb := leat_core.pruned_point(stream, point);
    names  text := leat_core.shell_word(stream) || ' ' || leat_core.shell_word(point);
    flags  text;
begin
    if pruned is null then
        return;
    end if;
    flags := concat_ws(' ',
        '--from ' || coalesce(pruned ->> 'next', 'OFFSET'), -- releases up to 1.15.0 kept only the filter
        '--partitions ' || nullif(pruned ->> 'partitions', '1'),
        case when pruned -> 'singleActive' = 'true' then '--single-active' end,
        '--match ' || (pruned #>> '{match,type}'),
        '--pattern ' || leat_core.shell_word(pruned #>> '{match,pattern}'),
        '--headers ' || leat_core.shell_word(pruned #>> '{match,headers}'),
        '--headers-mode ' || (pruned #>> '{match,mode}'));
    raise exception 'Point % of stream % was pruned from the configuration, so a reader cannot create it again. Stop this reader, or run `leat point create %` to continue where the point was.',
        point, stream, case when stream like '-%' or point like '-%' then flags || ' -- ' || names else names || ' ' || flags end
        using errcode = 'LE033';
end
$$;
