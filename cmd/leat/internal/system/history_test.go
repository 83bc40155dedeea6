//go:build linux

package system

import (
	"context"
	"flag"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"leat/api"
	"leat/cmd/leat/internal/clitest"
	"leat/commands"
	"leat/eventstore/domain"
	"leat/eventstore/pgsession"
	"leat/migrations/pgserver"
)

var (
	historyEvents = flag.Int("history.events", 600, "how many events the log of TestHistory has; the default only shows that it works")
	historyVerify = flag.Bool("history.verify", true, "whether TestHistory measures verify and rebuild too, which read the whole log")
)

const (
	historyBatch   = 1000 // orders per request
	historyFlow    = 20   // messages per chain of causes
	historySamples = 5    // sample points per region of the log, two batches apart, so that some are far from a view snapshot
	historyPeriod  = 2_000_000
	historyRow     = "%-40s %-8s %10s %12s %12s  %s\n"
)

var historyPlaces = []string{"start", "middle", "end"}

// longLog is a database in which each order was acked, and has caused an invoice.
type longLog struct {
	*testing.T
	postgres *pgserver.Server
	pool     *pgxpool.Pool
	broker   *process
	batch    int
	moments  [][historySamples]moment // sample points for the queries, by region of the log
}

// moment is a sample point for historical queries: a log position at which a batch of orders was waiting in the queue.
type moment struct {
	position domain.MessageID
	at       time.Time
	key      string           // routing key of one of these orders
	flow     domain.MessageID // the middle of a chain of causes
}

// TestHistory implements make history. It prints the cost of historical queries on a long log. It checks their results,
// but sets no performance threshold.
func TestHistory(t *testing.T) {
	t.Parallel()
	l := newLongLog(t)
	began := time.Now()
	l.fill(*historyEvents)
	l.awaitBackground()
	events := l.number(`select count(*) from leat.events`)
	logBytes := l.number(`select sum(pg_total_relation_size(inhrelid))::bigint from pg_inherits where inhparent = 'leat.events'::regclass`)
	fmt.Fprintf(t.Output(), "%d events in %d MiB, written and indexed in %v\n", events, logBytes>>20, time.Since(began).Round(time.Second))
	fmt.Fprintf(t.Output(), historyRow, "operation", "place", "slowest", "broker MiB", "session MiB", "")

	l.atEachPlace("a queue's counts as of a time", func(m moment) {
		queue := clitest.Decode[api.Channel](t, l.broker.Get("/v1/channels/orders?asOf="+m.at.UTC().Format(time.RFC3339Nano)))
		require.GreaterOrEqual(t, int(queue.Counts.Ready+queue.Counts.InFlight), l.batch, "its producer had not acked yet")
	})
	l.atEachPlace("a queue's messages as of a position", func(m moment) {
		require.Equal(t, min(l.batch, 100), messagesIn(t, l.broker.Get(fmt.Sprintf("/v1/queues/orders/messages?asOf=%d&limit=%d", m.position, min(l.batch, 100)))))
	})
	l.atEachPlace("a key's messages as of a position", func(m moment) {
		require.Equal(t, 1, messagesIn(t, l.broker.Get(fmt.Sprintf("/v1/queues/orders/messages?asOf=%d&routingKey=%s", m.position, m.key))))
	})
	l.atEachPlace("a search of the whole log by key", func(m moment) {
		require.Equal(t, 2, messagesIn(t, l.broker.Sendf("POST /v1/find", `{"routingKey": %q, "from": 1}`, m.key)))
	})
	l.atEachPlace(fmt.Sprintf("a flow of %d messages", historyFlow), func(m moment) {
		require.Equal(t, historyFlow, messagesIn(t, l.broker.Get(fmt.Sprintf("/v1/messages/%d/flow", m.flow))))
	})
	l.restart()
	l.measure("reconcile", "middle", l.reconcile)
	l.restart()
	l.measure("a recall's dry run for an hour", "middle", l.recall)
	for _, part := range []struct{ name, relations string }{{"view snapshots", snapshotRelations}, {"key index", keyIndexRelations}} {
		bytes := l.number(`select sum(pg_total_relation_size(r))::bigint from (` + part.relations + `) s (r)`)
		fmt.Fprintf(t.Output(), historyRow, part.name, "", "", "", "", fmt.Sprintf("%.2f%% of the log's disk", 100*float64(bytes)/float64(logBytes)))
	}
	if *historyVerify {
		l.restart()
		l.measure("verify", "", func() string {
			require.True(t, clitest.Decode[api.VerifyResult](t, l.broker.Sendf("POST /v1/views/verify", "")).Equal)
			return ""
		})
		l.restart()
		l.measure("rebuild", "", func() string {
			l.broker.Sendf("POST /v1/views/rebuild", "")
			return ""
		})
	}
}

const (
	snapshotRelations = `values ('leat.snapshots'::regclass), ('leat.snapshot_chunks')`
	keyIndexRelations = `values ('leat.key_spans'::regclass), ('leat.key_pages')`
)

func messagesIn(t *testing.T, response []byte) int {
	t.Helper()
	return len(clitest.Decode[struct{ Messages []struct{} }](t, response).Messages)
}

// newLongLog starts a broker, and a PostgreSQL on disk with the settings of the embedded one. Only fsync is off, which
// shortens the filling and has no effect on reads.
func newLongLog(t *testing.T) *longLog {
	t.Helper()
	dir, err := os.MkdirTemp("", "leat-test-")
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, os.RemoveAll(dir)) })
	l := &longLog{T: t}
	l.postgres, err = pgserver.Start(t.Context(), pgserver.Config{
		DataDir: dir, Settings: map[string]string{"fsync": "off", "full_page_writes": "off"}, Logger: slog.New(slog.DiscardHandler),
	})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, l.postgres.Stop(context.WithoutCancel(t.Context()))) })
	l.restart()
	l.broker.Sendf("POST /v1/config/apply", `{"channels": {"orders": {}, "invoices": {"kind": "stream"}, "steps": {"kind": "stream"}}}`)
	l.pool, err = pgsession.Open(t.Context(), l.postgres.URL())
	require.NoError(t, err)
	t.Cleanup(l.pool.Close)
	return l
}

// restart replaces the broker and its sessions, so that the memory of one operation does not count for the next.
func (l *longLog) restart() {
	if l.broker != nil {
		require.Equal(l, exitOK, l.broker.Stop(syscall.SIGTERM))
	}
	l.broker = serveProcess(l.T, "--database-url", l.postgres.URL())
}

func (l *longLog) number(sql string) (n int64) {
	require.NoError(l, l.pool.QueryRow(l.Context(), sql).Scan(&n), sql)
	return n
}

// fill writes the log with two producers, while the broker's background tasks follow it.
func (l *longLog) fill(events int) {
	const sampled = 2 * historySamples // publish batches in each log region that the test queries; it queries every second one
	l.batch = max(min(historyBatch, events/2/(sampled*len(historyPlaces))), 1)
	batches := max(events/2/l.batch, sampled*len(historyPlaces))
	l.moments = make([][historySamples]moment, len(historyPlaces))
	samples := map[int]*moment{}
	for place := range historyPlaces {
		for i := range historySamples {
			samples[place*(batches-sampled)/(len(historyPlaces)-1)+2*i+1] = &l.moments[place][i]
		}
	}
	broker := commands.New(commands.Config{Pool: l.pool, Logger: slog.New(slog.DiscardHandler)})
	running, stop := context.WithCancel(l.Context())
	var background sync.WaitGroup
	background.Go(func() { assert.NoError(l, broker.Run(running)) })
	defer background.Wait()
	defer stop()
	var next atomic.Int64
	producers, ctx := errgroup.WithContext(running)
	for range 2 {
		producers.Go(func() (err error) {
			for n := int(next.Add(1)) - 1; n < batches && err == nil; n = int(next.Add(1)) - 1 {
				err = l.writeBatch(ctx, broker, n, samples[n])
			}
			return err
		})
	}
	require.NoError(l, producers.Wait())
	l.pool.Reset() // close the test's own sessions, so that they are not measured as the broker's
}

// writeBatch publishes a batch of 100-byte orders, each with a unique routing key, and then their invoices. It also
// acks one batch of orders.
func (l *longLog) writeBatch(ctx context.Context, broker *commands.Broker, n int, sample *moment) error {
	messages := make([]commands.Message, l.batch)
	for i := range messages {
		key := fmt.Sprintf("order-%d", n*l.batch+i)
		messages[i] = commands.Message{RoutingKey: key, Payload: fmt.Appendf(nil, `{"id":%q,"note":%q}`, key, strings.Repeat("x", 80-len(key)))}
	}
	orders, err := broker.Publish(ctx, commands.PublishRequest{Channel: "orders", Messages: messages})
	if err != nil {
		return err
	}
	published := time.Now()
	messages = slices.Clone(messages)
	for i, order := range orders.Messages {
		messages[i].CausedBy = []domain.MessageID{order.MessageID}
	}
	if _, err := broker.Publish(ctx, commands.PublishRequest{Channel: "invoices", Messages: messages}); err != nil {
		return err
	}
	if _, err := l.pool.Exec(ctx, `select count(*) from leat.ack('orders', array(select receipt from leat.poll('orders', $1)))`, l.batch); err != nil || sample == nil {
		return err
	}
	*sample = moment{position: orders.Messages[l.batch-1].MessageID, at: published, key: messages[0].RoutingKey}
	var causes []domain.MessageID
	for i := range historyFlow {
		step, err := broker.Publish(ctx, commands.PublishRequest{Channel: "steps", Messages: []commands.Message{{Payload: []byte("{}"), CausedBy: causes}}})
		if err != nil {
			return err
		}
		if causes = []domain.MessageID{step.Messages[0].MessageID}; i == historyFlow/2 {
			sample.flow = causes[0]
		}
	}
	return nil
}

// awaitBackground waits until projections, view snapshots and the key index have caught up. It then does the work of
// autovacuum, which would otherwise run beside a measurement.
func (l *longLog) awaitBackground() {
	last := l.number(`select max(position) from leat.events`)
	for l.number(`select coalesce(min(position), 0) from leat.projections`) < last ||
		len(clitest.Decode[api.Status](l, l.broker.Get("/v1/status")).Backfills) > 0 {
		pauseFor(l.Context(), 200*time.Millisecond)
	}
	clitest.InDatabase(l, l.postgres.URL(), "vacuum analyze")
}

// atEachPlace queries all sample points on a freshly started broker. The slowest response is therefore often the first,
// which includes query planning.
func (l *longLog) atEachPlace(operation string, ask func(moment)) {
	l.restart()
	for place, name := range historyPlaces {
		var runs []func() string
		for _, m := range l.moments[place] {
			runs = append(runs, func() string { ask(m); return "" })
		}
		l.measure(operation, name, runs...)
	}
}

// reconcile checks that every order has an invoice, over a range of positions that starts in the middle of the log. It
// reads all result pages.
func (l *longLog) reconcile() string {
	type page struct {
		Messages, Matched int
		NextCursor        string
	}
	from, messages := l.moments[1][0].position, 0
	before, _ := usage(l.T, l.postgres, l.broker)
	for cursor := ""; ; {
		got := clitest.Decode[page](l, l.broker.Sendf("POST /v1/reconcile",
			`{"source": "orders", "target": "invoices", "from": %d, "to": %d, "cursor": %q}`, from, from+historyPeriod, cursor))
		require.Equal(l, got.Messages, got.Matched)
		if messages, cursor = messages+got.Messages, got.NextCursor; cursor == "" {
			break
		}
	}
	after, _ := usage(l.T, l.postgres, l.broker)
	require.Positive(l, messages)
	return fmt.Sprintf("%d messages, %.0f per CPU second", messages, float64(messages)/(after-before).Seconds())
}

// recall previews the orders that were acked in the hour after the middle of the log, and counts their invoices.
func (l *longLog) recall() string {
	since, began := l.moments[1][0].at.UTC(), time.Now()
	before, _ := usage(l.T, l.postgres, l.broker)
	got := clitest.Decode[api.Republish](l, l.broker.Sendf("POST /v1/republishes",
		`{"source": "orders", "target": "orders", "ackedBy": "sql:*", "since": %q, "until": %q, "again": true, "dryRun": true}`,
		since.Format(time.RFC3339Nano), since.Add(time.Hour).Format(time.RFC3339Nano)))
	took := time.Since(began)
	after, _ := usage(l.T, l.postgres, l.broker)
	require.Positive(l, got.Messages)
	require.Equal(l, []api.ChannelEffects{{Channel: "invoices", Messages: got.Messages}}, got.Preview.Effects)
	share := 100_000 / float64(got.Messages)
	return fmt.Sprintf("%d acks, %.2f s and %.2f CPU seconds per 100,000", got.Messages, took.Seconds()*share, (after-before).Seconds()*share)
}

// measure prints a row with the slowest run, the peak memory during all runs, and the note that the last run returns.
func (l *longLog) measure(operation, place string, runs ...func() (note string)) {
	var (
		watcher         sync.WaitGroup
		broker, session int64
		slowest         time.Duration
		note            string
	)
	ctx, stop := context.WithCancel(l.Context())
	defer watcher.Wait()
	defer stop()
	watcher.Go(func() { broker, session = l.peakMemory(ctx) })
	for _, run := range runs {
		began := time.Now()
		note = run()
		slowest = max(slowest, time.Since(began))
	}
	stop()
	watcher.Wait()
	fmt.Fprintf(l.Output(), historyRow, operation, place, slowest.Round(time.Millisecond), fmt.Sprint(broker>>20), fmt.Sprint(session>>20), note)
}

// peakMemory samples the private memory of the broker and of the largest session of PostgreSQL until ctx ends. That leaves
// out shared buffers and the programs' code.
func (l *longLog) peakMemory(ctx context.Context) (broker, session int64) {
	private := func(pid int) (bytes int64) {
		if words := wordsAfter("/proc/"+strconv.Itoa(pid)+"/status", "\nRssAnon:"); len(words) > 0 { // the process may have ended
			bytes, _ = strconv.ParseInt(words[0], 10, 64)
		}
		return bytes << 10
	}
	var sessions []int
	for n, last := 0, false; !last; n++ {
		if last = ctx.Err() != nil; n%50 == 0 || last {
			assert.NoError(l, l.pool.QueryRow(l.Context(), `select array_agg(pid) from pg_stat_activity where backend_type = 'client backend' and pid <> pg_backend_pid()`).Scan(&sessions))
		}
		broker = max(broker, private(l.broker.Cmd.Process.Pid))
		for _, pid := range sessions {
			session = max(session, private(pid))
		}
		pauseFor(ctx, 5*time.Millisecond)
	}
	return broker, session
}
