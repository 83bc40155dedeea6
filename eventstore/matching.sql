-- The filter of a replication point. eventstore/matching has the same rules for subscriptions.

-- Checks a filter, and returns it with its defaults. Returns null for one that selects all messages.
create function leat_core.checked_match(given jsonb) returns jsonb
language plpgsql immutable set search_path = '' as $$
declare
    rule  jsonb;
    type_ text;
    fault text;
begin
    if coalesce(given, 'null') = 'null' then
        return null;
    elsif jsonb_typeof(given) <> 'object' then
        raise exception 'match must be a JSON object' using errcode = 'LE003', column = 'match';
    end if;
    select coalesce(jsonb_object_agg(f.key, f.value), '{}') into rule from jsonb_each(given) f where f.value <> 'null';
    type_ := coalesce(rule ->> 'type', case when rule ? 'headers' then 'headers' when rule ? 'pattern' then 'topic' else 'all' end);
    fault := case
        when rule - '{type,pattern,headers,mode}'::text[] <> '{}' then 'has only the fields type, pattern, headers and mode'
        when type_ not in ('all', 'exact', 'topic', 'headers') then 'must be of the type all, exact, topic or headers'
        when rule ? 'pattern' and rule ? 'headers' then 'has either a pattern or headers'
        when (type_ in ('exact', 'topic')) <> rule ? 'pattern' then 'has a pattern if its type is exact or topic, and only then'
        when (type_ = 'headers') <> rule ? 'headers' then 'has headers if its type is headers, and only then'
        when jsonb_typeof(rule -> 'pattern') <> 'string' or octet_length(rule ->> 'pattern') > 255 then 'needs a pattern that is a string of at most 255 bytes'
        when jsonb_typeof(rule -> 'headers') <> 'object' or octet_length(rule ->> 'headers') > 32768 then 'needs headers that are a JSON object of at most 32 KiB'
        when rule ->> 'mode' not in ('all', 'any') or (rule ? 'mode' and type_ <> 'headers') then 'may have a mode, all or any, only with headers'
    end;
    if fault is not null then
        raise exception 'match %', fault using errcode = 'LE003', column = 'match';
    end if;
    return case type_
        when 'all' then null
        when 'headers' then '{"type": "headers", "mode": "all"}' || rule
        else jsonb_build_object('type', type_) || rule
    end;
end
$$;

-- Casts a filter from the API to jsonb, and raises a validation error if jsonb cannot represent its JSON.
create function leat_core.parsed_match(given text) returns jsonb
language plpgsql immutable strict set search_path = '' as $$
begin
    return given::jsonb;
exception when data_exception or statement_too_complex then
    raise exception 'match cannot be stored: %', sqlerrm using errcode = 'LE003', column = 'match';
end
$$;
