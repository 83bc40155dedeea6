//go:build unix

package system

import (
	"context"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"leat/api/client"
	"leat/eventstore/pgsession"
	"leat/migrations/dbtest"
	"leat/migrations/pgserver"
)

var (
	tortureSeed  = flag.Uint64("torture.seed", 0, "of the random choices of TestTorture; 0 draws one, and CI uses 1")
	tortureTime  = flag.Duration("torture.time", 0, "how long TestTorture begins new rounds; 0 is one short round")
	tortureStack = flag.String("torture.stack", "", "patroni runs TestTorture on Patroni, etcd and HAProxy, and hosts in network namespaces")

	// tortureTotals adds up the rounds of TestTorture.
	tortureTotals summary
)

// torture is one round of the fault-injection test: brokers on one PostgreSQL, clients that load them, faults, and a
// record of the brokers' responses.
//
//	clients ─▶ a proxy for each broker ─▶ brokers ─▶ a proxy ─▶ PostgreSQL
//
// torture_load_test.go publishes and consumes, torture_streams_test.go reads the stream, torture_topology_test.go
// declares, binds and deletes, torture_entities_test.go updates entities, torture_log_test.go follows the log,
// torture_faults_test.go injects the faults, and torture_check_test.go checks all responses against the log. Every
// fourth round adds a second database (torture_databases_test.go).
//
// torture_repairs_test.go has an operator who repairs a consumer group, torture_held_test.go a read model with poison
// events, torture_rebuilds_test.go one whose keys are rebuilt, torture_crowd_test.go a load on many channels,
// torture_settings_test.go the settings of the queues, torture_overload_test.go queues whose limit or TTL is reached,
// torture_patroni_test.go the rounds on Patroni, and torture_hosts_test.go those on several hosts.
type torture struct {
	*testing.T
	seed     uint64
	postgres *pgserver.Server
	standby  *pgserver.Server // standby of the primary; nil if there is none
	pool     *pgxpool.Pool    // bypasses the proxies, for the checks and SQL clients
	database *dbtest.Proxy    // proxy between the brokers and PostgreSQL
	brokers  []*node
	clients  []*client.Client // one for each broker
	token    string           // of the clients; empty if the brokers have no users

	summary
	pace      int // stretches the pauses of the clients, for a lighter load
	responses responses
	calm      chan struct{} // closed when the faults are over: consumers ack everything from then on

	erasuresPaused  atomic.Bool  // the load begins no new erasure
	waitingRebuilds atomic.Int32 // faults that are trying to empty the views

	mu     sync.Mutex
	faults []string // injected so far, in order
	wrong  int      // violations that were found
}

const (
	tortureBrokers = 3
	// callWithin is the timeout of each client call, because a frozen broker never responds.
	callWithin = 5 * time.Second
	// eraseWithin is that of an erasure, a job of many transactions that may first search the archive for 20 s.
	eraseWithin = 30 * time.Second
	// roundWithin turns a hang into a failure, because make torture has no timeout.
	roundWithin = 10 * time.Minute
)

// TestTorture checks G1 to G7 and G9 under fault injection; see type torture. In CI it runs one round, with each kind
// of fault once. make torture SEED=… TIME=… runs for longer, and adds promotions after a crash and a hang of the
// primary, and restores under entity caches.
func TestTorture(t *testing.T) {
	t.Parallel()
	seed, until := *tortureSeed, time.Now().Add(*tortureTime)
	switch {
	case seed == 0 && *tortureTime > 0:
		seed = rand.Uint64N(1e9)
	case seed == 0:
		seed = 1
	}
	require.Contains(t, []string{"", "patroni", "hosts"}, *tortureStack, "STACK is patroni, hosts, or empty for a single PostgreSQL")
	hangsAfter := roundWithin
	if *tortureStack == "hosts" {
		hangsAfter = hostsRoundWithin
		defer recoveryTimes.print(t.Output())
	}
	title, began := fmt.Sprintf("make torture STACK=%s TIME=%v SEED=%d", *tortureStack, *tortureTime, seed), time.Now()
	defer func() {
		tortureTotals.print(t.Output(), fmt.Sprintf("%s ran for %v:", title, time.Since(began).Round(time.Second)))
	}()
	for first := true; first || time.Now().Before(until); first = false {
		name := fmt.Sprintf("SEED=%d", seed)
		fmt.Fprintf(t.Output(), "make torture STACK=%s %s\n", *tortureStack, name)
		if !t.Run(name, func(t *testing.T) {
			defer time.AfterFunc(hangsAfter, func() {
				debug.SetTraceback("all")
				panic("the round " + name + " hangs")
			}).Stop()
			switch *tortureStack {
			case "patroni":
				torturePatroni(t, seed)
				return
			case "hosts":
				tortureHosts(t, seed)
				return
			}
			passed := t.Run("faults", func(t *testing.T) {
				h := newTorture(t, seed, randomServer(t, seed))
				h.run(func() {
					if seed%4 == 2 {
						h.withSecondDatabase(h.breakThings)
					} else {
						h.breakThings()
					}
					h.awaitSharedStatements()
				})
			})
			if passed && *tortureTime > 0 { // in short runs, TestG2Promotions covers standby promotions
				t.Run("promotions", func(t *testing.T) { torturePromotions(t, seed, 2) })
				t.Run("restores", func(t *testing.T) { tortureRestores(t, seed) })
			}
		}) {
			return
		}
		seed++
	}
	if *tortureStack == "" { // a short round on another stack may have too few bursts
		for _, what := range []string{duplicatePublishes, evictedMessages, expiredMessages} {
			require.Positive(t, tortureTotals.counts[what], what)
		}
	}
}

// newTorture starts brokers against a PostgreSQL server, which may have a standby. The first broker is given both
// servers' addresses, and the others a single endpoint that forwards to the primary.
func newTorture(t *testing.T, seed uint64, servers ...*pgserver.Server) *torture {
	t.Helper()
	both, first := eitherOf(t, servers...), ""
	h := connectTorture(t, seed, both)
	if h.postgres = servers[0]; len(servers) > 1 {
		h.standby, first = servers[1], both
	}
	network, address := addressOf(t, h.postgres)
	h.startBrokers(first, network, address)
	return h
}

// connectTorture begins a round on a database.
func connectTorture(t *testing.T, seed uint64, url string) *torture {
	t.Helper()
	h := &torture{T: t, seed: seed, pace: 1, calm: make(chan struct{}), responses: newResponses()}
	config, err := pgsession.Parse(url)
	require.NoError(t, err)
	h.pool, err = pgxpool.NewWithConfig(t.Context(), config.Pool)
	require.NoError(t, err)
	t.Cleanup(h.pool.Close)
	if strings.HasPrefix(t.Name(), "TestTorture/") {
		t.Cleanup(func() { tortureTotals.add(&h.summary) })
	}
	return h
}

// startBrokers starts the brokers, which reach the database at this address through a proxy. If first is not empty, the first
// broker uses that URL instead. With an odd seed, the database starts with a long log and old backlogs.
func (t *torture) startBrokers(first, network, address string, flags ...string) {
	t.Helper()
	if t.seed%2 == 1 {
		dbtest.Age(t, t.pool, dbtest.Rounds(8, 100))
	}
	t.database = dbtest.NewProxy(t, network, address)
	config := t.pool.Config().ConnConfig
	for i := range tortureBrokers {
		url := fmt.Sprintf("postgres://%s@%s/%s?sslmode=disable", config.User, t.database.Addr(), config.Database)
		if i == 0 && first != "" {
			url = first
		}
		b := newNode(t.T, url, append([]string{fmt.Sprint("--projections=", i == 0)}, flags...)...)
		t.brokers = append(t.brokers, b)
		c, err := client.New("http://"+b.way.Addr(), client.Options{Client: clientName(i)})
		require.NoError(t, err)
		t.Cleanup(c.Close)
		t.clients = append(t.clients, c)
	}
	t.ready()
	t.declare()
}

// run executes one round of the torture test: it starts the load, calls faults, and checks the results.
func (t *torture) run(faults func()) {
	t.Helper()
	publishing, stopPublishing := context.WithCancel(t.Context())
	reading, stopReading := context.WithCancel(t.Context())
	defer stopPublishing()
	defer stopReading()
	var publishers, readers sync.WaitGroup
	t.Cleanup(func() {
		publishers.Wait()
		readers.Wait()
		if t.Failed() {
			t.Logf("the same choices again: make torture STACK=%s SEED=%d\nfaults:\n  %s", *tortureStack, t.seed, strings.Join(t.faults, "\n  "))
		}
	})
	repairs := t.startRepairs(publishing, reading, &publishers, &readers)
	parcels := t.startParcels(publishing, reading, &publishers, &readers)
	balances := t.startBalances(publishing, reading, &publishers, &readers)
	churn := t.startChurn(publishing, &publishers)
	entities := t.startEntities(publishing, &publishers)
	t.startCrowd(publishing, reading, &publishers, &readers)
	overload := t.startOverload(reading, &readers)
	t.publishers(publishing, &publishers)
	publishers.Go(func() { t.erase(publishing) })
	t.consumers(reading, &readers)
	tail := t.startTail(&readers)
	group := t.startGroup(reading, &readers)
	log := t.followLog(reading, &readers)

	faults()
	stopPublishing()
	publishers.Wait()
	close(t.calm)
	t.ready()
	overload.finish()
	queues := slices.Concat([]string{"jobs", "orders"}, crowdQueues, overload.names())
	t.drained(queues)
	repairs.finish()
	parcels.finish()
	balances.finish()
	tail.finish()
	group.finish()
	t.drained(queues) // check that no message has arrived since the queues were first drained
	log.finish()
	stopReading()
	readers.Wait()
	t.check()
	tail.check()
	group.check()
	repairs.check()
	parcels.check()
	balances.check()
	log.check()
	churn.check()
	entities.check()
	overload.check()
	t.countSharedStatements()
	t.count("rounds", 1)
}

// random returns a worker's random number generator, which is deterministic for a seed.
func (t *torture) random(worker string) *rand.Rand {
	var key [32]byte
	copy(key[:], fmt.Sprintf("%d %s", t.seed, worker))
	return rand.New(rand.NewChaCha8(key))
}

// pause waits between two calls of a client.
func (t *torture) pause(ctx context.Context, d time.Duration) { pauseFor(ctx, d*time.Duration(t.pace)) }

// any returns the client of a random broker.
func (t *torture) any(r *rand.Rand) *client.Client { return t.clients[r.IntN(len(t.clients))] }

// isCalm reports whether the faults are over.
func (t *torture) isCalm() bool {
	select {
	case <-t.calm:
		return true
	default:
		return false
	}
}

// ready waits until all brokers are ready, with their views intact.
func (t *torture) ready() {
	t.Helper()
	for i, c := range t.clients {
		require.Eventually(t, func() bool {
			ready, err := bounded(t.Context(), c.Ready)
			return err == nil && ready.Status == "ok"
		}, timeout, 20*time.Millisecond, "broker %d does not become ready", i)
	}
}

// violation reports a violated invariant, with the message's history if it concerns one.
func (t *torture) violation(id int64, format string, args ...any) {
	t.Helper()
	t.count("violations", 1)
	t.mu.Lock()
	t.wrong++
	wrong := t.wrong
	t.mu.Unlock()
	if wrong > 10 {
		return // report only the first violations
	}
	text := "VIOLATION: " + fmt.Sprintf(format, args...)
	if id != 0 {
		text += "\n" + t.history(id)
	}
	t.Error(text)
}

// history is what the log says of a message.
func (t *torture) history(id int64) string {
	rows, err := t.pool.Query(t.Context(), `
		select format('%s %s %s delivery %s due %s by %s %s', e.position, e.at::time, e.kind, e.delivery, e.due_at::time, e.actor, e.data)
		from leat.events e
		where e.position = $1 or $1 = any (e.message_ids) or exists (select from unnest(e.message_ranges) r where $1 <@ r)
		order by e.position`, id)
	if err != nil {
		return err.Error()
	}
	defer rows.Close()
	lines := []string{fmt.Sprintf("history of message %d:", id)}
	for rows.Next() {
		var line string
		if err := rows.Scan(&line); err != nil {
			return err.Error()
		}
		lines = append(lines, line)
	}
	return strings.Join(lines, "\n  ")
}

// randomServer starts PostgreSQL with random settings derived from the seed.
func randomServer(t *testing.T, seed uint64) *pgserver.Server {
	t.Helper()
	r := rand.New(rand.NewPCG(seed, 0))
	oneOf := func(values ...string) string { return values[r.IntN(len(values))] }
	settings := map[string]string{
		"fsync":            "off", // safe: the OS cache survives killed processes
		"wal_level":        oneOf("logical", "logical", "replica"),
		"wal_writer_delay": oneOf("10ms", "200ms", "2s"), // how long a crash can undo an asynchronous commit
	}
	server := dbtest.Cluster(t, settings)

	defaults := maps.Clone(dbtest.HostileSettings)
	defaults["default_transaction_isolation"] = oneOf("repeatable read", "serializable")
	statements := []string{"create publication neighbour for all tables"}
	for _, name := range slices.Sorted(maps.Keys(defaults)) {
		statements = append(statements, fmt.Sprintf("alter database leat set %s = '%s'", name, defaults[name]))
	}
	script := strings.Join(slices.DeleteFunc(statements, func(string) bool { return r.IntN(2) == 0 }), "; ")
	t.Logf("server settings: %v; %s", settings, strings.ReplaceAll(script, "alter database leat set ", ""))

	conn, err := pgx.Connect(t.Context(), server.URL())
	require.NoError(t, err)
	_, err = conn.Exec(t.Context(), script)
	require.NoError(t, err)
	require.NoError(t, conn.Close(t.Context()))
	return server
}
