package server

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/migrations/dbtest"
)

// serving runs a broker, and returns a function that makes a request and requires its status.
func serving(t *testing.T, config Config) func(status int, method, path, body string) string {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	config.Listener, config.Logger = listener, slog.New(slog.DiscardHandler)
	ctx, stop := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- Run(ctx, config) }()
	web := &http.Client{Timeout: time.Minute, Transport: &http.Transport{DisableKeepAlives: true}}
	t.Cleanup(func() {
		stop()
		require.NoError(t, <-ended)
	})
	return func(status int, method, path, body string) string {
		t.Helper()
		request, err := http.NewRequestWithContext(ctx, method, "http://"+listener.Addr().String()+path, strings.NewReader(body))
		require.NoError(t, err)
		request.Header.Set("Content-Type", "application/json")
		response, err := web.Do(request)
		require.NoError(t, err, path)
		defer response.Body.Close()
		text, err := io.ReadAll(response.Body)
		require.NoError(t, err)
		require.Equal(t, status/100, response.StatusCode/100, "%s: %s", path, text)
		return string(text)
	}
}

func eventually(t *testing.T, pool *pgxpool.Pool, condition string) {
	t.Helper()
	require.Eventually(t, func() (holds bool) {
		return pool.QueryRow(t.Context(), "select "+condition).Scan(&holds) == nil && holds
	}, time.Minute, 20*time.Millisecond, condition)
}

// Neither requests nor background tasks touch old log partitions that they do not need. The test locks one, so any
// access to it would block.
func TestBrokerLeavesOldPartitionsAlone_Cost(t *testing.T) {
	t.Parallel()
	pool := dbtest.New(t)
	dbtest.Age(t, pool, 6)
	execute(t, pool, `delete from leat.closed_partitions`) // simulate an upgrade from a release that did not close partitions
	call := serving(t, Config{DatabaseURL: dbtest.URL(pool), Seal: 50 * time.Millisecond})
	var recent string // the id of the last message
	caughtUp := func() {
		require.NoError(t, pool.QueryRow(t.Context(), `select max(position)::text from leat_core.active_events() where kind = 'message.published'`).Scan(&recent))
		eventually(t, pool, `(select min(position) from leat.projections where state = 'live') >= `+recent+
			` and (select max(position) from leat.snapshots) >= leat_core.active_from() - 1`+
			` and (select max(last_position) from leat.tree_segments) >= `+recent)
	}
	call(200, "POST", "/v1/channels/aged-done/messages", `{"messages": [{"payload": 0}]}`)
	caughtUp()
	// Plans made while the partitions were being closed may cover them all, until the broker's next maintenance alters the log.
	eventually(t, pool, `(select bool_and(c.xmin <> a.xmin) from leat.closed_partitions c, pg_attribute a
		where a.attrelid = 'leat.events'::regclass and a.attname = 'payload')`)

	var id string // id of a message that was acked in the first partition
	require.NoError(t, pool.QueryRow(t.Context(), `select min(message_ids[1])::text from leat.events where kind = 'message.acked'`).Scan(&id))
	dbtest.BlockPartition(t, pool, 4)
	for n := range 7 { // repeat until PostgreSQL has tried generic plans
		call(200, "POST", "/v1/channels/aged-done/messages", fmt.Sprintf(`{"messages": [{"payload": 0, "routingKey": "%d"}]}`, n))
		require.Contains(t, call(200, "POST", "/v1/queues/aged-done/poll", `{"max": 1}`), `"payload":0`)
		for _, path := range []string{
			"/v1/status", "/metrics", "/v1/channels", "/v1/queues/aged-waiting/messages?limit=2",
			"/v1/streams/aged-copies/messages?from=0&limit=3", "/v1/streams/aged-stream/keys/a?limit=2",
			"/v1/messages/" + id, "/v1/messages/" + id + "/history", "/v1/messages/" + recent + "/lineage", "/v1/events?from=" + recent,
		} {
			call(200, "GET", path, "")
		}
	}
	require.Contains(t, call(200, "POST", "/v1/queues/aged-waiting/poll", `{"max": 3}`), `"payload":2`)
	caughtUp()
	eventually(t, pool, `not exists (select from pg_locks l join pg_database d on d.oid = l.database where not l.granted and d.datname = current_database())`)
}

func TestFullLockTable_System(t *testing.T) {
	t.Parallel()
	url := dbtest.Cluster(t, map[string]string{"fsync": "off", "max_connections": "40", "max_locks_per_transaction": "10"}).URL()
	pool := connected(t, url)
	locks := func() api.Check {
		checks := examined(t, url).Checks
		return checks[slices.IndexFunc(checks, func(c api.Check) bool { return c.Name == "locks" })]
	}
	execute(t, pool, `select leat_core.declare_channel('q', 'queue', 'fifo', '{}', 'test')`)
	require.True(t, locks().OK)
	execute(t, pool, `select leat_core.make_partitions(ahead => 30)`)
	require.Contains(t, locks().Detail, "room for 400 locks, and each query of all of leat.events can take 217 for the 31 partitions")
	require.Contains(t, locks().Mend, "max_locks_per_transaction=64 on its command line")

	execute(t, pool, `create function greedy() returns trigger language plpgsql as
		'begin perform pg_advisory_xact_lock(n) from generate_series(1, 100000) n; return null; end';
		create trigger greedy after insert on leat.lanes execute function greedy()`)
	call := serving(t, Config{DatabaseURL: url})
	require.Contains(t, call(503, "POST", "/v1/channels/q/messages", `{"messages": [{"payload": 0}]}`), "lock table is full")
}
