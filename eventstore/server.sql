-- Calls a function or reads a view that a hosted service may refuse, and returns fallback if it does. Aurora, for one,
-- has no functions about the replay of the write-ahead log. docs/reference/settings.md lists what is then lost.
create function leat_core.if_available(feature text, fallback anyelement) returns anyelement
language plpgsql set search_path = '' as $$
begin
    case feature
    when 'pg_control_system' then return (select s.system_identifier from pg_control_system() s);
    when 'pg_current_wal_lsn' then return pg_current_wal_lsn();
    when 'pg_walfile_name' then return pg_walfile_name(pg_current_wal_lsn());
    when 'pg_last_xact_replay_timestamp' then return pg_last_xact_replay_timestamp();
    when 'pg_last_wal_receive_lsn' then return pg_last_wal_receive_lsn();
    when 'pg_logical_emit_message' then return pg_logical_emit_message(true, 'leat', '');
    when 'pg_stat_replication' then return (select count(*) from pg_catalog.pg_stat_replication);
    when 'pg_replication_slots' then return (select count(*) from pg_catalog.pg_replication_slots);
    end case;
exception
    when feature_not_supported or object_not_in_prerequisite_state or insufficient_privilege or undefined_function or undefined_table then
        return fallback;
end
$$;

-- Returns the end of the write-ahead log, or null if the server does not reveal it: on a standby,
-- and on Aurora without logical replication.
create function leat_core.wal_end() returns pg_lsn
language sql set search_path = '' as $$
    select leat_core.if_available('pg_current_wal_lsn', null::pg_lsn)
$$;

-- Makes the commit wait for the disk and the synchronous standby, which it does only if the transaction has written to
-- the write-ahead log. A row lock is such a write too, but concurrent transactions would contend for the row.
create function leat_core.force_wal_write() returns void
language plpgsql set search_path = '' as $$
begin
    if current_setting('leat.wal_written', true) = 'on' then -- each write would take a subtransaction
        return;
    elsif leat_core.if_available('pg_logical_emit_message', null::pg_lsn) is null then
        perform from leat.home for key share;
    end if;
    perform set_config('leat.wal_written', 'on', true);
end
$$;

-- Returns the ID of the branch on Neon, which a restore there changes too, or '' on any other server.
create function leat_core.neon_branch() returns text
language sql stable as $$
    select coalesce(current_setting('neon.timeline_id', true), '')
$$;

-- Returns the name of the hosted service that runs this server, or null if it is none that Leat knows.
create function leat_core.hosted_service() returns text
language sql stable set search_path = '' as $$
    select case
        when coalesce(to_regrole('rds_replication'), to_regrole('rds_superuser')) is not null then 'Amazon RDS' -- and Aurora
        when leat_core.neon_branch() <> '' then 'Neon'
        when to_regrole('alloydbsuperuser') is not null then 'AlloyDB'
        when to_regrole('cloudsqlsuperuser') is not null then 'Cloud SQL'
        when to_regrole('azure_pg_admin') is not null then 'Azure'
        when to_regrole('supabase_admin') is not null then 'Supabase'
    end
$$;

-- Returns true if Patroni runs this server. It passes cluster_name on the command line, where others use a configuration file.
create function leat_core.under_patroni() returns boolean
language sql stable set search_path = '' as $$
    select s.source = 'command line' and leat_core.hosted_service() is null from pg_catalog.pg_settings s where s.name = 'cluster_name'
$$;

-- Returns how to change a setting through its owner: as SQL, or as a comment where SQL is refused, has no effect, or would
-- override the owner.
create function leat_core.setting_advice(setting text, value text) returns text
language sql stable set search_path = '' as $$
    select case
        when s.source = 'client' then format('-- set %s to %s in the URL of the database, or in PGOPTIONS', s.name, value)
        when s.source = 'database' then format('alter database %I set %s = %s', current_database(), s.name, value)
        when s.source in ('user', 'global') then format('alter role %I set %s = %s', session_user, s.name, value)
        when s.source = 'database user' then format('alter role %I in database %I set %s = %s', session_user, current_database(), s.name, value)
        when h.service = 'Neon' and s.name = 'max_connections' then '-- choose a larger compute size, or lower pool_max_conns in the URL of the database'
        when h.service = 'Neon' then format('-- ask Neon''s support to set %s to %s', s.name, value)
        when (h.service, s.name) = ('Amazon RDS', 'wal_level') then '-- set rds.logical_replication to 1 in the parameter group, and reboot'
        when (h.service, s.name) = ('Cloud SQL', 'wal_level') then '-- set the database flag cloudsql.logical_decoding to on'
        when (h.service, s.name) = ('AlloyDB', 'wal_level') then '-- set the database flag alloydb.logical_decoding to on'
        when h.service = 'Amazon RDS' then format('-- set %s to %s in the parameter group', s.name, value) || o.restart
        when h.service is not null then format('-- set %s to %s in the settings of your server at %s', s.name, value, h.service) || o.restart
        when leat_core.under_patroni() then
            case when o.altered then format('alter system reset %s; select pg_reload_conf() -- since it overrides Patroni, and ', s.name) else '-- ' end
            || format('change it in Patroni: patronictl edit-config --pg %s=%s', s.name, value)
            || case when s.context = 'postmaster' then ', then patronictl restart' else '' end
        when s.source = 'command line' then format('-- start PostgreSQL with %s=%s on its command line', s.name, value)
        when current_setting('allow_alter_system', true) = 'off' then format('-- set %s to %s in the server''s configuration', s.name, value) || o.restart
        else format('alter system set %s = %s', s.name, value) || case
            when s.context <> 'postmaster' then '; select pg_reload_conf()'
            when o.embedded then ' -- and restart the broker, which runs the embedded PostgreSQL'
            else ' -- and restart PostgreSQL'
        end || case
            when s.source <> 'configuration file' or o.altered or o.embedded then ''
            else format(' -- this overrides %s: if a tool manages that file, make the change there instead', coalesce(s.sourcefile, 'a configuration file'))
        end
    end
    from pg_catalog.pg_settings s
    cross join leat_core.hosted_service() h (service)
    cross join lateral (
        select s.sourcefile like '%/postgresql.auto.conf' as altered, -- null if the role may not see the file's name
               current_setting('leat.embedded', true) = 'on' as embedded,
               case when s.context = 'postmaster' then ', and restart PostgreSQL' else '' end as restart
    ) o
    where s.name = setting_advice.setting
$$;

-- Raises an error if the isolation level is stricter than read committed. This guards operations that take a lock and
-- must then see all earlier commits. The error is not a serialization failure, because a retry would not help.
create function leat_core.need_read_committed(work text) returns void
language plpgsql as $$ -- no SET clause: inherits the caller's planner settings and search path
begin
    if current_setting('transaction_isolation') in ('repeatable read', 'serializable') then
        raise exception '% requires the isolation level read committed, not %.', work, current_setting('transaction_isolation')
            using errcode = 'invalid_transaction_state', hint = 'Use BEGIN ISOLATION LEVEL READ COMMITTED.';
    end if;
end
$$;

-- Returns what the broker may see of pg_stat_activity: nothing, if an administrator has revoked the view.
--
-- A login that acts as another role (alter role ... set role) cannot see the details of its own sessions, so these are
-- read as the login. A security definer function cannot do that, and must not call this one.
create function leat_core.activity() returns setof pg_catalog.pg_stat_activity
language plpgsql set search_path = '' as $$
declare
    acting_role text := current_setting('role');
    as_login    boolean := acting_role <> 'none' and has_table_privilege(session_user, 'pg_catalog.pg_stat_activity', 'select');
begin
    if has_table_privilege('pg_catalog.pg_stat_activity', 'select') then
        return query select a.* from pg_catalog.pg_stat_activity a where not as_login or a.usename is distinct from session_user;
    end if;
    if as_login then
        perform set_config('role', 'none', true);
        return query select a.* from pg_catalog.pg_stat_activity a where a.usename = session_user;
        perform set_config('role', acting_role, true);
    end if;
end
$$;

-- Ends a session of this login, if it still runs the statement that began at this time.
create function leat_core.end_session(pid integer, began timestamptz) returns boolean
language sql set search_path = '' set role = 'none' as $$
    select pg_terminate_backend(a.pid)
    from pg_catalog.pg_stat_activity a
    where a.pid = end_session.pid and a.query_start = began and a.state = 'active'
$$;
