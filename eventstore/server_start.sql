-- When a server comes up, Leat asks two separate questions. This file gathers the evidence and answers them, and
-- restore.sql acts on the answers. docs/operations/backup.md has the result for each way in which a server comes up.
--
--   May history have been lost?     A wrong yes only leaves a gap in the IDs, so the answer is yes unless continuity is proved.
--   May the original still run?     Both mistakes are costly, so evidence decides. Without any, the database waits for a takeover.

-- Returns when the data directory was created or copied, and when the label of the last backup that it was started from
-- was written and used. Null stands for a missing file, and for one that the owner may not read.
create function leat_core.server_files(out files_at timestamptz, out backup_at timestamptz, out backup_used_at timestamptz)
language plpgsql security definer set search_path = '' as $$
begin
    select f.change into files_at from pg_stat_file('PG_VERSION', true) f;
    select f.modification, f.change into backup_at, backup_used_at from pg_stat_file('backup_label.old', true) f;
exception
    when insufficient_privilege or feature_not_supported or undefined_function then null;
end
$$;

-- Returns the address at which this session has reached the server and, if asked and visible, those of its standbys.
create function leat_core.server_hosts(with_standbys boolean) returns text[]
language plpgsql set search_path = '' as $$
declare
    hosts text[] := array[coalesce(host(inet_server_addr()), '')];
begin
    if with_standbys and has_table_privilege('pg_catalog.pg_stat_replication', 'select') then
        hosts := hosts || array(select host(r.client_addr) from pg_catalog.pg_stat_replication r where r.client_addr is not null and r.replay_lsn is not null);
    end if;
    return hosts;
end
$$;

-- Returns was, with what describes the server brought up to date.
create function leat_core.current_home(was leat.home) returns leat.home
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
        now_.cluster_name := (select s.setting from pg_catalog.pg_settings s where s.name = 'cluster_name' and s.source = 'command line');
        select f.files_at, f.backup_at into now_.files_at, now_.backup_at from leat_core.server_files() f;
    end if;
    now_.hosts := array(select distinct h from unnest(now_.hosts || leat_core.server_hosts(now_.cluster_name is not null)) h order by h);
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
-- a new backup label after the log's last event. A former standby has a label too, but has received events since.
create function leat_core.started_from_backup(was leat.home) returns boolean
language sql set search_path = '' as $$
    select exists (select from unnest('{"",_lsn,_name,_time,_xid}'::text[]) t where current_setting('recovery_target' || t) <> '')
            and was.timeline <> (select i.timeline from leat.identity i)
        or exists (
            select from leat_core.server_files() f
            where f.backup_at is distinct from was.backup_at
              and f.backup_used_at >= least( -- the times of files are rounded down to seconds
                  date_trunc('second', pg_postmaster_start_time()),
                  (select e.at from leat_core.events_before(null, 1, pg_postmaster_start_time()) e)))
$$;

-- Returns whether the server has only crashed, according to someone who saw it: a broker whose check at checked_at
-- was recent enough to cover the end of the log, or the supervisor of the embedded server. Only a server that is younger
-- than the check needs a look at the log, which is read backwards up to the server's start.
create function leat_core.crash_was_watched(checked_at timestamptz) returns boolean
language sql set search_path = '' as $$
    select current_setting('leat.same_disk', true) is not distinct from 'on' or checked_at is not null and not exists (
        select from leat_core.events_before(null, 1, pg_postmaster_start_time()) e
        where pg_postmaster_start_time() > checked_at and e.at > checked_at + '10 seconds')
$$;

-- Answers the two questions for a database that was at was, and is now at now_.
--
-- history is 'whole', 'unproven' or 'restored'. is_copy says that the original may still run, and implies 'restored'.
-- followed says that the calling broker has served this database before the change, and checked_at when it last looked.
-- attended says that some broker has run throughout.
create function leat_core.judge_start(was leat.home, now_ leat.home, followed boolean, checked_at timestamptz, attended boolean,
    out history text, out is_copy boolean)
language plpgsql set search_path = '' as $$
declare
    replayed     timestamptz := leat_core.if_available('pg_last_xact_replay_timestamp', null::timestamptz);
    streamed     boolean := leat_core.has_streamed();
    new_timeline boolean := was.timeline <> now_.timeline;
    -- A crash of one session empties unlogged tables too, but the server keeps running. So does each stop of a Neon compute.
    recovered    boolean := not exists (select from leat.witness) and now_.started_at is distinct from was.started_at and now_.branch = '';
    -- The next three are null if unknown. The embedded server changes its port if another program has taken it.
    same_files   boolean := was.files_at = now_.files_at;
    same_port    boolean := was.port = now_.port or same_files is true and current_setting('leat.embedded', true) is not distinct from 'on';
    same_server  boolean := same_port and coalesce(same_files, was.hosts && leat_core.server_hosts(false));
    -- Patroni lets only one member of a cluster be the primary.
    member       boolean := coalesce(was.cluster_name = now_.cluster_name and was.hosts && leat_core.server_hosts(false), false);
    watched      boolean := same_files is not false and leat_core.crash_was_watched(case when followed then checked_at end);
begin
    is_copy := false;
    if (was.cluster, was.database) <> (now_.cluster, now_.database) then
        history := 'restored';
        is_copy := true;
    elsif was.branch <> now_.branch then
        history := 'restored';
        is_copy := not followed;
    elsif not new_timeline and was.started_at = now_.started_at then -- only a setting or a standby has changed
        history := 'whole';
    elsif new_timeline and was.synchronous and attended and now_.started_at < replayed then -- it was a standby at the last commit
        history := 'whole';
    elsif new_timeline and streamed then
        history := case when was.synchronous then 'unproven' else 'restored' end;
    elsif not new_timeline and was.started_at is null and (select f.backup_used_at >= e.at from leat_core.server_files() f, leat_core.events_before(null, 1) e) then
        history := 'restored'; -- a backup of 1.5.0 or earlier, which has only got its witness from the upgrade
        is_copy := not followed;
    elsif not new_timeline and not recovered then -- a clean restart, or a copy of a stopped server
        is_copy := not followed and coalesce(not same_files and not same_port, false);
        history := case when is_copy then 'restored' when same_server is not false or watched or now_.branch <> '' then 'whole' else 'unproven' end;
    elsif not recovered or leat_core.started_from_backup(was) then
        history := 'restored';
        is_copy := not followed;
    elsif not new_timeline then -- a crash, or a backup or snapshot that looks like one
        is_copy := not (followed or member or same_server is not false);
        history := case when is_copy then 'restored' when watched then 'whole' else 'unproven' end;
    elsif same_server and (replayed is null or current_setting('restore_command') = '') then -- it has replayed only its own log
        history := case when watched then 'whole' else 'unproven' end;
    else
        is_copy := not (followed or member);
        history := case when member and (was.synchronous or same_server) then 'unproven' else 'restored' end;
    end if;
end
$$;
