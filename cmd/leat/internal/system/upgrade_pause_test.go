//go:build unix

package system

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/cmd/leat/internal/clitest"
	"leat/migrations/pgserver"
)

var upgradeMessages = flag.String("upgrade.messages", "", "the backlogs with which TestUpgradePause measures, separated by commas; the default only shows that it works")

const (
	maxPause       = 3 * time.Second
	upgradeWorkers = 4
)

// TestUpgradePause measures the downtime of an upgrade, by starting this build while a broker of the latest release is
// under load. The pause is the longest time that any worker went without a publish confirmation from either broker.
func TestUpgradePause(t *testing.T) {
	t.Parallel()
	last := lastVersion(t)
	program := filepath.Join(lastRelease(t), "leat")
	clitest.Program(t) // build the binary now, so that compiling it does not disturb the measurement
	for size := range strings.SplitSeq(cmp.Or(*upgradeMessages, "1000"), ",") {
		t.Run(size, func(t *testing.T) {
			messages, err := strconv.Atoi(size)
			require.NoError(t, err)
			pause := measureUpgrade(t, program, messages)
			fmt.Fprintf(t.Output(), "the upgrade from %s with %d messages paused for %v\n", last, messages, pause.Round(time.Millisecond))
			if *upgradeMessages != "" {
				require.Less(t, pause, maxPause)
			}
		})
	}
}

func measureUpgrade(t *testing.T, release string, messages int) time.Duration {
	t.Helper()
	dir, err := os.MkdirTemp("", "leat-upgrade-") // on a real disk, for realistic timings
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, os.RemoveAll(dir)) })
	postgres, err := pgserver.Start(t.Context(), pgserver.Config{DataDir: dir, Logger: slog.New(slog.DiscardHandler)})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, postgres.Stop(context.Background())) })
	old := serveRelease(t, release, "--database-url", postgres.URL())
	old.Sendf("PUT /v1/channels/backlog", `{}`)
	old.Sendf("PUT /v1/channels/ordered", `{"mode":"fifo"}`)
	old.Sendf("PUT /v1/channels/live", `{}`)
	fillBacklog(t, postgres.URL(), messages)

	var load upgradeLoad
	load.use(t, old.URL)
	ctx, stop := context.WithCancel(t.Context())
	var workers sync.WaitGroup
	defer workers.Wait()
	defer stop()
	for i := range upgradeWorkers {
		workers.Go(func() { load.work(ctx, i) })
	}
	load.await(t)
	broker := startProcess(t, clitest.ServeArgs("--database-url", postgres.URL())...)
	broker.URL, _ = broker.AwaitLine("leat is serving")["url"].(string)
	load.use(t, broker.URL)
	load.await(t)
	stop()
	workers.Wait()

	stored := broker.SQL(`select count(*) from leat.events e join leat.channels c on c.id = e.channel_id where c.name = 'live' and e.kind = 'message.published'`)
	require.Equal(t, strconv.FormatInt(load.confirmed.Load(), 10), stored, "each confirmed message is stored once")
	return slices.Max(load.pauses[:])
}

// fillBacklog publishes messages of 200 bytes, a tenth of them to the FIFO queue. Each has a key of its own, so that it
// takes a row in the queue views as well as in the log.
func fillBacklog(t *testing.T, url string, messages int) {
	t.Helper()
	conn, err := pgx.Connect(t.Context(), url)
	require.NoError(t, err)
	defer conn.Close(t.Context())
	for queue, left := range map[string]int{"backlog": messages - messages/10, "ordered": messages / 10} {
		for ; left > 0; left -= 5000 {
			_, err := conn.Exec(t.Context(), `select leat.publish_batch($1, array_agg(to_json(repeat('x', 200))::text), array_agg('key-' || n))
				from generate_series(greatest($2::integer - 4999, 1), $2) n`, queue, left)
			require.NoError(t, err)
		}
	}
}

// upgradeLoad publishes, polls and acks at the newest broker that serves, as clients behind a load balancer do.
type upgradeLoad struct {
	broker    atomic.Pointer[client.Client]
	confirmed atomic.Int64
	rounds    [upgradeWorkers]atomic.Int64 // per worker: completed publish-and-poll cycles that included an ack
	pauses    [upgradeWorkers]time.Duration
}

func (l *upgradeLoad) use(t *testing.T, url string) {
	t.Helper()
	broker, err := client.New(url, client.Options{})
	require.NoError(t, err)
	t.Cleanup(broker.Close)
	l.broker.Store(broker)
}

// await waits until each worker has completed some more publish-poll-ack cycles.
func (l *upgradeLoad) await(t *testing.T) {
	t.Helper()
	for i := range l.rounds {
		enough := l.rounds[i].Load() + 25
		require.Eventually(t, func() bool { return l.rounds[i].Load() >= enough }, timeout, 10*time.Millisecond)
	}
}

// work repeats publish-poll-ack cycles. It stops only between cycles, so that no publish has an unknown outcome.
func (l *upgradeLoad) work(until context.Context, worker int) {
	for n, last := 0, time.Now(); until.Err() == nil; n++ {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(until), timeout)
		batch := client.Batch{Messages: []api.Message{{Payload: []byte(`1`), DedupID: fmt.Sprint(worker, "-", n)}}}
		for ; ctx.Err() == nil; pauseFor(ctx, 5*time.Millisecond) {
			if _, err := l.broker.Load().PublishBatch(ctx, "live", batch); err == nil {
				l.confirmed.Add(1)
				break
			}
		}
		l.pauses[worker], last = max(l.pauses[worker], time.Since(last)), time.Now()
		if got, err := l.broker.Load().Poll(ctx, "live", api.PollRequest{Max: 1}); err == nil && len(got) > 0 {
			if _, err := l.broker.Load().Ack(ctx, "live", got[0].Receipt); err == nil {
				l.rounds[worker].Add(1)
			}
		}
		cancel()
	}
}
