-- A publish must not be confirmed as the duplicate of a message that its own transaction has cancelled, or neither is delivered.
-- The setting leat.cancelled has the queues in which the transaction has cancelled, each with the log's position before that.
-- It does not list the messages, because every further cancellation would have to copy that list.

create function leat_core.note_cancellation(queue integer) returns void
language plpgsql as $$ -- runs under its callers' settings
declare
    noted jsonb := coalesce(nullif(current_setting('leat.cancelled', true), ''), '{}');
begin
    if not noted ? queue::text then
        perform set_config('leat.cancelled', (noted || jsonb_build_object(queue, pg_sequence_last_value('leat.position_seq')))::text, true);
    end if;
end
$$;

-- Returns those of these published messages that this transaction has cancelled, or a copy of which it has.
create function leat_core.cancelled_here(originals bigint[]) returns setof bigint
language plpgsql set search_path = '' set enable_seqscan = off set enable_bitmapscan = off set plan_cache_mode = force_custom_plan as $$
declare
    oldest bigint := (select min(o.id) from unnest(originals) o (id));
    queue  integer;
    after  bigint;
    ids    bigint[];
begin
    for queue, after in select * from jsonb_each_text(nullif(current_setting('leat.cancelled', true), '')::jsonb) loop
        ids := array(
            select i.id
            from leat.events e
            cross join lateral (
                select unnest(e.message_ids)
                union all
                select generate_series(greatest(lower(r.ids), oldest), upper(r.ids) - 1) from unnest(e.message_ranges) r (ids)
            ) i (id)
            where e.channel_id = queue and e.position > after and e.message_ids is not null and e.kind = 'message.purged'
              and leat_core.is_own_transaction(e.xmin) and i.id >= oldest
            order by 1);
        return query select a.origin from leat_core.arrivals(queue, ids) a intersect select unnest(originals);
    end loop;
end
$$;

-- Reports whether the xmin of a visible row is this transaction or one of its subtransactions, which have later ids. Any other
-- writer of a visible row has committed.
create function leat_core.is_own_transaction(writer xid) returns boolean
language plpgsql as $$ -- runs under its callers' settings
declare
    own   bigint := pg_current_xact_id()::text;
    ahead bigint := (writer::text::bigint - own) & 4294967295; -- xmin has only the lower 32 bits
begin
    return case when ahead < 2147483648 then pg_xact_status((own + ahead)::text::xid8) = 'in progress' else false end;
end
$$;
