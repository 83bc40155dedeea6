package queries

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/eventstore"
	"leat/queries/internal/stmt"
)

// Fault is something that is wrong with a database.
type Fault struct {
	Check  string // name of the check that found the fault; one of the list Examined
	Detail string // what is wrong, and why it matters
	Mend   string // SQL that fixes it, possibly with a comment for the administrator
}

// Examined lists the names of the checks that Examine runs.
var Examined = []string{"durability", "autovacuum", "horizon", "log", "partitions", "indexes", "connections", "locks", "rights", "streams", "slots"}

const (
	// On Neon, a commit waits for the storage service as for a synchronous standby. The local disk is only a cache.
	commitsWaitForNeonSQL = `(leat_core.neon_branch() <> '' and current_setting('synchronous_commit') not in ('off', 'local'))`
	// Logical replication helps only streams. The WAL tail has not been tried on Neon.
	wantsLogicalWALSQL = `(leat_core.hosted_service() is distinct from 'Neon'
    and exists (select from leat.channels c where c.kind = 'stream' and c.deleted_at is null))`
)

// Settings that are wrong. Since PostgreSQL 19, which has effective_wal_level, a logical slot raises the level replica by itself.
const diagnoseSettingsSQL = `-- queries.diagnoseSettings
select w.name,
       format('%s is %s: %s', s.name, s.setting, w.why),
       leat_core.setting_advice(s.name, w.good)
from (values
    ('durability', 'fsync', '{off}'::text[], 'on', 'a crash of the machine can destroy the database'),
    ('durability', 'full_page_writes', '{off}', 'on', 'a crash of the machine can destroy the database'),
    ('autovacuum', 'autovacuum', '{off}', 'on', 'the tables of queues grow without end, and get slow'),
    ('autovacuum', 'track_counts', '{off}', 'on', 'autovacuum does not work without it, and the tables of queues grow without end'),
    ('streams', 'wal_level', array['minimal', case when current_setting('effective_wal_level', true) is null then 'replica' end], 'logical',
        'readers of streams get messages later, and cost more queries')
) w (name, setting, bad, good, why)
join pg_catalog.pg_settings s on s.name = w.setting and s.setting = any (w.bad) and not (w.name = 'durability' and ` + commitsWaitForNeonSQL + `)
where w.name <> 'streams' or ` + wantsLogicalWALSQL

const diagnoseTablesSQL = `-- queries.diagnoseTables
select 'autovacuum',
       format('autovacuum is off for leat.%I, which grows without end', c.relname),
       format('alter table leat.%I reset (autovacuum_enabled)', c.relname)
from pg_catalog.pg_class c
cross join lateral pg_catalog.pg_options_to_table(c.reloptions) o
where c.relnamespace = 'leat'::regnamespace
  and o.option_name = 'autovacuum_enabled'
  and not o.option_value::boolean
union all
select 'autovacuum',
       format('leat.%I has %s dead rows, and was not vacuumed for 10 minutes: queries on it get slow', t.relname, t.n_dead_tup),
       format('vacuum (analyze) leat.%I', t.relname)
from pg_catalog.pg_stat_user_tables t
where t.schemaname = 'leat'
  and t.n_dead_tup > greatest(100000, t.n_live_tup)
  and (greatest(t.last_vacuum, t.last_autovacuum) > clock_timestamp() - interval '10 min') is not true
union all
select 'indexes',
       format('the index leat.%I is invalid: queries cannot use it', c.relname),
       format('reindex index concurrently leat.%I', c.relname)
from pg_catalog.pg_index i
join pg_catalog.pg_class c on c.oid = i.indexrelid
where c.relnamespace = 'leat'::regnamespace
  and c.relkind = 'i'
  and not (i.indisvalid and i.indisready)
union all
select 'partitions',
       format('the log has partitions for only %s more positions: publishes fail when they are used up', greatest(p.high - s.last_value, 0)),
       'select leat.make_partitions()'
from leat.position_seq s
cross join (select coalesce(max(p.high), 0) as high from leat.partitions p) p
where p.high < s.last_value + 1000000
union all
select 'partitions',
       format('positions %s to %s of the log are missing, because their partition was detached or dropped by hand', g.low, g.high),
       case when to_regclass('leat.events_' || g.low) is null then '-- restore a backup that has these events'
           else format('alter table leat.events attach partition leat.events_%s for values from (%s) to (%s)', g.low, g.low, g.high + 1) end
from leat_core.gaps() g
where g.restored is null`

// diagnoseConnLimitsSQL checks the connection limits. Its parameter is a broker's maximum number of connections.
const diagnoseConnLimitsSQL = `-- queries.diagnoseConnLimits
select 'connections',
       format('max_connections is %s, but %s brokers can use %s connections each, and other programs use %s: connections are refused under load',
           m.most, b.brokers, $1::integer, o.others),
       leat_core.setting_advice('max_connections', (b.brokers * $1::integer + o.others + 20)::text)
from (select current_setting('max_connections')::integer as most, current_setting('superuser_reserved_connections')::integer as reserved) m
cross join (select greatest(count(*), 1) as brokers from leat.brokers b where b.until > clock_timestamp()) b
cross join (
    select count(*) as others
    from leat_core.activity() a
    where a.usename is not null
      and coalesce(a.backend_type, 'client backend') = 'client backend' -- null: the role may not see the session
      and a.application_name not like 'leat%'
) o
where b.brokers * $1::integer + o.others > m.most - m.reserved`

// diagnoseLockTableSQL warns if PostgreSQL's lock table is too small. A statement that reads the whole log locks each
// partition and its indexes. It should need at most half of the table, which all databases of the server share.
const diagnoseLockTableSQL = `-- queries.diagnoseLockTable
select 'locks',
       format('PostgreSQL has room for %s locks, and %s: when they run out, any statement can fail', t.sessions * t.each, n.who),
       leat_core.setting_advice('max_locks_per_transaction', (64 * (4 * n.locks / t.sessions / 64 + 1))::text)
from (
    select current_setting('max_locks_per_transaction')::integer as each,
           current_setting('max_connections')::integer + current_setting('max_prepared_transactions')::integer as sessions
) t
cross join (
    select l.locks, format('each query of all of leat.events can take %s for the %s partitions of the log', l.locks, p.parts) as who
    from (select count(*) as parts from pg_catalog.pg_inherits i where i.inhparent = 'leat.events'::regclass) p
    cross join lateral (select p.parts * (1 + count(*)) as locks from pg_catalog.pg_index x where x.indrelid = 'leat.events'::regclass) l
    union all
    select count(*), format('transactions hold %s now', count(*)) from pg_catalog.pg_locks l where not l.fastpath
    order by 1 desc
    limit 1
) n
where 2 * n.locks > t.sessions * t.each`

const diagnosePrivilegesSQL = `-- queries.diagnosePrivileges
select 'rights',
       format('the role %s may not see the sessions of others, and so not name those that hold up the broker', r.rolname),
       format('grant pg_read_all_stats to %I', r.rolname)
from pg_catalog.pg_roles r
where r.rolname = current_user
  and not pg_has_role('pg_read_all_stats', 'usage')
union all
select 'rights',
       format('the role %s may not read pg_stat_activity, and so not name the sessions that hold up the broker, nor end those of a frozen one', current_user),
       format('grant select on pg_catalog.pg_stat_activity to %I', current_user)
where not has_table_privilege('pg_catalog.pg_stat_activity', 'select')
union all
select 'streams', s.detail, s.mend
from (
    select format('the role %s may not replicate, and so not read the write-ahead log: readers of streams get messages later', r.rolname) as detail,
           format(case when to_regrole('rds_replication') is not null then 'grant rds_replication to %I' else 'alter role %I replication' end, r.rolname) as mend
    from pg_catalog.pg_roles r
    where r.rolname = current_user
      and not r.rolreplication
      and not r.rolsuper
      and pg_has_role(to_regrole('rds_replication')::oid, 'member') is not true
    union all
    select format('the owner of the schema, %s, may not make the publication that streams need', pg_get_userbyid(n.nspowner)),
           format('grant create on database %I to %I', current_database(), pg_get_userbyid(n.nspowner))
    from pg_catalog.pg_namespace n
    where n.nspname = 'leat'
      and not has_database_privilege(n.nspowner, current_database(), 'create')
) s
where ` + wantsLogicalWALSQL

// diagnoseSlotsSQL reports problems with replication slots, such as unused or lagging ones that retain WAL. A broker has
// only a temporary slot, while it serves stream readers; other slots belong to other programs.
const diagnoseSlotsSQL = `-- queries.diagnoseSlots
select 'slots',
       format('nobody reads the replication slot %s, which keeps %s of the write-ahead log until the disk is full, and holds back vacuum', s.slot_name, s.kept),
       case when leat_core.under_patroni()
           then '-- Patroni manages the slots: start the member or program that reads this one, or remove the slot with patronictl edit-config'
           else format('select pg_drop_replication_slot(%L) -- only if its reader is gone for good: a standby or subscriber may be unable to catch up', s.slot_name)
       end
from (select s.*, coalesce(pg_size_pretty(pg_wal_lsn_diff(leat_core.wal_end(), s.restart_lsn)), 'nothing') as kept from pg_catalog.pg_replication_slots s) s
where not s.active
union all
select 'slots',
       format('process %s reads the replication slot %s, but is behind: the slot keeps %s of the write-ahead log', s.active_pid, s.slot_name,
           pg_size_pretty(pg_wal_lsn_diff(leat_core.wal_end(), s.restart_lsn))),
       format('select pg_terminate_backend(%s) -- if it does not catch up; it connects again', s.active_pid)
from pg_catalog.pg_replication_slots s
where s.active
  and pg_wal_lsn_diff(leat_core.wal_end(), s.restart_lsn) > 4294967296
union all
select case when current_setting('synchronous_standby_names') = '' then 'slots' else 'streams' end,
       format('%s is %s, and other programs use %s: %s brokers need one each to read streams', m.name, m.setting, m.used, b.brokers),
       leat_core.setting_advice(m.name, (m.used + b.brokers + 10)::text)
from (
    select s.name, s.setting::integer as setting, case s.name
        when 'max_replication_slots' then (select count(*) from pg_catalog.pg_replication_slots r where not r.temporary)
        else (select count(*) from pg_catalog.pg_stat_replication r where r.application_name not like 'leat%') end as used
    from pg_catalog.pg_settings s
    where s.name in ('max_replication_slots', 'max_wal_senders')
) m
cross join (select greatest(count(*), 1) as brokers from leat.brokers b where b.until > clock_timestamp()) b
where m.used + b.brokers > m.setting
  and ` + wantsLogicalWALSQL

// Standbys, and what is wrong with them. Programs that read the write-ahead log are listed as
// standbys, too, but a broker's tail never confirms a waiting commit. Without pg_read_all_stats, the role cannot see their state.
const standbysSQL = `
select current_setting('synchronous_commit') as mode,
       current_setting('synchronous_standby_names') as names,
       count(*) filter (where r.sync_state in ('sync', 'quorum')) as waited,
       string_agg(r.application_name, ', ' order by r.application_name) filter (where s.slot_type = 'logical' and r.sync_state in ('sync', 'quorum')) as readers,
       string_agg(r.application_name, ', ' order by r.application_name) filter (where s.slot_type is distinct from 'logical' and r.sync_state = 'async') as late
from pg_catalog.pg_stat_replication r
left join pg_catalog.pg_replication_slots s on s.active_pid = r.pid
where r.application_name <> 'leat tail'`

const diagnoseStandbysSQL = `-- queries.diagnoseStandbys
select 'durability',
       case when s.readers is null
           then format('commits wait for a synchronous standby (%s), and none is connected: publishes and acks fail', s.names)
           else format('%s reads the write-ahead log and keeps no copy, but commits wait for it as for a standby (%s): a failover loses confirmed messages', s.readers, s.names) end,
       case
           when leat_core.hosted_service() is not null then format('-- check the standbys of your server at %s, which manages them', leat_core.hosted_service())
           when s.readers is not null and leat_core.under_patroni() then '-- start a standby, which Patroni then names in synchronous_standby_names'
           when s.readers is not null then '-- name the standbys in synchronous_standby_names'
           -- The whole advice is a comment, so that nobody gives up durability by pasting it.
           else '-- start the standby. Or go on without one, and lose confirmed messages if this server fails: ' || case
               when leat_core.under_patroni() then 'patronictl edit-config --set synchronous_mode_strict=false'
               else ltrim(leat_core.setting_advice('synchronous_standby_names', quote_literal('')), '- ')
           end
       end
from (` + standbysSQL + `) s
where s.names <> ''
  and not ` + commitsWaitForNeonSQL + `
  and s.mode not in ('off', 'local')
  and (s.waited = 0 or s.readers is not null)
  and pg_has_role('pg_read_all_stats', 'usage')
union all
select 'durability',
       'ALTER SYSTEM has set synchronous_standby_names, which overrides Patroni: in synchronous mode, it may never promote a standby',
       case when s.setting <> '' then '-- set synchronous_mode in Patroni first, or a failover can lose confirmed messages. Then: ' else '' end
           || 'alter system reset synchronous_standby_names; select pg_reload_conf() -- on each member'
from pg_catalog.pg_settings s
where s.name = 'synchronous_standby_names'
  and leat_core.under_patroni()
  -- Not every role sees the file's name, but Patroni itself never writes an empty value.
  and coalesce(s.sourcefile like '%/postgresql.auto.conf', s.source = 'configuration file' and s.setting = '')`

const durabilityGuaranteeSQL = `-- queries.durabilityGuarantee
select case
           when ` + commitsWaitForNeonSQL + ` then 'a confirmed message is in Neon''s storage service'
           when s.names = '' or s.mode = 'local' then 'a confirmed message is on the disk of this server'
               || coalesce(', and a moment later on that of ' || s.late, ' only')
           when s.mode = 'remote_write' then format('a confirmed message is on the disk of this server, and in the memory of a synchronous standby (%s)', s.names)
           else format('a confirmed message is on the disks of this server and of a synchronous standby (%s)', s.names)
       end
from (` + standbysSQL + `) s`

const canSeeReplicationSQL = `-- queries.canSeeReplication
select leat_core.if_available('pg_stat_replication', -1::bigint) >= 0 and leat_core.if_available('pg_replication_slots', -1::bigint) >= 0`

// canSeeReplication reports whether the server lets this role see its standbys and slots.
func (q *Queries) canSeeReplication(ctx context.Context) (shown bool, err error) {
	err = q.pool.QueryRow(ctx, canSeeReplicationSQL).Scan(&shown)
	return shown, stmt.Wrap(err, "look at the standbys")
}

// Guarantee describes how durably a confirmed message is stored, provided that Examine finds no durability fault. It
// returns "" if the server does not show its standbys.
func (q *Queries) Guarantee(ctx context.Context) (text string, err error) {
	if shown, err := q.canSeeReplication(ctx); !shown {
		return "", err
	}
	err = q.pool.QueryRow(ctx, durabilityGuaranteeSQL).Scan(&text)
	return text, stmt.Wrap(err, "look at the standbys")
}

// Examine checks a database, its server and this role's privileges for faults. connections is a broker's maximum number
// of connections. The last argument is how long a transaction may hold back vacuum or the log's readers. The schema
// must be that of this binary.
func (q *Queries) Examine(ctx context.Context, connections int, timeout time.Duration) ([]Fault, error) {
	status, err := q.Status(ctx)
	if err != nil {
		return nil, err
	}
	replication, err := q.canSeeReplication(ctx)
	if err != nil {
		return nil, err
	}
	faults := status.Held(timeout, timeout)
	for _, s := range []struct {
		sql  string
		args []any
	}{{diagnoseSettingsSQL, nil}, {diagnoseStandbysSQL, nil}, {diagnoseTablesSQL, nil}, {diagnoseConnLimitsSQL, []any{connections}}, {diagnoseLockTableSQL, nil}, {diagnosePrivilegesSQL, nil}, {diagnoseSlotsSQL, nil}} {
		if !replication && (s.sql == diagnoseStandbysSQL || s.sql == diagnoseSlotsSQL) {
			continue
		}
		found, err := stmt.Collect(ctx, q.pool, pgx.RowToStructByPos[Fault], s.sql, s.args...)
		if err != nil {
			return nil, stmt.Wrap(err, "examine the database")
		}
		faults = append(faults, found...)
	}
	return faults, nil
}

// Held returns a fault for a transaction that has held back vacuum, and for one that has held back readers of the log,
// for longer than the respective threshold.
func (s *Status) Held(vacuum, log time.Duration) (faults []Fault) {
	for _, held := range []struct {
		check, why string
		by         *eventstore.Holder
		timeout    time.Duration
	}{
		{"horizon", "vacuum cannot remove rows that were deleted since, so tables grow and queues get slow", s.Horizon, vacuum},
		{"log", "projections, exports and republishes wait for its end", s.SettledHolder, log},
	} {
		if held.by != nil && held.by.Since != nil && s.Now.Sub(*held.by.Since) > held.timeout {
			faults = append(faults, Fault{held.check, held.by.String() + " has not ended: " + held.why, endTransactionCommand(held.by)})
		}
	}
	return faults
}

// endTransactionCommand returns the SQL that ends a transaction.
func endTransactionCommand(h *eventstore.Holder) string {
	if h.PID == 0 {
		return fmt.Sprintf("rollback prepared '%s' -- in the database %s, and only if its coordinator will not commit it",
			strings.ReplaceAll(h.Application, "'", "''"), h.Database)
	}
	return fmt.Sprintf("select pg_terminate_backend(%d) -- rolls its work back, so let a backup or a migration finish instead", h.PID)
}

// The size on disk is apportioned to channels by a sample of about 16 MB.
const retainedDiskSpaceSQL = `-- queries.retainedDiskSpace
with compacted as materialized (
    select sum(pg_total_relation_size(p.oid)) as bytes, sum(pg_relation_size(p.oid)) as heap, max(p.high) as high
    from leat.partitions p
    join leat.log_begin b on p.high <= b.first_position
), sampled as (
    select s.channel_id, sum(s.bytes) as bytes
    from compacted c
    cross join lateral leat_core.walk($q$
        select e.channel_id, sum(150 + coalesce(pg_column_size(e.payload), 0) + coalesce(pg_column_size(e.message_ids), 0))
        from leat.events e tablesample system ($3)
        where e.position >= $1 and e.position < $2
        group by 1
    $q$, leat_core.parts(0, coalesce(c.high - 1, 0)), least(100, 1.6e9 / nullif(c.heap, 0))::real) s (channel_id integer, bytes bigint)
    group by 1
)
select coalesce(string_agg(format('about %s in %s %s', pg_size_pretty(round(s.bytes)), c.kind, c.name), ', ' order by s.bytes desc), '')
from (
    select s.channel_id, s.bytes / sum(s.bytes) over () * (select c.bytes from compacted c) as bytes
    from sampled s
    order by 2 desc
    limit 5
) s
join leat.channels c on c.id = s.channel_id`

// KeptSpace names the five channels that take most space in compacted partitions, with estimated
// sizes. It returns "" if retention has kept nothing.
func (q *Queries) KeptSpace(ctx context.Context) (text string, err error) {
	err = q.pool.QueryRow(ctx, retainedDiskSpaceSQL).Scan(&text)
	return text, stmt.Wrap(err, "measure the kept events")
}
