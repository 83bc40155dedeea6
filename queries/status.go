package queries

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/queries/internal/stmt"
)

// Status describes the database.
type Status struct {
	ServerVersion   string
	Database        string
	StartedAt       time.Time       // when the database server started
	Now             time.Time       // by the server's clock
	LastPosition    domain.Position // last value of the sequence that assigns log positions
	SettledPosition domain.Position
	SettledHolder   *eventstore.Holder // the oldest open transaction that may have written to the log; nil if there is none
	PartitionedTo   domain.Position    // log table partitions exist for all positions below this
	Checkpoint      domain.Position    // position from which a rebuild would start; 0 if there is none
	CheckpointAt    *time.Time         // time of the checkpoint from which a rebuild would start; nil if there is none
	ViewsAlive      bool
	Rebuild         Progress           // progress of a running rebuild of the views
	Backfills       []Backfill         // backfills that have not caught up
	OpenCircuits    int64              // routing keys whose circuit is not closed
	Paused          []string           // queues, and replication points as stream/point
	FullQueues      int64              // queues that use at least 90 % of their limit
	Unplaced        int64              // messages that were published while the views were lost, and are not in the views yet
	Horizon         *eventstore.Holder // the session with the oldest snapshot; nil if there is none
	Sessions        []Sessions
	Brokers         []Broker
	Restored        *Restored  // nil if the database was never restored
	Copy            *Copy      // nil until a broker has started
	Archive         *Archive   // nil without continuous archiving
	WALEnd          uint64     // end of the write-ahead log in bytes; 0 on a standby
	Synchronous     bool       // commits wait for a synchronous standby
	StandbyLostAt   *time.Time // when commits stopped waiting for one; nil if they wait, or never have
	PausedSchedules []string
	NightlyArchives []eventstore.NightlyArchive
}

// Restored says when the broker last noticed that the database was restored.
type Restored struct {
	Position domain.Position // position of the log.restored event
	At       time.Time
}

// Copy says which copy of the log the database is.
type Copy struct {
	ID            string          // a failover keeps it, a restore or a branch draws a new one
	Position      domain.Position // of the log.restored event with which the copy began; 0 for an original
	NeedsTakeover bool            // the original may still be running
	TakenOverAt   *time.Time
}

// Broker is a broker that is alive.
type Broker struct {
	ID    string
	Since time.Time
}

// Progress of a rebuild of the queue views or of a backfill, in events of the log.
type Progress struct {
	Done  int64
	Total int64 // estimated total number of events
}

// Sessions counts the sessions of one application on this database.
type Sessions struct {
	Application string
	Count       int
}

const statusSQL = `-- queries.Status
select current_setting('server_version'),
       current_database(),
       pg_catalog.pg_postmaster_start_time(),
       clock_timestamp(),
       (select case when s.is_called then s.last_value else 0 end from leat.position_seq s),
       leat_core.settled_position(),
       (select coalesce(max(p.high), 0) from leat.partitions p),
       coalesce(k.position, 0),
       k.at,
       exists (select from leat.views_alive),
       case when r.is_called then r.last_value else 0 end, -- rebuild progress: events read, and the estimated total
       s.last_value - coalesce(k.position, 0),
       (select coalesce(sum(cardinality(u.ids)), 0) from leat.unplaced u),
       (select count(*) from leat.circuits k where k.state <> 'closed'),
       array(
           select c.name from leat.channels c where c.paused <> '' and c.deleted_at is null
           union all
           select c.name || '/' || p.name from leat.points p join leat.channels c on c.id = p.channel_id where p.paused <> ''
           order by 1),
       (select count(*) from leat.channels c where c.limit_messages + c.limit_bytes > 0 and c.deleted_at is null and ` + limitUsageSQL + ` >= 0.9),
       coalesce(leat_core.wal_end() - '0/0'::pg_lsn, 0)::bigint,
       h.restored,
       h.restored_at,
       coalesce(h.copy_id::text, ''),
       coalesce(h.copied, 0),
       coalesce(h.needs_takeover, false),
       h.taken_over_at,
       coalesce(h.synchronous, false),
       case when not h.synchronous then h.synchronous_until end,
       array(select d.name from leat.schedules d where d.paused <> '' order by 1)
from leat.rebuild_seq r
cross join leat.position_seq s
left join leat.home h on true
left join (
    select p.position, p.at
    from leat.checkpoints p
    order by p.position desc
    limit 1
) k on true`

// vacuumHorizonHolderSQL finds the session with the oldest snapshot, which holds back vacuum. It includes sessions of other
// databases, because those can hold back vacuum of the shared catalogs, and operators want to see them. Without
// pg_read_all_stats, a role cannot see the sessions of other roles.
const vacuumHorizonHolderSQL = `-- queries.vacuumHorizonHolder
select h.pid,
       h.username,
       h.application,
       h.database,
       h.state,
       h.since
from (
    select a.pid,
           coalesce(a.usename, '') as username,
           coalesce(a.application_name, '') as application,
           coalesce(a.datname, '') as database,
           coalesce(a.state, a.backend_type, '') as state,
           coalesce(a.xact_start, a.backend_start) as since,
           greatest(age(a.backend_xmin), age(a.backend_xid)) as age
    from leat_core.activity() a
    where a.pid <> pg_catalog.pg_backend_pid()
      and (a.backend_xmin is not null or a.backend_xid is not null)
      and a.backend_type <> 'autovacuum worker'
    union all
    select 0, x.owner, x.gid, x.database, 'prepared', x.prepared, age(x.transaction)
    from pg_catalog.pg_prepared_xacts x
) h
order by h.age desc,
         h.since
limit 1`

const dbSessionCountsSQL = `-- queries.sessions
select coalesce(a.application_name, ''),
       count(*)
from leat_core.activity() a
where a.datname = current_database()
  and a.backend_type = 'client backend'
group by 1
order by 1`

const brokersSQL = `-- queries.brokers
select b.id,
       b.since
from leat.brokers b
where b.until > clock_timestamp()
order by b.id`

// Status reads the state of the database.
func (q *Queries) Status(ctx context.Context) (Status, error) {
	var (
		s          Status
		restored   *domain.Position
		restoredAt *time.Time
		which      Copy
	)
	err := q.pool.QueryRow(ctx, statusSQL).Scan(&s.ServerVersion, &s.Database, &s.StartedAt, &s.Now, &s.LastPosition,
		&s.SettledPosition, &s.PartitionedTo, &s.Checkpoint, &s.CheckpointAt, &s.ViewsAlive, &s.Rebuild.Done, &s.Rebuild.Total, &s.Unplaced, &s.OpenCircuits, &s.Paused, &s.FullQueues, &s.WALEnd, &restored, &restoredAt,
		&which.ID, &which.Position, &which.NeedsTakeover, &which.TakenOverAt, &s.Synchronous, &s.StandbyLostAt, &s.PausedSchedules)
	if err != nil {
		return s, stmt.Wrap(err, "read status")
	}
	if which.ID != "" {
		s.Copy = &which
	}
	if restored != nil {
		s.Restored = &Restored{*restored, *restoredAt}
	}
	if s.SettledHolder, err = q.store.OpenAppend(ctx, s.LastPosition+1); err != nil {
		return s, stmt.Wrap(err, "find the oldest append")
	}
	horizon, err := stmt.Collect(ctx, q.pool, pgx.RowToAddrOfStructByPos[eventstore.Holder], vacuumHorizonHolderSQL)
	if err != nil {
		return s, stmt.Wrap(err, "find the horizon")
	}
	if len(horizon) > 0 {
		s.Horizon = horizon[0]
	}
	if s.Sessions, err = stmt.Collect(ctx, q.pool, pgx.RowToStructByPos[Sessions], dbSessionCountsSQL); err != nil {
		return s, stmt.Wrap(err, "count sessions")
	}
	if s.Archive, err = q.Archive(ctx); err != nil {
		return s, err
	}
	if s.NightlyArchives, err = q.store.NightlyArchives(ctx); err != nil {
		return s, err
	}
	if s.Backfills, err = q.unfinishedBackfills(ctx); err != nil {
		return s, err
	}
	s.Brokers, err = stmt.Collect(ctx, q.pool, pgx.RowToStructByPos[Broker], brokersSQL)
	return s, stmt.Wrap(err, "list brokers")
}

// Backfill is background work that derives something from the existing log, such as an index. Queries give the same
// results before it has finished, but may take longer.
type Backfill struct {
	Name string
	Progress
}

// backfills lists the possible backfills. Each statement returns done and total, in positions of the log, while its
// backfill is behind. It returns no row if only the usual lag behind the end of the log remains.
var backfills = []struct{ name, sql string }{
	{"view snapshots", snapshotBackfillSQL},
	{"key index", keyBackfillSQL},
}

// snapshotBackfillSQL reports the progress of view snapshots if they lag the log by more than twice the snapshot
// interval, counted in positions. A smaller lag is normal. leat_core.span_end defines the interval.
const snapshotBackfillSQL = `-- queries.snapshotBackfill
select coalesce(s.position, 0), l.settled
from leat_core.snapshot_before(null) s, leat_core.settled_position() l (settled)
where l.settled - coalesce(s.position, 0) > 4 * (32768 << coalesce(s.stretch, 0))`

// unfinishedBackfills returns the backfills that have not caught up.
func (q *Queries) unfinishedBackfills(ctx context.Context) (behind []Backfill, err error) {
	for _, b := range backfills {
		rows, err := stmt.Collect(ctx, q.pool, pgx.RowToStructByPos[Progress], b.sql)
		if err != nil {
			return nil, stmt.Wrap(err, "read the progress of the backfill %q", b.name)
		}
		for _, progress := range rows {
			behind = append(behind, Backfill{b.name, progress})
		}
	}
	return behind, nil
}

// keyBackfillSQL reads the progress of building the key index, as positions indexed and positions in total. It returns
// a row only if the index is more than 250,000 positions behind, which is a few seconds at peak throughput.
const keyBackfillSQL = `-- queries.keyBackfill
select greatest(n.position - p.first, 0), p.settled - p.first + 1
from (
    select coalesce((select b.first_position from leat.log_begin b), 1) as first,
           coalesce((select s.high from leat.key_spans s order by s.low desc limit 1), 1) as indexed,
           leat_core.settled_position() as settled
    offset 0
) p
cross join lateral leat_core.next_event(p.indexed) n
where p.settled - n.position > 250000`
