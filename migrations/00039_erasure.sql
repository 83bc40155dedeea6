-- +goose Up

-- pg_dump leaves out the rows of a materialized view, and pg_restore computes new ones. So no dump has this key.
create materialized view leat.pseudonym_key as select uuid_send(gen_random_uuid()) || uuid_send(gen_random_uuid()) as key;
comment on materialized view leat.pseudonym_key is 'secret: The key of leat_core.pseudonym. Only the owner reads it.';

alter table leat.channels add erased_until timestamptz;
comment on column leat.channels.erased_until is 'until then, leat.dedup may have pseudonyms of erased dedup ids; null: it never had';

-- +goose StatementBegin
create or replace function leat_core.refuse_change() returns trigger language plpgsql set search_path = '' as $$
declare
    erasing boolean := true;
begin
    if tg_op = 'UPDATE' then
        -- The payload and the headers of a message may go, if a message.erased event names the
        -- message. The header leat-erased, with the position of that event, takes their place.
        if old.payload is not null and new.payload is null and exists (
            select from leat.events e
            where e.position = (new.headers ->> 'leat-erased')::bigint
              and e.kind = 'message.erased'
              and old.position = any (e.message_ids))
        then
            old.payload := null;
            old.headers := jsonb_build_object('leat-erased', (new.headers ->> 'leat-erased')::bigint);
        -- leat_core.apply_edits carries out what a message.erased event has recorded.
        elsif current_setting('leat.editing', true) = 'on' and old.kind::text not in ('log.sealed', 'log.resealed') then
            old.routing_key := new.routing_key;
            old.content_type := new.content_type;
            old.data := new.data;
            if old.kind = 'message.copied' then
                old.headers := new.headers;
            end if;
        else
            erasing := false;
        end if;
        if erasing and new is not distinct from old then
            return new;
        end if;
    end if;
    raise exception 'leat.events is append-only: % refused', tg_op
        using errcode = 'LE010', hint = 'Old partitions leave the log by retention only.';
end
$$;
-- +goose StatementEnd
