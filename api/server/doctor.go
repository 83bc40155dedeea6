package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"

	"leat/api"
	"leat/api/internal/alerts"
	"leat/eventstore"
	"leat/eventstore/pgsession"
	"leat/migrations"
	"leat/projections"
	"leat/queries"
)

const (
	maxClockSkew      = time.Second      // tolerated clock skew
	connectionTimeout = 20 * time.Second // a database that takes longer for a trivial query counts as hung
)

// doctor diagnoses a database and suggests fixes.
type doctor struct {
	pool               *pgxpool.Pool
	store              *eventstore.Store
	views              *projections.Views
	queries            *queries.Queries
	disk               *diskMonitor
	replica            *eventstore.Replica // nil without a read replica
	tasks              *eventstore.Tasks
	extraTxAgeForTests time.Duration // tests add this to the age of open transactions

	retentionConfig *eventstore.Retention // the broker's retention settings; nil if unknown
	configFile      *api.Configuration    // the broker's --config; nil if there is none

	databaseRole  string // database role of the session
	namesStandby  bool   // synchronous_standby_names is set
	alertState    alerts.State
	hasAlertState bool // whether the input of the alert rules could be read
	checks        []api.Check
}

// Examine runs the diagnostic checks on a database. It needs no broker.
func Examine(ctx context.Context, pool *pgxpool.Pool) api.Examination {
	store := eventstore.New(pool)
	views := projections.New(pool, slog.New(slog.DiscardHandler))
	d := doctor{
		pool: pool, store: store, views: views, queries: queries.New(pool), disk: &diskMonitor{store: store, views: views},
		tasks: &eventstore.Tasks{},
	}
	return d.runChecks(ctx)
}

// runChecks runs the checks, and stops early at a problem that would only cause follow-up errors. Problems should be
// fixed in the order of the result.
func (d doctor) runChecks(ctx context.Context) api.Examination {
	if d.checkConnection(ctx) && d.checkSchema(ctx) {
		d.checkPostgresVersion(ctx)
		d.loadAlertState(ctx)
		d.checkMove(ctx)
		d.checkDatabase(ctx)
		d.checkDeniedFeatures(ctx)
		d.reportForeignTables(ctx)
		d.checkQueueViews(ctx)
		d.reportIfUnserved()
		d.checkConsumers()
		d.checkOutboxes()
		d.reportErrorQueues(ctx)
		d.reportMisdatedSchedules()
		d.reportPausedSchedules()
		d.checkMessageLoops(ctx)
		d.checkDiskSpace(ctx)
		d.checkMemory(ctx)
		d.checkRetention(ctx)
		d.reportIfDatabaseCopy()
		d.checkArchive()
		d.checkNightlyArchives()
		d.checkLogSigning(ctx)
		d.checkConfigFile(ctx)
		d.checkStandbyFeedback(ctx)
		d.checkMaintenance()
	}
	return api.Examination{OK: !slices.ContainsFunc(d.checks, func(c api.Check) bool { return !c.OK }), Checks: d.checks}
}

func (d *doctor) pass(name, format string, args ...any) {
	d.checks = append(d.checks, api.Check{Name: name, OK: true, Detail: fmt.Sprintf(format, args...)})
}

// notice reports something that needs attention, but that may be intended, and so fails no script.
func (d *doctor) notice(name, mend, format string, args ...any) {
	d.checks = append(d.checks, api.Check{Name: name, OK: true, Detail: fmt.Sprintf(format, args...), Mend: mend})
}

func (d *doctor) fail(name, mend, format string, args ...any) {
	d.checks = append(d.checks, api.Check{Name: name, Detail: fmt.Sprintf(format, args...), Mend: mend})
}

// Leat makes its own sessions read-only while a synchronous standby is away (leat.stalled). The check "durability" reports that.
const connectionSQL = `-- server.connection
select current_setting('server_version'),
       pg_is_in_recovery(),
       current_setting('transaction_read_only')::boolean and current_setting('leat.stalled', true) is distinct from 'on',
       pg_backend_pid(),
       current_user,
       clock_timestamp(),
       current_setting('synchronous_standby_names') <> ''`

// checkConnection checks whether the server is a standby, read-only or behind a pooler, and measures clock skew.
func (d *doctor) checkConnection(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, connectionTimeout)
	defer cancel()
	var (
		version  string
		standby  bool
		readOnly bool
		session  uint32
		pooled   bool
		now      time.Time
		before   = time.Now()
	)
	err := pgx.BeginFunc(ctx, d.pool, func(tx pgx.Tx) error {
		err := tx.QueryRow(ctx, connectionSQL, pgx.QueryExecModeExec).Scan(&version, &standby, &readOnly, &session, &d.databaseRole, &now, &d.namesStandby)
		pooled = session != tx.Conn().PgConn().PID()
		return err
	})
	after := time.Now()
	switch {
	case err != nil:
		d.fail("connection", "", "%s: %v", connectionFault(err), err)
		return false
	case standby:
		d.fail("connection", "", "the server is a standby, where nothing can be written: use the URL of its primary, or promote it if that is gone")
		return false
	case readOnly: // the other checks still work, and show what takes the space
		d.fail("connection", "-- if the disk is almost full, enlarge it; otherwise ask the database's administrator why the setting is on",
			"the database is read-only, so publishes and polls fail: default_transaction_read_only is on. "+
				"Hosted services such as Azure and Supabase turn it on when the disk is almost full")
	case pooled:
		d.pass("connection", "PostgreSQL %s, through a pooler: if that is in transaction mode, brokers also need --direct-url", version)
	default:
		d.pass("connection", "PostgreSQL %s", version)
	}
	if off := max(before.Sub(now), now.Sub(after)); off > maxClockSkew {
		d.fail("clock", "", "the clock of this machine and that of PostgreSQL differ by %s: times that clients send, such as deliverAt, mean another moment. "+
			"Synchronize both by NTP", off.Round(time.Millisecond))
	} else {
		d.pass("clock", "")
	}
	return true
}

// connectionFault says what the failure of a trivial transaction means.
func connectionFault(err error) string {
	refusal, refused := errors.AsType[*pgconn.PgError](err)
	switch {
	case refused && strings.Contains(refusal.Message, "statement pooling"): // PgBouncer has one SQLSTATE for all its errors
		return "transactions fail, as behind PgBouncer without pool_mode = transaction"
	case refused && !strings.HasPrefix(refusal.Code, "08") && !strings.HasPrefix(refusal.Code, "57"): // not a lost connection or a shutdown
		return "the database refuses the session"
	case pgsession.ReadOnly(err):
		return "every host that accepts a connection is read-only: the primary is down, or its disk is almost full"
	case errors.Is(err, context.DeadlineExceeded):
		return "the database does not respond, or all connections to it are busy"
	default:
		return "the database cannot be reached; check that PostgreSQL is running"
	}
}

// checkSchema checks that the PostgreSQL server and the schema version are compatible with this binary.
func (d *doctor) checkSchema(ctx context.Context) bool {
	state, err := migrations.Inspect(ctx, d.pool, Functions()...)
	prefix, shared, failed := migrations.RolePrefix(ctx, d.pool)
	err = cmp.Or(err, failed)
	newer, tooNew := errors.AsType[*migrations.NewerError](err)
	owner, notOwner := errors.AsType[*migrations.OwnerError](err)
	refused, _ := errors.AsType[*pgconn.PgError](err)
	switch {
	case refused != nil && refused.Code == "42501":
		d.fail("rights", "grant "+prefix+"_broker to "+pgx.Identifier{d.databaseRole}.Sanitize(), "the role %s may not use Leat: %s", d.databaseRole, refused.Message)
	case tooNew:
		d.fail("schema", "", "%v", newer)
	case notOwner:
		d.fail("schema", "leat migrate", "%v", owner)
	case err != nil:
		d.fail("schema", "", "%v", err)
	case state.From != state.To:
		d.fail("schema", "leat migrate", "the schema has version %d, and this leat needs %d", state.From, state.To)
	case state.Functions:
		d.fail("schema", "leat migrate", "the SQL functions are those of another leat")
	case state.Rights:
		d.fail("schema", "leat migrate", "some roles of Leat lack rights, as after a restore with --no-acl: their members are refused")
	case len(state.Missing) > 0:
		d.fail("schema", state.CreateRoles(), "some roles of Leat are missing, and this role may not create them: no other role can get their rights")
	case len(shared) > 0:
		d.pass("schema", "version %d; members of the roles %s_* can also use the database %s, until leat migrate --role-prefix separates them", state.To, prefix, shared[0])
	default:
		d.pass("schema", "version %d, roles %s_*", state.To, prefix)
	}
	return err == nil && state.From == state.To
}

// checkQueueViews checks that the queue read models do not need a rebuild, and compares a sample of them with the log. A
// full comparison is left to leat verify, because the console runs these checks repeatedly.
func (d *doctor) checkQueueViews(ctx context.Context) {
	alive, err := d.views.Alive(ctx)
	var sample projections.Sample
	if alive {
		sample, err = d.views.Sample(ctx)
	}
	switch {
	case err != nil:
		d.fail("views", "", "the queue views cannot be compared with the log: %v", err)
	case !alive:
		d.fail("views", "leat rebuild", "the queue views are lost, as after an interrupted rebuild: polls and acks fail until a broker has rebuilt them")
	case sample.Different != 0:
		d.fail("views", "leat rebuild", "the queue views differ from the log at message %d, so consumers get wrong messages; "+
			"leat verify shows all differences", sample.Different)
	default:
		d.pass("views", "sampled messages that agree with the log: %d; leat verify compares everything", sample.Messages)
	}
}

// checkDiskSpace checks the free disk space, if the broker can measure it.
func (d *doctor) checkDiskSpace(ctx context.Context) {
	state, err := d.disk.State(ctx)
	full := d.store.CheckDisk(ctx)
	d.alertState.Disk = state
	switch {
	case full != nil:
		d.fail("disk", alerts.MoreSpace, "PostgreSQL cannot write a file: %v", full)
	case err != nil:
		d.fail("disk", "", "the size of the log cannot be read: %v", err)
	case d.reportAlerts("disk"):
	case state.FreeBytes < d.disk.minFree(state.TotalBytes):
		d.notice("disk", alerts.MoreSpace, "the disk is almost full: %s", state.String())
	default:
		d.pass("disk", "%s", state.String())
	}
}

const standbyFeedbackSQL = `-- server.standbyFeedback
select pg_is_in_recovery() and not current_setting('hot_standby_feedback')::boolean,
       leat_core.setting_advice('hot_standby_feedback', 'on')`

// checkStandbyFeedback checks that the replica lets long queries finish. The task "replica" reports one that is unreachable.
func (d *doctor) checkStandbyFeedback(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	var (
		cancels bool
		advice  string
	)
	switch {
	case d.replica == nil || d.replica.Pool().QueryRow(ctx, standbyFeedbackSQL).Scan(&cancels, &advice) != nil:
	case cancels:
		d.fail("replica", advice+" -- on the standby",
			"hot_standby_feedback is off: the standby cancels long audit queries, which then run again on the primary")
	default:
		d.pass("replica", "")
	}
}

// checkMaintenance checks the maintenance tasks of this broker. Without a broker there are none.
func (d *doctor) checkMaintenance() {
	tasks := d.tasks.List()
	failed := d.reportAlerts("tasks")
	for _, t := range tasks {
		if t.Failed > 0 {
			failed = true
			d.fail("tasks", "", "the maintenance task %s has failed %d times: %v", t.Name, t.Failed, t.Err)
		}
	}
	if len(tasks) > 0 && !failed {
		d.pass("tasks", "")
	}
}

func (d *doctor) checkDatabase(ctx context.Context) {
	// MaxInt64 disables the check for long-open transactions, which the alert rules already report.
	faults, err := d.queries.Examine(ctx, int(d.pool.Config().MaxConns)+pgsession.BesidePool, math.MaxInt64)
	guarantee, failed := d.queries.Guarantee(ctx)
	gaps, unread := d.queries.MissingRanges(ctx, 1, math.MaxInt64)
	if err = errors.Join(err, failed, unread); err != nil {
		d.fail("database", "", "%v", err)
		return
	}
	details := map[string]string{"durability": guarantee}
	for _, gap := range gaps { // any other gap is a fault, and then no details are shown
		details["partitions"] = strings.TrimPrefix(fmt.Sprintf("%s; positions %d to %d are missing, because a restore has skipped their damaged file",
			details["partitions"], gap[0], gap[1]), "; ")
	}
	for _, name := range queries.Examined {
		found := d.reportAlerts(name)
		for _, f := range faults {
			if f.Check == name {
				found = true
				// Earlier releases had no WAL tail beside a synchronous standby, and passed such a server. So this is only advice.
				d.checks = append(d.checks, api.Check{Name: name, OK: name == "streams" && d.namesStandby, Detail: f.Detail, Mend: f.Mend})
			}
		}
		if !found {
			d.pass(name, "%s", details[name])
		}
	}
}

// checkMessageLoops detects message loops, in which handlers trigger each other endlessly.
func (d *doctor) checkMessageLoops(ctx context.Context) {
	switch chain, err := d.queries.Runaway(ctx); {
	case err != nil:
		d.fail("flows", "", "%v", err)
	case chain != nil:
		d.fail("flows", "", "a chain of causes runs away: it has grown by %d messages in %s, through %s. Handlers may be publishing in a loop; "+
			"leat trace %d --flow shows the chain, and pausing one of its queues stops it",
			chain.Steps, chain.Took.Round(time.Millisecond), strings.Join(chain.Channels, ", "), chain.Last)
	default:
		d.pass("flows", "")
	}
}

const deniedFeaturesSQL = `-- server.deniedFeatures
select string_agg(f.feature, ' and ' order by f.feature) || ', so ' || f.loss
from (values
    ('pg_control_system', 'a dump that is restored on another server may pass for its original'),
    ('pg_current_wal_lsn', 'the lag of replication slots is unknown'),
    ('pg_walfile_name', 'a point-in-time recovery may pass for its original'),
    ('pg_last_xact_replay_timestamp', 'a failover begins a new epoch even if it has lost nothing'),
    ('pg_last_wal_receive_lsn', 'a failover while no broker runs needs a takeover'),
    ('pg_stat_replication', 'standbys and replication slots are not checked'),
    ('pg_replication_slots', 'standbys and replication slots are not checked')
) f (feature, loss)
where leat_core.if_available(f.feature, 'refused'::text) = 'refused'
group by f.loss
order by 1`

// checkDeniedFeatures says what is lost because the server refuses a function or a view. That is no fault, since the user of a hosted
// service cannot change it.
func (d *doctor) checkDeniedFeatures(ctx context.Context) {
	rows, _ := d.pool.Query(ctx, deniedFeaturesSQL) // CollectRows returns the error
	switch losses, err := pgx.CollectRows(rows, pgx.RowTo[string]); {
	case err != nil:
		d.fail("hosting", "", "%v", err)
	case len(losses) > 0:
		d.pass("hosting", "the server refuses %s", strings.Join(losses, "; and "))
	}
}

// Leat's own tables have their class in their comment, or the trigger of the log's partitions.
const foreignTablesSQL = `-- server.foreignTables
select format('%I.%I', c.relnamespace::regnamespace, c.relname)
from pg_class c
where c.relnamespace in ('leat'::regnamespace, 'leat_core'::regnamespace) and c.relkind in ('r', 'p') and not c.relispartition
  and coalesce(obj_description(c.oid, 'pg_class'), '') !~ '^(log|read model|secret|ephemeral): '
  and not exists (select from pg_trigger t where t.tgrelid = c.oid and t.tgname = 'append_only_truncate')
order by 1`

// reportForeignTables names an application's tables in Leat's schemas. They work, so this is no fault. But an ORM that
// finds them by its search path also finds Leat's tables, and may take those for its own.
func (d *doctor) reportForeignTables(ctx context.Context) {
	rows, _ := d.pool.Query(ctx, foreignTablesSQL) // CollectRows returns the error
	switch tables, err := pgx.CollectRows(rows, pgx.RowTo[string]); {
	case err != nil:
		d.fail("tables", "", "%v", err)
	case len(tables) > 0:
		d.pass("tables", "an application keeps %s among Leat's tables, which an ORM's migration could then change or drop; "+
			"move each with: alter table %s set schema public", strings.Join(tables, ", "), tables[0])
	}
}

// reportIfDatabaseCopy says that the database is a copy. That is no fault in a drill: alerts report the mirrors and archives that wait.
func (d *doctor) reportIfDatabaseCopy() {
	if which := d.alertState.Status.Copy; which != nil && which.NeedsTakeover {
		d.pass("copy", "this database is a copy, so the original's mirrors and archives wait; if it replaces the original, run leat archive --takeover")
	}
}
