package server

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
)

// cost is the database work of an operation, in blocks, locks, round trips, commits and plans. Unlike time, it does not depend on
// the machine.
type cost struct {
	locks   int          // peak number of table and advisory locks in one transaction
	blocks  map[read]int // blocks read, by statement and relation
	trips   []string     // the statements of each round trip
	commits int          // the commits that wait for the disk
	plans   []string     // where PostgreSQL has planned a query
}

// read is the access of a statement to a table or index.
type read struct{ statement, relation string }

func (c cost) total() (blocks int) {
	for _, n := range c.blocks {
		blocks += n
	}
	return blocks
}

func (c *cost) add(more cost) {
	c.trips, c.plans = append(c.trips, more.trips...), append(c.plans, more.plans...)
	c.commits += more.commits
	if c.locks = max(c.locks, more.locks); c.blocks == nil {
		c.blocks = map[read]int{}
	}
	for r, n := range more.blocks {
		c.blocks[r] += n
	}
}

// String names the costliest statements, each with the relation of which it reads most.
func (c cost) String() string {
	sums, most := map[string]int{}, map[string]read{}
	for r, n := range c.blocks {
		if sums[r.statement] += n; n > c.blocks[most[r.statement]] {
			most[r.statement] = r
		}
	}
	names := slices.SortedFunc(maps.Keys(sums), func(a, b string) int { return sums[b] - sums[a] })
	parts := []string{fmt.Sprintf("%d locks, %d blocks", c.locks, c.total())}
	for _, name := range names[:min(len(names), 6)] {
		parts = append(parts, fmt.Sprintf("%s %d (%d of %s)", name, sums[name], c.blocks[most[name]], most[name].relation))
	}
	return strings.Join(parts, "; ")
}

// step is the unit whose cost is measured: a line of testdata/tour.txt, or a single SQL statement if the line's number
// of statements depends on timing.
type step struct {
	line      string
	exception string // the row of docs/reference/costs.md that lets this step's cost grow, if any
	timed     bool   // timing-dependent, so each statement is judged separately
	statement string // the SQL statement; set only if the step's statements are measured separately
}

// loops is the step for background work outside the periodic tasks: serving subscriptions, relays and mirrors, and
// refreshing leases and caches.
var loops = step{line: "the broker's loops", timed: true}

type (
	inLoop  struct{} // context key that marks the broker's background loops
	inMeter struct{} // marks the meter's own statements
)

// meter is a pgx tracer that measures the pages read and locks held by each test step's statements. PostgreSQL counts
// page reads per session, so other sessions do not affect the result.
type meter struct {
	countsPlans atomic.Bool

	mu        sync.Mutex
	step      *step     // nil: the meter is off
	began     time.Time // when the step began
	scope     rehearsalScope
	rehearsed map[rehearsal]bool
	costs     costs
	paused    chan struct{} // closed when the broker's background loops may resume; nil while they run
	err       error
}

// costs holds the measured database work of each test step: one total, or one entry per executed statement if the
// number of statements depends on timing.
type costs map[step][]cost

// rehearsalScope says how often a session warms up a statement's plans. These warm-ups take most of the test's time.
type rehearsalScope int

const (
	never rehearsalScope = iota
	oncePerTour
	oncePerStep // warm up query plans again in each step, as an SQL function may branch differently
)

type rehearsal struct {
	step step
	conn *pgx.Conn
	sql  string
}

// session is the meter's state of one connection.
type session struct {
	counted   map[string]int // block reads already counted in the current transaction
	step      *step          // step of the running statement; nil if it is not measured
	statement string
	cost      cost
	wrapped   bool // the meter has begun the transaction, and has to commit it
	running   bool // the measured statement is running, and none of the meter's own
}

func sessionOf(conn *pgconn.PgConn) *session {
	data := conn.CustomData()
	s, ok := data["meter"].(*session)
	if !ok {
		s = &session{}
		data["meter"] = s
	}
	return s
}

// begin attributes the following statements to a step.
func (m *meter) begin(s *step, scope rehearsalScope) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.step, m.began, m.scope = s, time.Now(), scope
}

func (m *meter) pauseLoops() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.paused = make(chan struct{})
}

func (m *meter) resumeLoops() {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.paused != nil {
		close(m.paused)
		m.paused = nil
	}
}

// TraceAcquireStart blocks the broker's background loops from acquiring a connection while they are paused.
func (m *meter) TraceAcquireStart(ctx context.Context, _ *pgxpool.Pool, _ pgxpool.TraceAcquireStartData) context.Context {
	m.mu.Lock()
	paused := m.paused
	m.mu.Unlock()
	if paused != nil && ctx.Value(inLoop{}) != nil {
		select {
		case <-paused:
		case <-ctx.Done():
		}
	}
	return ctx
}

func (*meter) TraceAcquireEnd(context.Context, *pgxpool.Pool, pgxpool.TraceAcquireEndData) {}

// collect returns the costs since its last call.
func (m *meter) collect() (costs, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	collected := m.costs
	m.costs = costs{}
	return collected, m.err
}

func (m *meter) TraceQueryStart(ctx context.Context, conn *pgx.Conn, data pgx.TraceQueryStartData) context.Context {
	m.before(ctx, conn, []*pgx.QueuedQuery{{SQL: data.SQL, Arguments: data.Args}})
	return ctx
}

func (m *meter) TraceBatchStart(ctx context.Context, conn *pgx.Conn, data pgx.TraceBatchStartData) context.Context {
	for _, q := range data.Batch.QueuedQueries {
		// This timeout would also cover the meter's own queries, and on a busy machine cause a second attempt.
		if strings.HasPrefix(q.SQL, "-- commands.setClaimTimeouts\n") {
			q.Arguments = []any{time.Hour.Milliseconds(), q.Arguments[1]}
		}
	}
	m.before(ctx, conn, data.Batch.QueuedQueries)
	return ctx
}

func (m *meter) TraceQueryEnd(ctx context.Context, conn *pgx.Conn, _ pgx.TraceQueryEndData) {
	m.after(ctx, conn)
}

func (m *meter) TraceBatchEnd(ctx context.Context, conn *pgx.Conn, _ pgx.TraceBatchEndData) {
	m.after(ctx, conn)
}

func (*meter) TraceBatchQuery(context.Context, *pgx.Conn, pgx.TraceBatchQueryData) {}

var (
	statementName = regexp.MustCompile(`^-- (\w+\.\w+)\n`)
	// unmeasured matches statements that read no table, or cannot run within a transaction.
	unmeasured = regexp.MustCompile(`(?i)^(--.*\n)?(begin|set|vacuum|\w+ (unique )?index concurrently)\b`)
	ending     = regexp.MustCompile(`^(commit|rollback)$`)
)

// before arranges for a statement's transaction to stay open after the statement, so that its locks and block counters
// can be read.
func (m *meter) before(ctx context.Context, conn *pgx.Conn, batch []*pgx.QueuedQuery) {
	if ctx.Value(inMeter{}) != nil {
		return
	}
	s, status := sessionOf(conn.PgConn()), conn.PgConn().TxStatus()
	if status != 'T' {
		s.counted = nil
	}
	if status == 'E' || len(batch) == 0 || m.respondsToSlowness(batch) {
		return
	}
	if len(batch) == 1 && unmeasured.MatchString(batch[0].SQL) {
		if step, _ := m.enter(ctx.Value(inLoop{}) != nil, conn, ""); step != nil && !step.timed {
			m.note(&session{step: step, cost: cost{trips: []string{batch[0].SQL}}})
		}
		return
	}
	named := slices.DeleteFunc(slices.Clone(batch), func(q *pgx.QueuedQuery) bool { return !statementName.MatchString(q.SQL) })
	var names, texts []string
	for _, q := range named {
		names, texts = append(names, statementName.FindStringSubmatch(q.SQL)[1]), append(texts, q.SQL)
	}
	step, rehearse := m.enter(ctx.Value(inLoop{}) != nil, conn, strings.Join(texts, ";"))
	if step == nil {
		s.counted = nil
		return
	}
	p := newProbe(ctx, conn)
	s.step, s.statement, s.wrapped = step, strings.Join(slices.Compact(names), "+"), status == 'I'
	if s.wrapped {
		p.exec("begin")
	}
	if rehearse || ending.MatchString(batch[0].SQL) {
		s.count(p) // count the reads that bypassed the tracer
	}
	if batch[0].SQL == "commit" {
		s.countCommit(p)
	}
	if rehearse {
		s.cost.add(cost{locks: p.rehearse(named)})
		s.counted = nil
	}
	if s.counted == nil {
		s.counted, _ = p.read()
	}
	if m.countsPlans.Load() {
		p.exec(reportPlansSQL)
	}
	s.cost.trips, s.running = []string{s.statement}, true
	m.check(p)
}

// slowClaim is how long a claim may take before the broker protects its leases with the statements of slowClaimStatement.
const slowClaim = 500 * time.Millisecond

var slowClaimStatement = regexp.MustCompile(`^-- commands\.(recordSlowCommit|restartLeases|endSlowCommit)\n`)

// respondsToSlowness reports whether the broker runs a batch only because a claim was slow. The meter's warm-up counts
// towards that time, so such a batch is no cost of the step, unless it comes too early.
func (m *meter) respondsToSlowness(batch []*pgx.QueuedQuery) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return time.Since(m.began) >= slowClaim && slowClaimStatement.MatchString(batch[len(batch)-1].SQL)
}

// reportPlansSQL makes PostgreSQL send a notice whenever it plans a query, also within a function.
const reportPlansSQL = `set local log_min_messages = fatal; set local client_min_messages = log; set local log_planner_stats = on`

// countPlans wraps a connection's notice handler, and takes the notices of reportPlansSQL.
func countPlans(next pgconn.NoticeHandler) pgconn.NoticeHandler {
	return func(conn *pgconn.PgConn, notice *pgconn.Notice) {
		if notice.Message != "PLANNER STATISTICS" {
			next(conn, notice)
		} else if s := sessionOf(conn); s.running {
			s.cost.plans = append(s.cost.plans, s.statement+" "+notice.Where)
		}
	}
}

func (m *meter) after(ctx context.Context, conn *pgx.Conn) {
	if ctx.Value(inMeter{}) != nil {
		return
	}
	s := sessionOf(conn.PgConn())
	if s.running = false; s.step == nil {
		return
	}
	p := newProbe(ctx, conn)
	if conn.PgConn().TxStatus() == 'T' {
		if s.count(p); s.wrapped {
			s.countCommit(p)
		}
	}
	if s.wrapped && conn.PgConn().TxStatus() != 'I' {
		p.exec("commit") // after an error, this rolls back
	}
	m.check(p)
	m.note(s)
	s.step, s.cost = nil, cost{}
}

// enter returns the test step that a statement's cost is charged to, or nil, and whether this connection must first
// warm up the statement's query plans.
func (m *meter) enter(loop bool, conn *pgx.Conn, sql string) (s *step, rehearse bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if s = m.step; s == nil {
		return nil, false
	} else if loop {
		s = &loops
	}
	key := rehearsal{conn: conn, sql: sql}
	if sql == "" || m.scope == never {
		return s, false
	} else if m.scope == oncePerStep && !loop {
		key.step = *s
	}
	rehearse = !m.rehearsed[key]
	m.rehearsed[key], m.rehearsed[rehearsal{conn: conn, sql: sql}] = true, true
	return s, rehearse
}

// count records how many locks the transaction holds, and how many table and index pages it has read since the previous
// call.
func (s *session) count(p *probe) {
	if s.counted == nil {
		return
	}
	blocks, locks := p.read()
	c := cost{locks: locks, blocks: map[read]int{}}
	for relation, n := range blocks {
		if n > s.counted[relation] {
			c.blocks[read{s.statement, relation}] = n - s.counted[relation]
		}
	}
	s.counted = blocks
	s.cost.add(c)
}

// countCommit counts the commit of the open transaction, if that has written something and will wait for the disk.
func (s *session) countCommit(p *probe) {
	var durable bool
	if p.err == nil {
		p.err = p.conn.QueryRow(p.ctx, `select pg_current_xact_id_if_assigned() is not null and current_setting('synchronous_commit') <> 'off'`).Scan(&durable)
	}
	if durable {
		s.cost.commits++
	}
}

func (m *meter) note(s *session) {
	m.mu.Lock()
	defer m.mu.Unlock()
	key := *s.step
	if key.timed {
		key.statement = s.statement
	}
	if key.timed || m.costs[key] == nil {
		m.costs[key] = append(m.costs[key], s.cost)
	} else {
		m.costs[key][0].add(s.cost)
	}
}

// check records any error from the meter's own queries, unless a cancelled statement has closed the connection.
func (m *meter) check(p *probe) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !p.conn.IsClosed() {
		m.err = errors.Join(m.err, p.err)
	}
}

// probe runs the queries that take the cost measurements, and skips further ones after the first error.
type probe struct {
	ctx  context.Context //nolint:containedctx // a probe lasts for one call of the tracer
	conn *pgx.Conn
	err  error
}

func newProbe(ctx context.Context, conn *pgx.Conn) *probe {
	return &probe{ctx: context.WithValue(context.WithoutCancel(ctx), inMeter{}, true), conn: conn}
}

func (p *probe) exec(sql string) {
	if p.err == nil {
		_, p.err = p.conn.Exec(p.ctx, sql)
	}
}

// countersSQL returns the pages that the current transaction has read from each relation, and its number of table and
// advisory locks. Page counts never decrease, even after a rollback to a savepoint. It skips system relations (OIDs
// below 16384). It also skips index locks, which depend on whether plans are cached, because planning locks every
// index. The setseed call makes statements that sample at random pick the same rows in each test run.
const countersSQL = `
select (select coalesce(json_object_agg(c.relname, pg_stat_get_xact_blocks_fetched(c.oid)), '{}')
        from pg_class c
        where c.oid >= 16384 and c.relname <> 'tour_clock' and pg_stat_get_xact_blocks_fetched(c.oid) > 0),
       (select count(distinct (l.relation, l.classid, l.objid))
        from pg_locks l
        where l.pid = pg_backend_pid()
          and (l.locktype = 'advisory' or l.relation >= 16384 and (select c.relkind from pg_class c where c.oid = l.relation) = 'r'))
from setseed(0)`

func (p *probe) read() (blocks map[string]int, locks int) {
	if p.err == nil {
		p.err = p.conn.QueryRow(p.ctx, countersSQL).Scan(&blocks, &locks)
	}
	return blocks, locks
}

// firstGenericPlan is the execution in which PostgreSQL first plans a statement without its arguments.
const firstGenericPlan = 6

// rehearse repeatedly runs and rolls back the statements until PostgreSQL has tried both custom and generic plans, so
// that the measured run uses the plans of a warmed-up broker. It returns the lock count of the run that creates the
// generic plans.
func (p *probe) rehearse(batch []*pgx.QueuedQuery) (locks int) {
	p.exec("savepoint rehearsal")
	var failed error // not reported here, since the real run fails too
	for n := 1; n <= firstGenericPlan && failed == nil && p.err == nil; n++ {
		for _, q := range batch {
			rows, _ := p.conn.Query(p.ctx, q.SQL, q.Arguments...)
			rows.Close()
			failed = errors.Join(failed, rows.Err())
		}
		if n == firstGenericPlan && failed == nil {
			_, locks = p.read()
		}
		p.exec("rollback to rehearsal")
	}
	p.exec("release rehearsal")
	return locks
}
