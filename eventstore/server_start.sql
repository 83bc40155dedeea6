-- When a server comes up, Leat asks two separate questions. This file gathers the evidence and answers them, and
-- restore.sql acts on the answers. docs/reference/restores.md has the result for each way in which a server comes up.
--
--   May history have been lost?     A wrong yes only leaves a gap in the IDs, so the answer is yes unless continuity is proved.
--   May the original still run?     A wrong yes stops production's mirrors, so it takes evidence that a crash cannot produce.
--
-- A container gets a new IP address and new change times of its files at each start. So these count only for the first question.

-- Returns when the data directory was created, copied or given to its owner, and when the label of the last backup that it
-- was started from was written and used. Null stands for a missing file, and for one that the owner may not read.
create function leat_core.server_files(out files_at timestamptz, out backup_at timestamptz, out backup_used_at timestamptz)
language plpgsql security definer set search_path = '' as $$
begin
    select f.change into files_at from pg_stat_file('PG_VERSION', true) f;
    select f.modification, f.change into backup_at, backup_used_at from pg_stat_file('backup_label.old', true) f;
exception
    when insufficient_privilege or feature_not_supported or undefined_function then null;
end
$$;

-- Returns the IP address at which this session has reached the server, or '' for a Unix socket.
create function leat_core.server_host() returns text
language sql stable set search_path = '' as $$
    select coalesce(host(inet_server_addr()), '')
$$;

-- Returns whether this session is one of the broker that runs the embedded server.
create function leat_core.is_embedded() returns boolean
language sql stable set search_path = '' as $$
    select current_setting('leat.embedded', true) is not distinct from 'on' and inet_server_addr() is null and current_setting('is_superuser') = 'on'
$$;

-- Returns was, with what describes the server brought up to date. The calling broker has reached it at endpoints.
create function leat_core.current_home(was leat.home, endpoints text[]) returns leat.home
language plpgsql set search_path = '' as $$
declare
    now_ leat.home := was;
begin
    select i.cluster, i.database, i.timeline into now_.cluster, now_.database, now_.timeline from leat.identity i;
    now_.branch := leat_core.neon_branch();
    now_.synchronous := current_setting('synchronous_standby_names') <> '' and current_setting('synchronous_commit') not in ('off', 'local');
    now_.started_at := pg_postmaster_start_time();
    if now_.started_at is distinct from was.started_at then
        now_.port := current_setting('port');
        now_.hosts := '{}';
        select f.files_at, f.backup_at into now_.files_at, now_.backup_at from leat_core.server_files() f;
    end if;
    now_.hosts := array(select distinct h from unnest(now_.hosts || leat_core.server_host()) h order by h);
    -- Endpoints outlast a restart, because brokers may have different URLs, and any of them may be the first to return.
    now_.endpoints := nullif(array(select distinct e from unnest(was.endpoints || endpoints) e order by e), '{}');
    return now_;
end
$$;

-- Returns whether this server was a standby that received its primary's log. One that has only tried to connect reports
-- the beginning of a segment, which is a multiple of 1 MB.
create function leat_core.has_streamed() returns boolean
language sql set search_path = '' as $$
    select coalesce(r.lsn is not null and ((r.lsn - '0/0') % 1048576 <> 0
        or pg_postmaster_start_time() < leat_core.if_available('pg_last_xact_replay_timestamp', null::timestamptz)), false)
    from leat_core.if_available('pg_last_wal_receive_lsn', null::pg_lsn) r (lsn)
$$;

-- Returns whether PostgreSQL shows that this server was started from a backup: it has recovered to a target, or has used
-- a new backup label. recovered says that leat.witness is empty, as after every backup, unless an upgrade has filled it since.
--
-- A former standby has a label too, whose change time is reset by chown. So on a new timeline, a label counts only if this
-- very start has used it. The times of files are rounded down to seconds.
create function leat_core.started_from_backup(was leat.home, new_timeline boolean, recovered boolean) returns boolean
language sql set search_path = '' as $$
    select coalesce(case
        when new_timeline then not recovered
            or exists (select from unnest('{"",_lsn,_name,_time,_xid}'::text[]) t where current_setting('recovery_target' || t) <> '')
            or current_setting('restore_command') <> '' and l.used_at >= s.second
        when recovered then l.used_at >= least(s.second, (select e.at from leat_core.events_before(null, 1, pg_postmaster_start_time()) e))
        when was.started_at is null then l.used_at >= (select e.at from leat_core.events_before(null, 1) e) -- of 1.5.0 or earlier
    end, false)
    from date_trunc('second', pg_postmaster_start_time()) s (second)
    left join (select f.backup_used_at from leat_core.server_files() f where f.backup_at is distinct from was.backup_at) l (used_at) on true
$$;

-- Returns whether a broker has watched the server up to its stop. The broker's last check was at checked_at, in the run of the
-- server that began at run_began. It has to be recent enough to cover the end of the log, and a database from an earlier
-- run has been set back. Only a server that is younger than the check needs a look at the log, which is read backwards up to
-- the server's start.
create function leat_core.stop_was_watched(was leat.home, run_began timestamptz, checked_at timestamptz) returns boolean
language sql set search_path = '' as $$
    select coalesce(was.started_at >= run_began, false) and not exists (
        select from leat_core.events_before(null, 1, pg_postmaster_start_time()) e
        where pg_postmaster_start_time() > checked_at and e.at > checked_at + '10 seconds')
$$;

-- Answers the two questions for a database that was at was, and is now at now_.
--
-- history is 'whole', 'unproven' or 'restored'. is_copy says that the original may still run, and implies 'restored'.
-- followed says that the calling broker has served this database before the change, and watched that it has done so up to
-- the server's stop. attended says that some broker has run throughout.
create function leat_core.judge_start(was leat.home, now_ leat.home, endpoints text[], followed boolean, watched boolean, attended boolean,
    out history text, out is_copy boolean)
language plpgsql set search_path = '' as $$
declare
    replayed       timestamptz := leat_core.if_available('pg_last_xact_replay_timestamp', null::timestamptz);
    other_database boolean := (was.cluster, was.database) <> (now_.cluster, now_.database);
    new_timeline   boolean := was.timeline <> now_.timeline;
    -- A Neon compute keeps no state of its own, so its restart changes nothing.
    restarted      boolean := new_timeline or was.started_at is distinct from now_.started_at and now_.branch = '';
    recovered      boolean := not exists (select from leat.witness) and was.started_at is distinct from now_.started_at;
    same_disk      boolean := current_setting('leat.same_disk', true) is not distinct from 'on';
    -- The rest is null if unknown. The embedded server changes its port if another program has taken it.
    same_files     boolean := was.files_at = now_.files_at;
    loopback       constant text[] := '{"",127.0.0.1,::1}'; -- the socket and localhost lead to the same machine
    same_host      boolean := leat_core.server_host() = any (was.hosts) or leat_core.server_host() = any (loopback) and was.hosts && loopback;
    same_port      boolean := was.port = now_.port or same_files is true and leat_core.is_embedded();
    same_server    boolean := same_port and coalesce(same_files, same_host);
    -- Up to 1.6.0, only the server's own address was recorded. The embedded server's directory may have been renamed, or
    -- moved after a clean stop. If a cleanly stopped server keeps its files, address and port, only the URL has changed.
    elsewhere      boolean := coalesce(not was.endpoints && endpoints, not same_port or recovered and not (same_files is true or same_host))
        and not (leat_core.is_embedded() and was.port = now_.port and (same_files is true or not recovered))
        and (recovered or (same_server and same_host and was.port = now_.port) is not true);
begin
    is_copy := false;
    if other_database or was.branch <> now_.branch then
        history := 'restored';
        is_copy := other_database or not followed;
    elsif not restarted or new_timeline and was.synchronous and attended and now_.started_at < replayed then -- a standby at the last commit
        history := 'whole';
    elsif new_timeline and leat_core.has_streamed() then
        history := case when was.synchronous then 'unproven' else 'restored' end;
    elsif elsewhere and not followed or leat_core.started_from_backup(was, new_timeline, recovered) then
        history := 'restored';
        is_copy := not followed;
    elsif not recovered then -- a clean restart, or a copy of a stopped server
        history := case when watched or same_server is not false or same_disk and same_files is not false then 'whole' else 'unproven' end;
    elsif new_timeline and not (same_server is true and (replayed is null or current_setting('restore_command') = '')) then
        history := 'unproven'; -- it may have replayed another log than its own
    else -- a crash, or a snapshot that looks like one
        history := case when watched and same_files is not false or same_disk and same_server is not false then 'whole' else 'unproven' end;
    end if;
end
$$;
