-- Leat's transactional outbox, for an application's own database (PostgreSQL 15 or later).
-- leat.publish stores a message in leat.outbox, and "leat outbox run" forwards it to the broker.
--
-- This is one statement, so it is atomic however it is run. Applying it again keeps all rows and grants.
do $migration$
declare
    is_new       boolean;
    patience     text := current_setting('lock_timeout');
    role_name    text;
    is_forwarder boolean;
begin
    if to_regnamespace('leat_core') is not null then
        raise notice 'This is Leat''s own database, where leat.publish needs no outbox. Nothing was changed.';
        return;
    end if;

    if to_regnamespace('leat') is null then
        create schema leat;
    end if;
    is_new := to_regclass('leat.outbox_state') is null;
    if is_new then
        create table leat.outbox (
            id           bigint generated always as identity (cache 1),
            channel      text collate "C" not null,
            xid          xid8 not null default pg_current_xact_id(),
            created_at   timestamptz not null default clock_timestamp(),
            size         integer not null,
            payload      bytea not null,
            routing_key  text not null,
            headers      jsonb,
            content_type text not null,
            priority     smallint not null,
            deliver_at   timestamptz,
            expires_at   timestamptz,
            dedup_id     text,
            caused_by    bigint[],
            primary key (channel, id)
        );
        create index outbox_xid on leat.outbox (xid);
        comment on table leat.outbox is 'The messages that wait for the broker.';

        create table leat.outbox_progress (
            number     bigint primary key,
            name       text not null,
            version    bigint not null,
            last_token text not null,
            forwarded  bigint not null,
            expired    bigint not null,
            token      text not null,
            parts      json,
            written_at timestamptz not null default clock_timestamp()
        );
        alter table leat.outbox_progress alter parts set storage external;
        comment on table leat.outbox_progress is 'One row: the last batch that the broker has confirmed, and the one that is being sent.';

        create table leat.outbox_refusals (
            channel    text collate "C" primary key,
            id         bigint not null,
            error      text not null,
            attempts   integer not null,
            refused_at timestamptz not null,
            retry_at   timestamptz not null
        );
        comment on table leat.outbox_refusals is 'The rows of leat.outbox that the broker has refused. Each holds back its channel.';

        create table leat.outbox_state (
            format    integer primary key,
            failing   boolean not null default false,
            error     text not null default '',
            failed_at timestamptz
        );
        comment on table leat.outbox_state is 'One row: the version of these tables, and the last error of a forwarder.';
    end if;
    if (select s.format from leat.outbox_state s) > 1 then
        raise exception 'A newer release of Leat has created this outbox.'
            using errcode = 'feature_not_supported', hint = 'Apply the output of that release''s leat outbox sql.';
    end if;

    -- These additions leave the format at 1, because a forwarder that does not know them can still do its work. They rewrite no row.
    if to_regclass('leat.outbox_set_aside') is null then
        -- Publishers queue up behind a statement that waits for this lock. So it waits in short turns, for about a minute in all.
        perform set_config('lock_timeout', '200ms', true);
        for turn in 1 .. 60 loop
            begin
                lock table leat.outbox_state, leat.outbox in access exclusive mode;
                exit;
            exception when lock_not_available or deadlock_detected then
                if turn = 60 then
                    raise exception 'An open transaction has been using the outbox for a minute.'
                        using errcode = 'lock_not_available', hint = 'Apply the migration again when it has ended.';
                end if;
                perform pg_sleep(0.8);
            end;
        end loop;
        perform set_config('lock_timeout', patience, true);

        alter table leat.outbox add column if not exists client text;
        alter table leat.outbox_state
            add column if not exists duplicates bigint not null default 0,
            add column if not exists unroutable bigint not null default 0;
        create table if not exists leat.outbox_set_aside (like leat.outbox, primary key (id));
        comment on table leat.outbox_set_aside is 'The rows whose dedup_id was used for other content. They wait for leat outbox skip or send.';

        -- A forwarder's role cannot insert into leat.outbox. The row keeps its ID, and so its place in the order.
        create or replace function leat.outbox_send(row_id bigint) returns text
        language sql security definer set search_path = pg_catalog, pg_temp as $$
            with taken as (delete from leat.outbox_set_aside a where a.id = row_id returning a.*)
            insert into leat.outbox (id, channel, created_at, size, payload, routing_key, headers, content_type, priority, deliver_at, expires_at,
                caused_by, client)
            overriding system value
            select id, channel, created_at, size, payload, routing_key, headers, content_type, priority, deliver_at, expires_at, caused_by, client
            from taken
            returning channel
        $$;
        comment on function leat.outbox_send is 'Puts a row that was set aside back into the outbox, without its dedup_id. Returns its channel.';
        revoke execute on function leat.outbox_send from public;

        select c.relowner::regrole into role_name from pg_class c where c.oid = 'leat.outbox'::regclass; -- a superuser may be upgrading it
        execute format('alter table leat.outbox_set_aside owner to %1$s; alter function leat.outbox_send owner to %1$s', role_name);
    end if;
    if not exists (select from leat.outbox_state) then -- a dump of the schema lacks this row too
        insert into leat.outbox_state (format) values (1) on conflict do nothing;
    end if;

    -- Whoever may read the waiting rows may read those that are set aside, and whoever may delete them too may move them.
    for role_name, is_forwarder in
        select case when a.grantee = 0 then 'public' else a.grantee::regrole::text end, bool_or(a.privilege_type = 'DELETE')
        from pg_class c, aclexplode(c.relacl) a
        where c.oid = 'leat.outbox'::regclass
        group by a.grantee
        having bool_or(a.privilege_type = 'SELECT')
    loop
        execute format('grant select on leat.outbox_set_aside to %s', role_name);
        if is_forwarder then
            execute format('grant insert, delete on leat.outbox_set_aside to %s', role_name);
            execute format('grant execute on function leat.outbox_send to %s', role_name);
        end if;
    end loop;

    -- Refuses what no broker would take over HTTP. Rules that depend on the channel are left to the broker.
    create or replace function leat.publish(
        channel      text,
        payload      anycompatible,
        routing_key  text default '',
        headers      jsonb default '{}',
        content_type text default 'application/json',
        priority     smallint default 0,
        deliver_at   timestamptz default null,
        expires_at   timestamptz default null,
        dedup_id     text default null,
        caused_by    bigint[] default null
    ) returns bigint
    language plpgsql security definer set search_path = pg_catalog, pg_temp as $$
    declare
        bytes        bytea;
        header_bytes integer := 0;
        client       text := nullif(current_setting('leat.client', true), '');
        fault        text;
    begin
        -- The type is checked before the payload is read as text. A cast of the caller's own type would run with the owner's rights.
        if pg_typeof(payload) = 'bytea'::regtype then
            bytes := payload;
        elsif pg_typeof(payload) = 'jsonb'::regtype then
            fault := 'payload must not be jsonb, which does not keep JSON as it was written: use json, or cast it to text';
        elsif pg_typeof(payload) <> all (array['text', 'varchar', 'json']::regtype[]) then
            fault := 'payload must be text, json or bytea, not ' || pg_typeof(payload)::text || ': cast it';
        elsif starts_with(payload::text, E'\\x') and payload::text ~ E'^\\\\x[0-9a-fA-F\\s]*$' then
            fault := 'payload is text, but written like a bytea, as hex digits: cast it, as in $1::bytea';
        else
            bytes := convert_to(payload::text, 'UTF8');
        end if;

        fault := coalesce(fault, case
            when channel is null or channel in ('', '.', '..') or channel <> btrim(channel) or channel ~ E'[\\x01-\\x1f\\x7f]'
                or octet_length(convert_to(channel, 'UTF8')) > case when channel ~ '[.]@(queue|exchange)' then 2000 else 255 end
                then 'channel must be 1 to 255 bytes of printable UTF-8, without a space at the beginning or end, and not . or ..'
            when starts_with(channel, 'leat-outbox.') then 'channel must not begin with leat-outbox., as the streams of the forwarders do'
            when bytes is null then 'payload must not be null'
            when octet_length(bytes) > 1048576 then 'payload is larger than 1 MiB'
            when octet_length(convert_to(routing_key, 'UTF8')) > 255 then 'routingKey is longer than 255 bytes'
            when octet_length(convert_to(content_type, 'UTF8')) not between 1 and 255 then 'contentType must have 1 to 255 bytes'
            when octet_length(convert_to(dedup_id, 'UTF8')) not between 1 and 255 then 'dedupId must have 1 to 255 bytes'
            when priority not between 0 and 255 then 'priority must be from 0 to 255'
            when deliver_at not between clock_timestamp() - interval '24 hours' and clock_timestamp() + interval '3650 days'
                then 'deliverAt must be at most 24 h ago and at most 10 years ahead'
            when expires_at not between clock_timestamp() and clock_timestamp() + interval '3650 days'
                then 'expiresAt must be in the future and at most 10 years ahead'
            when expires_at < deliver_at + interval '1 millisecond' then 'expiresAt must be later than the time when the message is due'
            when cardinality(caused_by) > 100 or (caused_by is not null and (0 < all (caused_by)) is not true)
                then 'causedBy must have at most 100 message ids, which are greater than 0'
            when jsonb_typeof(headers) <> 'object' then 'headers must be a JSON object, not of type ' || jsonb_typeof(headers)
            when octet_length(client) > 255 or client ~ '[[:cntrl:]]' then 'leat.client must be without control characters, and have at most 255 bytes'
            end);

        if fault is null and headers <> '{}' then
            if exists (select from jsonb_path_query(headers, 'strict $.**{32}') v where jsonb_typeof(v) in ('object', 'array')) then
                fault := 'headers must not have more than 32 levels';
            elsif exists (
                select from jsonb_path_query(headers, 'strict $.**') v
                where case when jsonb_typeof(v) = 'number'
                    then v::numeric <> 0 and abs(v::numeric) not between 5e-324 and 1.7976931348623157e308 or length(v::text) > 400 end)
            then
                fault := 'headers has a number that is out of the range of a double';
            else
                header_bytes := octet_length(convert_to(headers::text, 'UTF8'));
                fault := case when header_bytes > 32768 then 'headers is larger than 32 KiB' end;
            end if;
        end if;
        if fault is not null then
            raise exception using message = fault, errcode = 'LE003', column = split_part(fault, ' ', 1);
        end if;

        insert into leat.outbox (channel, size, payload, routing_key, headers, content_type, priority, deliver_at, expires_at, dedup_id, caused_by,
            client)
        values (channel,
            octet_length(bytes) + header_bytes + octet_length(concat(routing_key, content_type, dedup_id)) + 20 * coalesce(cardinality(caused_by), 0),
            bytes, coalesce(routing_key, ''), nullif(headers, '{}'), coalesce(content_type, 'application/json'), coalesce(priority, 0),
            deliver_at, expires_at, dedup_id, case when cardinality(caused_by) > 0 then array(select unnest(caused_by)) end, client);

        -- Transactions that notify commit one at a time. So only an idle forwarder is notified, which shows itself by holding this lock.
        if not pg_try_advisory_xact_lock_shared('leat.outbox'::regclass::oid::integer, 0) then
            perform pg_notify('leat_outbox', '');
        end if;
        return 0;
    end
    $$;
    comment on function leat.publish is 'Stores one payload of type text, json or bytea in the outbox, and returns 0.';

    create or replace function leat.publish_batch(
        channel       text,
        payloads      anycompatiblearray,
        routing_keys  text[] default null,
        headers       jsonb[] default null,
        content_types text[] default null,
        priorities    smallint[] default null,
        deliver_ats   timestamptz[] default null,
        expires_ats   timestamptz[] default null,
        dedup_ids     text[] default null,
        actor         text default null,
        caused_by     bigint[] default null
    ) returns bigint[]
    language plpgsql security definer set search_path = pg_catalog, pg_temp as $$
    declare
        total  integer := coalesce(cardinality(payloads), 0);
        client text := coalesce(current_setting('leat.client', true), '');
        ids    bigint[];
    begin
        if exists (
            select from unnest(array[array_dims(payloads), array_dims(routing_keys), array_dims(headers), array_dims(content_types),
                array_dims(priorities), array_dims(deliver_ats), array_dims(expires_ats), array_dims(dedup_ids)]) d
            where d !~ '^[[]1:[0-9]+[]]$')
        then
            raise exception 'arrays must have one dimension and begin at index 1' using errcode = 'LE003';
        elsif total not between 1 and 10000 then
            raise exception using message = 'payloads must hold 1 to 10,000 messages, not ' || total::text, errcode = 'LE003', column = 'payloads';
        elsif total < greatest(cardinality(routing_keys), cardinality(headers), cardinality(content_types), cardinality(priorities),
            cardinality(deliver_ats), cardinality(expires_ats), cardinality(dedup_ids))
        then
            raise exception 'payloads has fewer elements than another array' using errcode = 'LE003', column = 'payloads';
        elsif octet_length(actor) > 255 or actor ~ '[[:cntrl:]]' then
            raise exception 'actor must be without control characters, and have at most 255 bytes' using errcode = 'LE003', column = 'actor';
        end if;
        perform set_config('leat.client', coalesce(actor, client), true);
        ids := array(
            select leat.publish(channel, m.payload, m.key, m.header, m.content_type, m.priority, m.deliver_at, m.expires_at, m.dedup_id, caused_by)
            from unnest(payloads, routing_keys, headers, content_types, priorities, deliver_ats, expires_ats, dedup_ids)
                m (payload, key, header, content_type, priority, deliver_at, expires_at, dedup_id));
        perform set_config('leat.client', client, true);
        return ids;
    end
    $$;
    comment on function leat.publish_batch is 'Stores payloads of type text, json or bytea in the outbox, and returns 0 for each.';

    if is_new then
        revoke execute on function leat.publish, leat.publish_batch from public;
    end if;

    -- These need the broker's answer within the transaction, so they only say why they cannot work.
    create or replace function leat.cancel(queue text, routing_key text) returns bigint
    language plpgsql as $$
    begin
        raise exception 'An outbox cannot cancel messages.'
            using errcode = 'feature_not_supported', hint = 'Cancel them through the broker''s API after the commit.';
    end
    $$;

    create or replace function leat.append_message(
        stream text, routing_key text, payload anycompatible, expected_version bigint default null, headers jsonb default '{}',
        content_type text default 'application/json', dedup_id text default null, expected_versions jsonb default null,
        caused_by bigint[] default null
    ) returns bigint
    language plpgsql as $$
    begin
        raise exception 'An outbox cannot append at a version.'
            using errcode = 'feature_not_supported', hint = 'Use leat.publish, or append through the broker''s API.';
    end
    $$;

    create or replace function leat.append_messages(
        stream text, routing_key text, payloads anycompatiblearray, expected_version bigint default null, headers jsonb[] default null,
        content_types text[] default null, dedup_ids text[] default null, expected_versions jsonb default null, caused_by bigint[] default null
    ) returns bigint
    language plpgsql as $$
    begin
        raise exception 'An outbox cannot append at a version.'
            using errcode = 'feature_not_supported', hint = 'Use leat.publish_batch, or append through the broker''s API.';
    end
    $$;
end
$migration$;
