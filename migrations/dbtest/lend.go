package dbtest

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/url"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"leat/eventstore/supervise"
)

// Borrow lends the test a migrated database that is as empty as a new one, and that no other test uses meanwhile. Its
// sessions have served earlier tests, so they need not compile and plan Leat's functions again. The test may change
// anything: if deleting its rows does not undo that, or if the test fails, the database is dropped.
//
// The database differs from that of New in two ways. The log already has the partitions that a broker makes at its start,
// and the timeouts for locks, connections and idle transactions are minutes instead of seconds, so that a stall of the
// machine fails no test. Tests of these, of sessions, or of what a statement costs call New.
//
// Benchmarks, examples, fuzz targets, _Cost and _System tests get a new database, and so do all tests under HostileEnv or URLEnv.
func Borrow(t testing.TB) *pgxpool.Pool {
	t.Helper()
	require.NoError(t, sharedEnv.ensureStarted(), "start the test server")
	name, _, _ := strings.Cut(t.Name(), "/")
	ordinary := !neverBorrows.MatchString(name)
	lends := ordinary && sharedEnv.templates.lent != ""
	var address string
	if lends {
		address = sharedEnv.lend(t)
	} else {
		address = URL(New(t))
	}
	pool, err := openPool(t.Context(), withParameters(address, longTimeouts))
	require.NoError(t, err)
	t.Cleanup(func() { closePool(t, pool) })
	if ordinary && !lends {
		_, err := pool.Exec(t.Context(), lengthenLockTimeoutsSQL)
		require.NoError(t, err)
	}
	return pool
}

var neverBorrows = regexp.MustCompile(`^(Benchmark|Example|Fuzz)|_(Cost|System)$`)

// longTimeouts are parameters of a database URL. The defaults are 5 and 15 seconds.
const longTimeouts = "connect_timeout=60&idle_in_transaction_session_timeout=5min"

// BorrowURL is Borrow for tests that open their own connections.
func BorrowURL(t testing.TB) (*pgxpool.Pool, string) {
	t.Helper()
	pool := Borrow(t)
	return pool, URL(pool)
}

// lentSuffix ends the names of lent databases.
const lentSuffix = "_lent"

// requireOwn fails a test that depends on the layout of tables, which earlier tests have changed in a lent database.
func requireOwn(t testing.TB, pool *pgxpool.Pool) {
	t.Helper()
	require.False(t, strings.HasSuffix(pool.Config().ConnConfig.Database, lentSuffix), "this test needs the database of dbtest.New")
}

// lender lends databases with their open sessions to one test after another.
type lender struct {
	loans atomic.Int64
	mu    sync.Mutex
	free  []*lentDatabase // the one that came back last is at the end
}

// maxFreeDatabases is a little more than the tests that run at once.
const maxFreeDatabases = 6

// lentDatabase is a copy of the template that is reset after each test.
type lentDatabase struct {
	name     string
	sessions *sessionKeeper
	cleaner  *pgx.Conn // the connection that resets the database
	catalogs string    // the result of catalogsSQL when the database was new
	tables   []table
	restart  string // the statement that resets the sequences
}

// table is a table of a lent database, with the rows that the template has.
type table struct {
	name    string
	rows    string // as an array literal
	version string // the result of versionSQL when the table last had only these rows
}

// lend returns the URL of a database that has the template's content, and takes the database back when the test ends.
func (e *environment) lend(t testing.TB) string {
	t.Helper()
	d, err := e.takeDatabase(t.Context())
	require.NoError(t, err)
	// Each loan has a socket of its own, so that nothing that a test leaves running can reach the next test's database.
	port := strconv.FormatInt(e.lender.loans.Add(1), 10)
	listener, err := net.ListenUnix("unix", &net.UnixAddr{Name: socketPath(e.dir, port)})
	require.NoError(t, err)
	loan, endLoan := context.WithCancel(context.Background())
	var keeper sync.WaitGroup
	keeper.Go(func() { d.sessions.serve(loan, listener) })
	t.Cleanup(func() {
		endLoan()
		keeper.Wait()
		require.NoError(t, e.takeBack(t, d))
	})
	address := url.URL{Scheme: "postgres", User: url.User(d.sessions.user), Path: "/" + d.name, RawQuery: url.Values{"host": {e.dir}, "port": {port}}.Encode()}
	return address.String()
}

func socketPath(dir, port string) string { return filepath.Join(dir, ".s.PGSQL."+port) }

// takeDatabase returns a free database, or else a new one.
func (e *environment) takeDatabase(ctx context.Context) (d *lentDatabase, err error) {
	e.lender.mu.Lock()
	if n := len(e.lender.free); n > 0 {
		d, e.lender.free = e.lender.free[n-1], e.lender.free[:n-1]
	}
	e.lender.mu.Unlock()
	if d != nil {
		return d, nil
	}
	config := e.adminPool.Config().ConnConfig
	d = &lentDatabase{name: newDatabaseName() + lentSuffix}
	d.sessions = &sessionKeeper{server: socketPath(config.Host, strconv.Itoa(int(config.Port))), user: config.User, database: d.name}
	if err := createDatabase(ctx, e.adminPool, d.name, e.templates.lent); err != nil {
		return nil, err
	}
	config.Database = d.name
	config.RuntimeParams["application_name"] = "dbtest idle"
	config.RuntimeParams["session_replication_role"] = "replica" // no trigger refuses a deletion, and no foreign key needs an order
	config.RuntimeParams["synchronous_commit"] = "on"
	if d.cleaner, err = pgx.ConnectConfig(ctx, config); err != nil {
		return nil, err
	}
	return d, d.remember(ctx)
}

// takeBack resets a database for the next test, or drops it if that is not possible.
func (e *environment) takeBack(t testing.TB, d *lentDatabase) error {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), defaultTimeout)
	defer cancel()
	err := errors.New("the test has failed")
	if !t.Failed() {
		err = d.reset(ctx)
	}
	if err != nil {
		t.Log("dbtest: the database is not lent again:", err)
		return e.discard(ctx, d)
	}
	e.lender.mu.Lock()
	e.lender.free = append(e.lender.free, d)
	var surplus *lentDatabase
	if len(e.lender.free) > maxFreeDatabases {
		surplus, e.lender.free = e.lender.free[0], e.lender.free[1:]
	}
	e.lender.mu.Unlock()
	if surplus != nil {
		return e.discard(ctx, surplus)
	}
	return nil
}

func (e *environment) discard(ctx context.Context, d *lentDatabase) error {
	d.close(ctx)
	return e.dropDatabase(ctx, d.name)
}

func (d *lentDatabase) close(ctx context.Context) {
	d.sessions.close()
	_ = d.cleaner.Close(ctx) // the test may have terminated it
}

// catalogsSQL changes with everything that reset cannot undo: DDL, rights, settings, slots, and the statistics of VACUUM and ANALYZE.
const catalogsSQL = `
select concat_ws(' ', count(*), sum(hashint4(c.xmin::text::bigint::bit(32)::integer)),
    (select sum(r.reltuples::float8 + r.relpages) from pg_class r),
    (select count(*) from pg_replication_slots s where s.database = current_database()),
    (select count(*) from pg_prepared_xacts p where p.database = current_database()))
from (
    select xmin from pg_class union all select xmin from pg_attribute union all select xmin from pg_attrdef
    union all select xmin from pg_constraint union all select xmin from pg_index union all select xmin from pg_inherits
    union all select xmin from pg_trigger union all select xmin from pg_event_trigger union all select xmin from pg_rewrite
    union all select xmin from pg_policy union all select xmin from pg_sequence union all select xmin from pg_proc
    union all select xmin from pg_type union all select xmin from pg_enum union all select xmin from pg_operator
    union all select xmin from pg_cast union all select xmin from pg_statistic union all select xmin from pg_default_acl
    union all select xmin from pg_publication union all select xmin from pg_publication_rel union all select xmin from pg_extension
    union all select xmin from pg_description where objoid >= 16384
    union all select xmin from pg_namespace where nspname !~ '^pg_(toast_)?temp_'
    union all select xmin from pg_database where datname = current_database()
    union all select s.xmin from pg_db_role_setting s join pg_database d on d.oid = s.setdatabase where d.datname = current_database()
) c`

// tablesSQL leaves out the catalogs, whose IDs are below 16384.
const tablesSQL = `select c.oid::regclass::text from pg_class c where c.relkind = 'r' and c.oid >= 16384 order by c.oid`

// versionSQL changes with the rows of a table.
const versionSQL = `select concat(count(*), ' ', max(xmin::text::bigint)) from only %s`

const restartSequencesSQL = `
select 'select ' || string_agg(format('setval(%L, %s, %L)', format('%I.%I', schemaname, sequencename), coalesce(last_value, start_value), last_value is not null), ', ')
from pg_sequences`

// remember records the state to which reset returns.
func (d *lentDatabase) remember(ctx context.Context) error {
	rows, _ := d.cleaner.Query(ctx, tablesSQL)
	names, err := pgx.CollectRows(rows, pgx.RowTo[string])
	if err != nil {
		return err
	}
	d.tables = make([]table, len(names))
	var batch pgx.Batch
	batch.Queue(catalogsSQL).QueryRow(func(row pgx.Row) error { return row.Scan(&d.catalogs) })
	batch.Queue(restartSequencesSQL).QueryRow(func(row pgx.Row) error { return row.Scan(&d.restart) })
	for i := range d.tables {
		table := &d.tables[i]
		table.name = names[i]
		batch.Queue(fmt.Sprintf(`select array(select t from only %s t)::text`, table.name)).QueryRow(func(row pgx.Row) error { return row.Scan(&table.rows) })
		table.queueVersion(&batch, &table.version)
	}
	return d.cleaner.SendBatch(ctx, &batch).Close()
}

func (t *table) queueVersion(batch *pgx.Batch, version *string) {
	batch.Queue(fmt.Sprintf(versionSQL, t.name)).QueryRow(func(row pgx.Row) error { return row.Scan(version) })
}

const endSessionsSQL = `
select count(pg_terminate_backend(a.pid)) from pg_stat_get_activity(null) a
where a.datid = (select d.oid from pg_database d where d.datname = current_database()) and a.pid <> pg_backend_pid() and a.pid <> all ($1::integer[])`

// grownSQL finds a table that has grown so much that its dead rows would slow down the next test, or change its plans.
const grownSQL = `
select coalesce(min(c.oid::regclass::text), '') from pg_class c where c.relkind = 'r' and c.oid >= 16384 and pg_relation_size(c.oid) > 1 << 20`

// reset gives the tables and sequences the template's content again. It deletes rows, because TRUNCATE would invalidate the
// sessions' plans.
func (d *lentDatabase) reset(ctx context.Context) error {
	for {
		var busy int
		if err := d.cleaner.QueryRow(ctx, endSessionsSQL, d.sessions.idlePIDs()).Scan(&busy); err != nil {
			return err
		} else if busy == 0 {
			break
		}
		supervise.Sleep(ctx, time.Millisecond) // after the deadline, the next query fails
	}
	var catalogs, grown string
	if err := d.cleaner.QueryRow(ctx, "select ("+catalogsSQL+"), ("+grownSQL+")").Scan(&catalogs, &grown); err != nil {
		return err
	} else if catalogs != d.catalogs {
		return errors.New("the test has changed its catalogs")
	} else if grown != "" {
		return fmt.Errorf("the table %s has grown", grown)
	}

	var inspection, repair pgx.Batch
	versions := make([]string, len(d.tables))
	for i := range d.tables {
		d.tables[i].queueVersion(&inspection, &versions[i])
	}
	if err := d.cleaner.SendBatch(ctx, &inspection).Close(); err != nil {
		return err
	}
	for i := range d.tables {
		if table := &d.tables[i]; versions[i] != table.version {
			repair.Queue("delete from only " + table.name)
			repair.Queue(fmt.Sprintf("insert into %s overriding system value select * from unnest($1::text::%[1]s[])", table.name), table.rows)
			table.queueVersion(&repair, &table.version)
		}
	}
	repair.Queue(d.restart)
	return d.cleaner.SendBatch(ctx, &repair).Close()
}
