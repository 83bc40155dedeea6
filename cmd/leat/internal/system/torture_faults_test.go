//go:build unix

package system

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/eventstore"
	"leat/migrations/dbtest"
)

// fault injects a temporary failure, and then repairs it.
type fault struct {
	name string
	do   func(t *torture, r *rand.Rand)
}

const killPostgresFault = "kill PostgreSQL"

var tortureFaults = []fault{
	{"kill a broker", func(t *torture, r *rand.Rand) { t.brokers[r.IntN(len(t.brokers))].end(syscall.SIGKILL) }},
	{"stop a broker properly", func(t *torture, r *rand.Rand) { t.brokers[r.IntN(len(t.brokers))].end(syscall.SIGTERM) }},
	{"freeze a broker", func(t *torture, r *rand.Rand) { t.freezeBroker(r, 2*aWhile(r)) }},
	{killPostgresFault, (*torture).killPostgres},
	{"freeze sessions of PostgreSQL", (*torture).freezeSessions},
	{"terminate sessions of PostgreSQL", (*torture).terminateSessions},
	{"cut the connections to PostgreSQL", func(t *torture, _ *rand.Rand) { t.database.Cut() }},
	{"cut the connections to a broker", func(t *torture, r *rand.Rand) { t.brokers[r.IntN(len(t.brokers))].way.Cut() }},
	{"hold a transaction open", (*torture).holdTransaction},
	{"rebuild the views", (*torture).rebuild},
}

// silentDatabase makes connections hang. A broker abandons each only after 30 s, so only long runs include this fault.
var silentDatabase = fault{"silence the connections to PostgreSQL", func(t *torture, r *rand.Rand) {
	t.database.Silence()
	pauseFor(t.Context(), aWhile(r))
	t.database.Speak()
}}

// longFreeze lasts until the other brokers count the frozen one as dead, and PostgreSQL has ended its open transactions.
var longFreeze = fault{"freeze a broker until it counts as dead", func(t *torture, r *rand.Rand) {
	t.freezeBroker(r, eventstore.BrokerLife+4*aWhile(r))
}}

// breakThings injects each kind of fault, in random order and two at a time. Long test runs inject each three times,
// and also include the slow faults.
func (t *torture) breakThings() {
	t.Helper()
	r := t.random("faults")
	plan := slices.Clone(tortureFaults)
	if *tortureTime > 0 {
		plan = append(slices.Repeat(plan, 3), silentDatabase, longFreeze)
	}
	r.Shuffle(len(plan), func(i, j int) { plan[i], plan[j] = plan[j], plan[i] })
	next := make(chan fault)
	var breakers sync.WaitGroup
	for i := range 2 {
		r := t.random(fmt.Sprint("fault ", i))
		breakers.Go(func() {
			for f := range next {
				t.inject(f.name, func() { f.do(t, r) })
				pauseFor(t.Context(), rand.N(time.Second))
				if *tortureTime > 0 && r.IntN(2) == 0 {
					t.awaitTraffic()
				}
			}
		})
	}
	pauseFor(t.Context(), time.Second)
	for _, f := range plan {
		next <- f
	}
	close(next)
	breakers.Wait()
}

// inject runs a fault, and records it.
func (t *torture) inject(name string, do func()) {
	t.note(name + " begins")
	do()
	t.note(name + " is over")
	t.count(faultPrefix+name, 1)
}

// awaitTraffic gives the brokers a limited time to deliver again. On a slow machine, faults would otherwise mostly hit
// brokers that are still starting.
func (t *torture) awaitTraffic() {
	delivered := func() int {
		t.responses.mu.Lock()
		defer t.responses.mu.Unlock()
		return len(t.responses.receipts)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 2*callWithin)
	defer cancel()
	for before := delivered(); ctx.Err() == nil && delivered() < before+100; {
		pauseFor(ctx, 50*time.Millisecond)
	}
}

func (t *torture) note(text string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.responses.mu.Lock()
	sent := len(t.responses.sent)
	t.responses.mu.Unlock()
	t.faults = append(t.faults, fmt.Sprintf("%s %s; %d messages were sent", time.Now().UTC().Format("15:04:05.000"), text, sent))
}

// aWhile is how long something stays broken.
func aWhile(r *rand.Rand) time.Duration {
	return 200*time.Millisecond + time.Duration(r.Int64N(int64(2*time.Second)))
}

func (t *torture) freezeBroker(r *rand.Rand, d time.Duration) {
	p := t.brokers[r.IntN(len(t.brokers))].current()
	if p.Ended() {
		return
	}
	_ = p.Cmd.Process.Signal(syscall.SIGSTOP) // the process may have exited
	pauseFor(t.Context(), d)
	_ = p.Cmd.Process.Signal(syscall.SIGCONT)
}

// killPostgres is a crash: it loses what was committed asynchronously, and the unlogged tables.
func (t *torture) killPostgres(r *rand.Rand) {
	t.postgres.Kill()
	pauseFor(t.Context(), aWhile(r)/4)
	// Retry, because a backend that is still exiting holds the shared memory that the server needs.
	for began := time.Now(); t.Context().Err() == nil; pauseFor(t.Context(), 100*time.Millisecond) {
		err := t.postgres.Restart(t.Context())
		if err == nil {
			return
		}
		if time.Since(began) > timeout {
			t.Errorf("restart PostgreSQL: %v", err)
			return
		}
	}
}

// freezeSessions stops half of the server's sessions where they are, with the locks that
// they hold.
func (t *torture) freezeSessions(r *rand.Rand) {
	pids := t.sessions(r, `select pid from pg_stat_activity where backend_type in ('client backend', 'walsender') and pid <> pg_backend_pid()`)
	for _, pid := range pids {
		_ = syscall.Kill(pid, syscall.SIGSTOP) // the process may have exited
	}
	pauseFor(t.Context(), aWhile(r))
	for _, pid := range pids {
		_ = syscall.Kill(pid, syscall.SIGCONT)
	}
}

func (t *torture) terminateSessions(r *rand.Rand) {
	for range 3 {
		t.sessions(r, `
			with chosen as materialized (
				select pid
				from pg_stat_activity
				where backend_type in ('client backend', 'walsender') and pid <> pg_backend_pid() and random() < 0.5)
			select pid from chosen where pg_terminate_backend(pid)`)
		pauseFor(t.Context(), aWhile(r)/4)
	}
}

// sessions runs a query that selects PostgreSQL process IDs, and returns a random half of them. It returns none while
// PostgreSQL is unavailable.
func (t *torture) sessions(r *rand.Rand, sql string) (pids []int) {
	ctx, cancel := context.WithTimeout(t.Context(), callWithin)
	defer cancel()
	rows, err := t.pool.Query(ctx, sql)
	if err == nil {
		pids, err = pgx.CollectRows(rows, pgx.RowTo[int])
	}
	if err != nil {
		t.note("no sessions: " + err.Error())
		return nil
	}
	r.Shuffle(len(pids), func(i, j int) { pids[i], pids[j] = pids[j], pids[i] })
	return pids[:(len(pids)+1)/2]
}

// holdTransaction publishes to the FIFO queue in a long-running transaction, which holds an old snapshot and eventually
// either commits or rolls back.
func (t *torture) holdTransaction(r *rand.Rand) {
	p := &publisher{torture: t, r: r, name: fmt.Sprint("held", r.Uint32())}
	p.bySQL(t.Context(), "orders", 2*aWhile(r))
}

// rebuild rebuilds the views. That takes only a moment in a log as short as a round's, so it stalls the rebuild, and
// publishes meanwhile. Other faults may interrupt that, so it tries until it succeeds.
func (t *torture) rebuild(r *rand.Rand) {
	t.waitingRebuilds.Add(1)
	defer t.waitingRebuilds.Add(-1)
	ctx, cancel := context.WithTimeout(t.Context(), 2*timeout)
	defer cancel()
	var failures []error
	for {
		err := t.stalledRebuild(ctx, r)
		if err == nil || t.Context().Err() != nil {
			return
		}
		t.note("no stalled rebuild: " + err.Error())
		failures = append(failures, err)
		pauseFor(ctx, aWhile(r)/4)
		if ctx.Err() != nil {
			t.violation(0, "a rebuild is refused for ever: %q", failures[max(0, len(failures)-3):])
			return
		}
	}
}

// mayHoldViews reports whether the load may begin a long transaction on the views, such as an erasure. A rebuild is refused
// while one is open, and on a slow machine they would follow one another without a gap.
func (t *torture) mayHoldViews() bool { return t.waitingRebuilds.Load() == 0 }

// stalledRebuild holds the lock under which the emptied views are filled again. If the rebuild does not end soon after
// that, its caller goes away, and the brokers have to finish it.
func (t *torture) stalledRebuild(ctx context.Context, r *rand.Rand) error {
	emptied := false
	defer func() {
		if emptied { // the caller may have to try again
			t.waitingRebuilds.Add(1)
		}
	}()
	var running sync.WaitGroup
	defer running.Wait()
	calling, leave := context.WithCancel(ctx)
	defer time.AfterFunc(callWithin, leave)
	return pgx.BeginFunc(ctx, t.pool, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, `
			set local idle_in_transaction_session_timeout = 0;
			select pg_advisory_xact_lock(leat_core.lock_class('views'), 1)`); err != nil {
			return fmt.Errorf("take the lock of the views: %w", err)
		}
		ended := make(chan error, 1)
		c := t.any(r)
		running.Go(func() {
			result, err := c.Rebuild(calling, timeout/2) // long enough for its lock timeout to reach the maximum
			t.note(fmt.Sprintf("rebuilt %d messages, error: %v", result.Messages, err))
			ended <- err
		})
		// Ask in another session: a transaction that has read the table would keep the rebuild from emptying it.
		for alive := true; alive; pauseFor(ctx, 20*time.Millisecond) {
			if len(ended) > 0 {
				return fmt.Errorf("the rebuild has ended early: %w", cmp.Or(<-ended, errors.New("it has succeeded")))
			}
			if err := t.pool.QueryRow(ctx, `select exists (select from leat.views_alive)`).Scan(&alive); err != nil {
				return fmt.Errorf("wait until the views are empty: %w", err)
			}
		}
		// Long transactions have to meet the empty views too, and their refilling.
		emptied = true
		t.waitingRebuilds.Add(-1)
		t.startBurst(r, &running)
		pauseFor(ctx, 500*time.Millisecond+aWhile(r)/4)
		return nil
	})
}

// node is a broker that is started again whenever it has ended.
type node struct {
	way  *dbtest.Proxy // forwards to the broker's current HTTP port
	amqp *dbtest.Proxy // forwards to the broker's current AMQP port

	amqpURL string // for clients

	held sync.Mutex // locked by a fault that keeps the broker from starting again

	mu      sync.Mutex
	process *process
}

// newNode starts a broker, and keeps it running until the end of the test.
func newNode(t *testing.T, database string, flags ...string) *node {
	t.Helper()
	b := &node{way: dbtest.NewProxy(t, "tcp", "127.0.0.1:1"), amqp: dbtest.NewProxy(t, "tcp", "127.0.0.1:1")}
	b.amqpURL = "amqp://guest:guest@" + b.amqp.Addr()
	ctx, cancel := context.WithCancel(t.Context())
	args := []string{"serve", "--listen", "127.0.0.1:0", "--amqp", "127.0.0.1:0", "--database-url", database, "--seal", "500ms"}
	args = append(args, flags...)
	b.process = startProcess(t, args...)
	var keeper sync.WaitGroup
	keeper.Go(func() {
		for {
			b.serve(ctx)
			if ctx.Err() != nil {
				return
			}
			<-b.process.Done // a fault ended it
			pauseFor(ctx, 200*time.Millisecond)
			b.held.Lock()
			if ctx.Err() != nil {
				b.held.Unlock()
				return
			}
			next := startProcess(t, args...)
			b.mu.Lock()
			b.process = next
			b.mu.Unlock()
			b.held.Unlock()
		}
	})
	t.Cleanup(func() {
		cancel()
		keeper.Wait()
	})
	return b
}

// serve points the proxies at the current process, and returns when it exits.
func (b *node) serve(ctx context.Context) {
	p := b.process
	for known := false; !p.Ended() && ctx.Err() == nil; pauseFor(ctx, 20*time.Millisecond) {
		if known {
			continue
		}
		if serving := p.Line("clients of RabbitMQ are welcome"); serving != nil {
			known = true
			b.amqp.PointAt("tcp", serving["address"].(string))
			serving = p.Line("leat is serving")
			b.way.PointAt("tcp", strings.TrimPrefix(serving["url"].(string), "http://"))
		}
	}
}

func (b *node) current() *process {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.process
}

// end sends a signal, and waits for the end of the process.
func (b *node) end(signal os.Signal) {
	p := b.current()
	_ = p.Cmd.Process.Signal(signal) // the process may have exited
	select {
	case <-p.Done:
	case <-time.After(timeout):
		p.T.Errorf("a broker did not end after %v: %s", signal, p.Log())
	}
}
