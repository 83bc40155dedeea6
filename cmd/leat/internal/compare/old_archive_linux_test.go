package compare

import (
	"context"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/eventstore"
	"leat/eventstore/archive/archivetest"
	"leat/eventstore/domain"
)

// placeOrdersSQL publishes and acks the orders $1 to $2. Each has a key, a dedup ID and two header values of its own.
const placeOrdersSQL = `
select leat.publish_batch('sales',
    array_agg(jsonb_build_object('order', 'o-' || n, 'email', 'c' || n || '@example.org', 'currency', 'EUR', 'cents', n * 7919::bigint % 50000,
        'lines', jsonb_build_array(jsonb_build_object('sku', 'sku-' || n * 31 % 5000, 'count', 1 + n % 3)),
        'note', md5(n || 'a') || ' ' || md5(n || 'b'))::text),
    routing_keys => array_agg('customer-' || n),
    headers => array_agg(jsonb_build_object('type', 'OrderPlaced', 'orderNo', 'no-' || n, 'traceparent', md5(n || 't'))),
    dedup_ids => array_agg('dedup-' || n), actor => $3)
from generate_series($1::int, $2) n`

const (
	ordersPerBatch = 2500
	oldestOrder    = 1_000_000
)

// placeOrders publishes the nth batch of orders to the queue sales, and acks them. The first batch has an actor of its own.
func (a *arena) placeOrders(database *contestant, n int) (ids []domain.MessageID) {
	ctx, first, actor := a.b.Context(), oldestOrder+n*ordersPerBatch, "shop"
	if n == 0 {
		actor = "importer"
	}
	require.NoError(a.b, database.pool.QueryRow(ctx, placeOrdersSQL, first, first+ordersPerBatch-1, actor).Scan(&ids))
	a.execute(database, fmt.Sprintf(`do $$ begin for i in 1..%d loop
		perform leat.ack('sales', array(select receipt from leat.poll('sales', 50))); end loop; end $$`, ordersPerBatch/50))
	return ids
}

func (a *arena) execute(database *contestant, sql string, args ...any) {
	_, err := database.pool.Exec(a.b.Context(), sql, args...)
	require.NoError(a.b, err)
}

// startShop starts a PostgreSQL with the queue sales, for a benchmark of the program that -compare.leat names.
func startShop(b *testing.B) (*arena, *contestant) {
	b.Helper()
	if *compareLeat == "" {
		b.Skip("name the program with -compare.leat")
	}
	a := &arena{b: &contained{TB: b, ctx: b.Context()}}
	b.Cleanup(a.b.cleanUp)
	database := a.startPostgreSQL(nil)
	database.program = *compareLeat
	a.withBroker(database, nil, func(*contestant) {
		a.execute(database, `select leat_core.declare_channel('sales', 'queue', 'standard', '{"dedupWindow": "1s"}', 'shop')`)
	})
	return a, database
}

const (
	tenYearsOfFiles = 120_000
	archivedOrders  = 20 * ordersPerBatch
)

// BenchmarkOldArchive reports the peak memory of a broker whose archive lists ten years of files: during its start, while it
// archives a steady load and answers questions, and during an erasure beside those. It needs 4 GB in TMPDIR.
func BenchmarkOldArchive(b *testing.B) {
	a, database := startShop(b)
	dir := a.folder()
	a.archiveWithGap(database, dir, (tenYearsOfFiles+1)*archivetest.PaddingPositions)
	from, to, err := archivetest.Pad(b.Context(), dir, tenYearsOfFiles)
	require.NoError(b, err)
	a.execute(database, `update leat.archiver set scrubbed_at = now() + interval '12 hours'`) // the padding would count as damage
	a.withBroker(database, []string{"--archive", dir, "--archive-interval", "2s"}, func(on *contestant) {
		a.loadOldArchive(database, on, api.FindRequest{Text: "0000007x", From: from, To: to}, archivedOrders-1, func(phase string) {
			b.ReportMetric(float64(takePeakMemory(b, on.pid))/1e6, "MB-"+phase)
		})
	})
}

// loadOldArchive calls report after each phase. The scan fills the broker's caches. Nobody asks about the orders from the erased
// one on.
func (a *arena) loadOldArchive(database, on *contestant, scan api.FindRequest, erased int, report func(phase string)) {
	ctx := a.b.Context()
	a.archiveAnEvent(database, on)
	report("start")

	f := a.startFleet(on, a.declareQueues(on, "live", 20))
	defer f.stop()
	defer a.inBackground(1, func(ctx context.Context, _ int) {
		for ctx.Err() == nil {
			f.offer(ctx, 100, time.Second, smallPayload)
		}
	})()
	defer a.inBackground(2, func(ctx context.Context, _ int) {
		for ctx.Err() == nil {
			a.askAboutOrder(on, oldestOrder+rand.IntN(erased))
		}
	})()
	found, err := on.http.Find(ctx, scan, func(api.Found) {})
	require.NoError(a.b, err)
	require.True(a.b, found.Complete)
	report("questions")

	result, err := on.http.Erase(ctx, api.EraseRequest{RoutingKey: new(fmt.Sprint("customer-", oldestOrder+erased))}, func(api.Erasure) {})
	require.NoError(a.b, err)
	require.True(a.b, result.Finished)
	a.awaitArchiver(on, func(s *api.Archive) bool { return s.PendingErasures == 0 })
	report("erasure")
}

// archiveWithGap leaves the orders to one file of an archive, and then lets the log skip some positions.
func (a *arena) archiveWithGap(database *contestant, dir string, gap int64) {
	for n := range archivedOrders / ordersPerBatch {
		a.placeOrders(database, n)
	}
	flags := []string{"--archive", dir, "--archive-interval", "200ms"}
	a.withBroker(database, flags, func(on *contestant) {
		a.archiveAnEvent(database, on)
		a.archiveAnEvent(database, on) // a small file
	})
	a.execute(database, `select leat_core.make_partitions($1, 1)`, gap)
	a.execute(database, `select setval('leat.position_seq', max(high)), leat.make_partitions() from leat.partitions`)
	a.withBroker(database, flags, func(on *contestant) {
		a.archiveAnEvent(database, on)
		require.Eventually(a.b, func() bool {
			dropped, _ := (&eventstore.Retention{Store: eventstore.New(database.pool), Age: 1}).Drop(a.b.Context()) // it waits for the broker's check
			return dropped > 0
		}, turnTimeout, 200*time.Millisecond)
		a.archiveAnEvent(database, on)
	})
}

// archiveAnEvent appends an event, and waits until the archive has it.
func (a *arena) archiveAnEvent(database, on *contestant) {
	var position domain.Position
	require.NoError(a.b, database.pool.QueryRow(a.b.Context(), `select leat_core.append('access.denied', null, 'shop')`).Scan(&position))
	a.awaitArchiver(on, func(s *api.Archive) bool { return s.To >= position })
}

func (a *arena) awaitArchiver(on *contestant, done func(*api.Archive) bool) {
	var failure string
	require.Eventually(a.b, func() bool {
		status, err := on.http.Status(a.b.Context())
		if err != nil {
			return false
		}
		failure = status.Archive.Failure
		return failure != "" || done(status.Archive)
	}, 10*time.Minute, 200*time.Millisecond)
	require.Empty(a.b, failure)
}

// askAboutOrder searches all history for one of an order's values, and then looks the message up by its ID.
func (a *arena) askAboutOrder(on *contestant, order int) {
	found, err := on.http.Find(a.b.Context(), []api.FindRequest{
		{RoutingKey: new(fmt.Sprint("customer-", order))},
		{DedupID: fmt.Sprint("dedup-", order)},
		{Headers: map[string]string{"orderNo": fmt.Sprint("no-", order)}},
	}[order%3], func(api.Found) {})
	if assert.NoError(a.b, err) && assert.Len(a.b, found.Messages, 1) {
		_, err = on.http.Message(a.b.Context(), found.Messages[0].MessageID)
		assert.NoError(a.b, err)
	}
}
