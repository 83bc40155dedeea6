-- Erases the payloads and headers of published messages from the log, and returns the number of
-- these messages. For each channel, message.erased events name up to 1,000 of them each, and have the
-- digests and the sizes of what is gone. Messages that are erased already stay as they are. The caller
-- holds the lock erase. Only the owner may change events, so the function has the owner's rights.
create function leat_core.erase_contents(ids bigint[], actor text, reason text) returns bigint
language plpgsql security definer set search_path = '' set enable_seqscan = off set enable_bitmapscan = off as $$
#variable_conflict use_column
declare
    low    bigint := (select min(i) from unnest(ids) i);
    high   bigint := (select max(i) from unnest(ids) i);
    part   record;
    event  bigint;
    erased bigint := 0;
begin
    for part in
        select e.channel_id, array_agg(e.position order by e.position) as ids, jsonb_build_object(
            'payloads', jsonb_agg(encode(sha256(e.payload), 'hex') order by e.position),
            'headers', jsonb_agg(encode(sha256(convert_to(e.headers::text, 'UTF8')), 'hex') order by e.position),
            'bytes', jsonb_agg(octet_length(e.payload) order by e.position)) as gone
        from (
            select e.*, row_number() over (partition by e.channel_id order by e.position) / 1000 as chunk
            from leat.events e
            -- The range tells PostgreSQL which partitions to read.
            where e.position = any (erase_contents.ids) and e.position between low and high
              and e.kind = 'message.published' and e.payload is not null
        ) e
        group by e.channel_id, e.chunk
        order by e.channel_id, e.chunk
    loop
        event := leat_core.append('message.erased', part.channel_id, erase_contents.actor, part.ids,
            part.gone || jsonb_strip_nulls(jsonb_build_object('reason', erase_contents.reason)));
        update leat.events e
        set payload = null, headers = jsonb_build_object('leat-erased', event)
        where e.position = any (part.ids) and e.position between low and high;
        erased := erased + cardinality(part.ids);
    end loop;
    return erased;
end
$$;

-- Returns a keyed digest that stands for an erased identifier, so that the broker still recognizes a
-- client that sends it again. Without the key, which only the owner reads, it confirms no guess.
create function leat_core.pseudonym(name text) returns text
language sql stable strict security definer set search_path = '' as $$
    select 'leat-erased:' || encode(substr(sha256(k.key || sha256(k.key || convert_to(name, 'UTF8'))), 1, 16), 'hex') from leat.pseudonym_key k
$$;
