package server

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"iter"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/api/access"
	"leat/eventstore"
	"leat/eventstore/evidence"
	"leat/eventstore/pgsession"
	"leat/migrations/dbtest"
	"leat/projections/async"
)

// tour runs the workload in testdata/tour.txt, which exercises every feature of a broker. It can be rerun after the
// database has grown, to compare the costs.
type tour struct {
	*testing.T
	allowed map[string][]string // per exempt operation, the kinds of data with which its cost may grow
	meter   *meter
	plain   *pgxpool.Pool // a pool whose statements are not metered
	broker  *broker
	config  Config
	tasks   sync.Map // the periodic tasks, by name
	web     *http.Client
	token   string // the administrator's token
	target  string // address for mirrors, where nothing responds

	portions map[string]int // batches of test data added so far, by dimension (kind of data)
	moments  []string       // points in time to query, one from each run of history.sql
	round    int

	// mayFail reports whether a request may fail with this response; nil if none may.
	mayFail func(response string) bool

	headers   http.Header
	responses []string
}

// tourClockSQL lets history.sql move the database's clock. A search by time scans one extra minute on both sides, so
// the batches of test data must be further apart than that. PostgreSQL inlines the new clock function wherever it plans
// a call.
const tourClockSQL = `
create sequence public.tour_clock;
select nextval('public.tour_clock');
create function public.real_clock() returns timestamptz language internal as 'clock_timestamp';
create or replace function pg_catalog.clock_timestamp() returns timestamptz language sql as
    $$ select public.real_clock() + (pg_catalog.pg_sequence_last_value('public.tour_clock') - 1) * interval '2 minutes' $$`

// tourPartitionsSQL fixes log partitions at their initial size. They normally get larger as the log grows, but in this
// test they are nearly empty.
const tourPartitionsSQL = `create or replace function leat_core.partition_size() returns bigint language sql as 'select 8388608::bigint'`

// startTour starts a broker with all its optional background tasks enabled. Autovacuum is off, because it would change
// query plans at random moments.
func startTour(t *testing.T, allowed map[string][]string) *tour {
	t.Helper()
	return startTourAfter(t, allowed, func(*tour) {})
}

// startTourAfter lets prepare fill the database before the broker starts.
func startTourAfter(t *testing.T, allowed map[string][]string, prepare func(*tour)) *tour {
	t.Helper()
	server := dbtest.Cluster(t, map[string]string{"fsync": "off", "full_page_writes": "off", "autovacuum": "off"})
	r := &tour{
		T: t, allowed: allowed, meter: &meter{rehearsed: map[rehearsal]bool{}, costs: costs{}},
		plain: connected(t, server.URL()), portions: map[string]int{},
		web: &http.Client{Timeout: 5 * time.Minute}, headers: http.Header{"Content-Type": {"application/json"}},
	}
	t.Cleanup(r.web.CloseIdleConnections)
	r.setUp(tourClockSQL)
	r.setUp(tourPartitionsSQL)
	prepare(r)
	r.target = r.listen().Addr().String()
	key, err := evidence.NewKey("tour")
	require.NoError(t, err)
	keyFile := filepath.Join(t.TempDir(), "signing.key")
	require.NoError(t, evidence.Keys{key}.Create(keyFile))
	r.config = Config{
		DatabaseURL: dbtest.SmallPool(server.URL()), Listener: r.listen(), AMQPListener: r.listen(), Logger: slog.New(slog.NewTextHandler(t.Output(), &slog.HandlerOptions{Level: slog.LevelError})),
		SigningKey: keyFile, Seal: time.Nanosecond, Retention: 24 * time.Hour, Archive: t.TempDir(), ArchiveInterval: time.Nanosecond, Idle: true,
	}.withDefaults()
	require.NoError(t, r.config.checkArchive())
	r.startBroker()
	r.request(http.MethodPost, "/v1/users", `{"name": "admin", "role": "admin", "token": true}`, 0)
	r.token = r.expand("$token")
	return r
}

func (t *tour) listen() net.Listener {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { _ = listener.Close() })
	return listener
}

func (t *tour) startBroker() {
	database, err := pgsession.Parse(t.config.DatabaseURL)
	require.NoError(t, err)
	database.Pool.ConnConfig.Tracer, database.Pool.MaxConnLifetime = t.meter, time.Hour
	database.Pool.ConnConfig.OnNotice = countPlans(database.Pool.ConnConfig.OnNotice)
	pool, err := pgxpool.NewWithConfig(t.Context(), database.Pool)
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	ctx := context.WithValue(t.Context(), inLoop{}, true)
	telemetry, err := newTelemetry(ctx, t.config)
	require.NoError(t, err)
	t.config.logID, err = ensureLogID(ctx, t.plain)
	require.NoError(t, err)
	b := newBroker(pool, nil, t.config, nil, telemetry)
	t.broker = b
	b.tasks.Manual = func(name string, run func(context.Context) (time.Duration, error)) { t.tasks.Store(name, run) }
	// The primary stands in for the replica. Only the replica task uses it, so queries still go through the metered
	// pool.
	b.replica, err = eventstore.NewReplica(ctx, pool, t.plain.Config(), t.config.Logger)
	require.NoError(t, err)
	t.Cleanup(b.replica.Close)
	require.NoError(t, b.enableArchiveFallback(ctx, t.config.Archive))
	require.NoError(t, b.prepareDatabase(ctx, t.config))
	require.NoError(t, b.prepareAccess(ctx, t.config))
	// Give the background loop that refreshes permissions its own access guard. A guard holds a mutex while it
	// refreshes, so with a shared one, pausing the loop would block requests.
	b.accessGuard = access.New(access.Config{Commands: b.commands, Queries: b.queries, Logger: t.config.Logger})
	ended := make(chan error, 1)
	go func() { ended <- b.run(ctx, t.config, b.maintenanceTasks(t.config)) }()
	t.Cleanup(func() {
		t.meter.resumeLoops()
		require.NoError(t, <-ended)
	})
}

// grow adds test data of one kind (dimension) until the database has the given number of portions. After each portion
// of log history, it lets the background tasks catch up.
func (t *tour) grow(dimension string, portions int) {
	for t.portions[dimension] < portions {
		t.add(dimension)
		if dimension == history {
			t.catchUp()
		}
	}
}

// add adds one portion of test data by running the SQL script for that kind of data (dimension), one paragraph per
// transaction.
func (t *tour) add(dimension string) {
	t.portions[dimension]++
	script := regexp.MustCompile(`\B:n\b`).ReplaceAllString(readFile(t.T, "testdata/"+dimension+".sql"), strconv.Itoa(t.portions[dimension]))
	var moment string
	for paragraph := range strings.SplitSeq(script, "\n\n") {
		moment += t.setUp(paragraph)
	}
	if dimension == history {
		t.moments = append(t.moments, moment)
	}
}

// setUp runs statements without metering them, and returns the JSON objects among their results.
func (t *tour) setUp(sql string) (objects string) {
	conn, err := t.plain.Acquire(t.Context())
	require.NoError(t, err)
	defer conn.Release()
	results, err := conn.Conn().PgConn().Exec(t.Context(), sql).ReadAll()
	require.NoError(t, err, sql)
	for _, result := range results {
		if len(result.Rows) == 1 && strings.HasPrefix(string(result.Rows[0][0]), `{"`) {
			objects += string(result.Rows[0][0])
		}
	}
	return objects
}

// catchUp runs the background tasks in the order in which the first steps of testdata/tour.txt list them.
func (t *tour) catchUp() {
	for _, line := range tourLines(t.T) {
		switch line.verb {
		case "CATCH-UP":
			return
		case "TASK":
			t.runTask(line.rest)
		}
	}
}

// runTask runs a background task until it asks for a pause.
func (t *tour) runTask(name string) {
	if name == "projections" {
		t.project()
		return
	}
	var run func(context.Context) (time.Duration, error)
	t.await("there is no task "+name, func() bool { // the broker may still be starting
		found, _ := t.tasks.Load(name)
		run, _ = found.(func(context.Context) (time.Duration, error))
		return run != nil
	})
	for pause := time.Duration(0); pause == 0; {
		var err error
		pause, err = run(t.Context())
		require.NoError(t, err, name)
	}
}

// project runs the asynchronous projections until they have caught up, and their rebuilds have ended.
func (t *tour) project() {
	service := async.New(async.Config{Pool: t.broker.pool, Logger: t.config.Logger, Look: time.Hour})
	settled, err := eventstore.New(t.plain).SettledPosition(t.Context())
	require.NoError(t, err)
	ctx, stop := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() { assert.NoError(t, service.Run(ctx)) })
	t.await("the projections do not catch up", func() bool {
		var reached, rebuilding bool
		require.NoError(t, t.plain.QueryRow(ctx, `select count(*) filter (where state = 'live' and position >= $1) = $2, count(*) > $2 from leat.projections`,
			settled, len(async.All())).Scan(&reached, &rebuilding))
		if rebuilding {
			service.Wake()
		}
		return reached && !rebuilding && t.idle()
	})
	stop()
	running.Wait()
}

func (t *tour) idle() bool { return t.broker.pool.Stat().AcquiredConns() == 0 }

// orderSessions makes the pool hand out its oldest connection first. Each connection caches its own query plans, so a
// step's cost would otherwise depend on the order in which earlier concurrent statements finished.
func (t *tour) orderSessions() {
	conns := t.broker.pool.AcquireAllIdle(t.Context())
	slices.SortFunc(conns, func(a, b *pgxpool.Conn) int { return cmp.Compare(b.Conn().PgConn().PID(), a.Conn().PgConn().PID()) })
	for _, conn := range conns {
		conn.Release()
	}
}

func (t *tour) await(failure string, condition func() bool) {
	for deadline := time.Now().Add(5 * time.Minute); !condition(); <-time.After(10 * time.Millisecond) {
		require.True(t, time.Now().Before(deadline), failure)
	}
}

// tourLine is a line of testdata/tour.txt.
type tourLine struct {
	step
	trips      int // for an everyday operation, its number of round trips; otherwise 0
	commits    int // for an everyday operation, its number of durable commits
	status     int // expected HTTP status; 0: any success
	verb, rest string
	expected   string // text that the response must contain
}

var tourSyntax = regexp.MustCompile(`(?m)^(?:\[(.+?)\] )?(~ |\{\d(?:, \d)?\} )?(?:(\d{3}) )?(([A-Z-]+) ?(.*?))(?: ==> (.*))?$`)

func tourLines(t *testing.T) (lines []tourLine) {
	t.Helper()
	for text := range strings.Lines(readFile(t, "testdata/tour.txt")) {
		if text = strings.TrimSpace(text); text == "" || text[0] == '#' {
			continue
		}
		match := tourSyntax.FindStringSubmatch(text)
		require.NotNil(t, match, text)
		status, _ := strconv.Atoi(match[3])
		var trips, commits int
		_, _ = fmt.Sscanf(match[2], "{%d, %d}", &trips, &commits) // a missing number stays 0
		name := fmt.Sprintf("step %d, %.110s", len(lines)+1, match[4])
		lines = append(lines, tourLine{step{line: name, exception: match[1], timed: match[2] == "~ "}, trips, commits, status, match[5], match[6], match[7]})
	}
	return lines
}

func readFile(t *testing.T, name string) string {
	t.Helper()
	text, err := os.ReadFile(name)
	require.NoError(t, err)
	return string(text)
}

// take runs the tour with new sessions, and returns the cost of each step. before holds the previous tour's costs, and
// dimension says how the database has grown since. Both are empty for the first tour.
func (t *tour) take(dimension string, before costs) costs {
	t.round++
	t.responses = []string{fmt.Sprintf(`{"round": %d, "adminToken": %q, "silent": %q}`, t.round, t.token, t.target)}
	t.meter.pauseLoops()
	t.await("the loops do not pause", t.idle)
	t.broker.pool.Reset()
	_, _ = t.meter.collect()
	all, lines := costs{}, tourLines(t.T)
	for _, line := range lines {
		for name, moment := range t.momentsOf(line, dimension) {
			t.responses = append(t.responses, moment)
			asked := line
			asked.line += name
			for s, runs := range t.measure(asked, dimension, before) {
				all[s] = append(all[s], runs...)
			}
			t.checkOverhead(asked, all[asked.step])
		}
	}
	for _, task := range t.broker.tasks.List() {
		taken := slices.ContainsFunc(lines, func(l tourLine) bool { return l.verb == "TASK" && l.rest == task.Name })
		assert.True(t, taken, "testdata/tour.txt has no step for the task %s", task.Name)
	}
	return all
}

// checkOverhead logs the round trips, commits and plans of a step in the first tour. An everyday operation has to take as many
// round trips and commits as its line says, and plan nothing, at each size of the database.
func (t *tour) checkOverhead(line tourLine, runs []cost) {
	var total cost
	for _, run := range runs {
		total.add(run)
	}
	if t.round == 1 && len(total.trips) > 0 {
		t.Logf("%3d round trips, %3d commits, %4d plans in %s", len(total.trips), total.commits, len(total.plans), line.line)
	}
	if line.trips > 0 {
		assert.Len(t, total.trips, line.trips, "round trips in %s", line.line)
		assert.Equal(t, line.commits, total.commits, "commits in %s", line.line)
		assert.Empty(t, total.plans, "plans in %s", line.line)
	}
}

// momentsOf yields once for each execution of a step of testdata/tour.txt. For a step that queries the past, it yields
// a label and the point in time to query. Once growth of the log's history has been measured, it skips the oldest
// point, and the steps whose cost may grow with that history.
func (t *tour) momentsOf(line tourLine, dimension string) iter.Seq2[string, string] {
	return func(yield func(string, string) bool) {
		switch done := dimension != "" && dimension != history; {
		case done && slices.Contains(t.allowed[line.exception], history):
		case !strings.Contains(line.rest, "$then"):
			yield("", "")
		case done || yield(" (oldest moment)", t.moments[0]):
			yield(" (middle moment)", t.moments[len(t.moments)/2])
		}
	}
}

// measure runs a step and returns its cost. In CI, it skips the plan warm-ups that are least likely to matter.
func (t *tour) measure(line tourLine, dimension string, before costs) costs {
	reads := line.verb == http.MethodGet || strings.HasPrefix(line.rest, "/v1/find") || strings.HasPrefix(line.rest, "/v1/reconcile")
	switch allowed := t.allowed[line.exception]; {
	case slices.Contains(allowed, dimension), slices.Contains(allowed, history):
		return t.run(line, never)
	case !testing.Short(), line.trips > 0, !reads && allowed == nil:
		return t.run(line, oncePerStep)
	}
	measured := t.run(line, oncePerTour)
	if changes := compare(before, measured); reads && before != nil && len(changes) > 0 && changes[0].share() > 0.25 {
		return t.run(line, oncePerStep) // measure again with a full warm-up: the extra cost may be query planning
	}
	return measured
}

func (t *tour) run(line tourLine, scope rehearsalScope) costs {
	rest, expected := t.expand(line.rest), t.expand(line.expected)
	t.orderSessions()
	t.meter.countsPlans.Store(t.round == 1 || line.trips > 0) // checkOverhead looks at no others
	t.meter.begin(&line.step, scope)
	response := t.do(line.verb, rest, line.status)
	t.await(line.line+" does not end", t.idle)
	t.meter.begin(nil, never)
	if !strings.Contains(response, expected) {
		t.Errorf("%s: the response lacks %s: %.1000s", line.line, expected, response)
	}
	measured, err := t.meter.collect()
	require.NoError(t, err, "the meter has failed")
	return measured
}

var placeholder = regexp.MustCompile(`\$[a-zA-Z]+`)

func (t *tour) expand(text string) string {
	return placeholder.ReplaceAllStringFunc(text, func(name string) string {
		field := regexp.MustCompile(`"` + name[1:] + `" ?: ?"?([^",}]+)`)
		for _, response := range slices.Backward(t.responses) {
			if match := field.FindStringSubmatch(response); match != nil {
				return match[1]
			}
		}
		require.FailNow(t, "no response has this field", "%s in %s", name, text)
		return ""
	})
}

func (t *tour) do(verb, rest string, status int) (response string) {
	first, second, _ := strings.Cut(rest, " ")
	switch verb {
	case "SQL":
		require.NoError(t, t.broker.pool.QueryRow(t.Context(), "-- tour.sql\nselect coalesce(json_agg(r), '[]') from ("+rest+") r").Scan(&response), rest)
	case "SETUP":
		response = t.setUp(rest)
	case "AWAIT":
		eventually(t.T, t.plain, rest)
	case "TRAFFIC":
		t.add(history)
	case "TASK":
		t.runTask(rest)
	case "CATCH-UP":
		t.meter.begin(nil, never)
		t.catchUp()
	case "LOOPS":
		t.meter.resumeLoops()
	case "HEADER":
		if t.headers.Del(first); second != "" {
			t.headers.Set(first, second)
		}
	case "SOCKET":
		t.useSocket(first, second)
	case "AMQP":
		t.useAMQP(rest)
	default:
		return t.requestAll(verb, first, second, status)
	}
	t.responses = append(t.responses, response)
	return response
}

func (t *tour) url() string { return "http://" + t.config.Listener.Addr().String() }

// requestAll follows the cursors of a request until the last page, or until it has as many items as its limit.
func (t *tour) requestAll(method, path, body string, status int) (all string) {
	address, err := url.Parse(path)
	require.NoError(t, err)
	query := address.Query()
	left, err := strconv.Atoi(cmp.Or(query.Get("limit"), "1000000"))
	require.NoError(t, err)
	for pageBody := body; ; {
		response := t.request(method, path, pageBody, status)
		all += response
		var page map[string]any
		_ = json.Unmarshal([]byte(response), &page) // a response that is not a JSON object has no further pages
		for value := range maps.Values(page) {
			items, _ := value.([]any)
			left -= len(items)
		}
		cursor, _ := page["nextCursor"].(string)
		if cursor == "" || left <= 0 {
			return all
		}
		if method == http.MethodGet {
			query.Set("cursor", cursor)
			path = address.EscapedPath() + "?" + query.Encode()
		} else {
			pageBody = fmt.Sprintf(`{"cursor": %q, %s`, cursor, body[1:])
		}
	}
}

// request sends an HTTP request and requires the given status, or any success if status is 0.
func (t *tour) request(method, path, body string, status int) string {
	request, err := http.NewRequestWithContext(t.Context(), method, t.url()+path, strings.NewReader(body))
	require.NoError(t, err)
	request.Header = t.headers.Clone()
	response, err := t.web.Do(request)
	require.NoError(t, err, path)
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	require.NoError(t, err)
	failed := response.StatusCode != status && (status != 0 || response.StatusCode/100 != 2)
	if failed && (t.mayFail == nil || !t.mayFail(string(text))) {
		t.Errorf("%s %s: %d %s", method, path, response.StatusCode, text)
	}
	t.responses = append(t.responses, string(text))
	return string(text)
}
