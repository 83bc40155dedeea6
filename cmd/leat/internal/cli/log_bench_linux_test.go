package cli

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/http/httptest"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	httpapi "leat/api/http"
	"leat/api/server"
	"leat/cmd/leat/internal/clitest"
	"leat/eventstore"
	"leat/eventstore/archive"
	"leat/migrations/dbtest"
	"leat/queries"
)

const periodEvents = 20_000

// BenchmarkLogFromArchive saves one period to a file through the broker's handlers, with cold caches, and with leat log --archive. It
// reports the ratios of their times and of their CPU, without PostgreSQL's. The latter command gets the period's positions,
// so that it too opens no other files.
func BenchmarkLogFromArchive(b *testing.B) {
	for _, periods := range []int{1, 10} {
		b.Run(fmt.Sprint("periods=", periods), func(b *testing.B) {
			dir, output := b.TempDir(), filepath.Join(b.TempDir(), "events.ndjson")
			pool, byTime, byPosition := archivedPeriods(b, dir, periods)
			var took, cpu [2]time.Duration
			for b.Loop() {
				reader, err := archive.NewReader(b.Context(), dir)
				require.NoError(b, err)
				q := queries.New(pool)
				q.ContinueInto(reader)
				broker := httptest.NewServer(httpapi.New(httpapi.Config{Queries: q, Logger: slog.New(slog.DiscardHandler)}))
				var out [2]string
				for i, args := range []string{byTime + " --url " + broker.URL, byPosition + " --archive " + dir} {
					file, err := os.Create(output)
					require.NoError(b, err)
					runtime.GC() // neither command pays for the garbage of the other
					began, used := time.Now(), processCPU(b)
					require.Zero(b, Run(b.Context(), strings.Fields("log --channel shop "+args), strings.NewReader(""), file, os.Stderr))
					took[i], cpu[i] = took[i]+time.Since(began), cpu[i]+processCPU(b)-used
					require.NoError(b, file.Close())
					out[i] = clitest.ReadFile(b, output)
					require.Equal(b, periodEvents, strings.Count(out[i], "\n"))
				}
				broker.Close()
				require.Equal(b, out[1], out[0])
			}
			b.ReportMetric(float64(took[0])/float64(took[1]), "time-ratio")
			b.ReportMetric(float64(cpu[0])/float64(cpu[1]), "cpu-ratio")
			b.ReportMetric(cpu[0].Seconds()*1000/float64(b.N), "cpu-ms/read")
		})
	}
}

func processCPU(b *testing.B) time.Duration {
	b.Helper()
	var usage syscall.Rusage
	require.NoError(b, syscall.Getrusage(syscall.RUSAGE_SELF, &usage))
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}

// archivedPeriods makes a log whose periods are only in an archive, and returns the flags that select the one in the middle.
func archivedPeriods(b *testing.B, dir string, periods int) (pool *pgxpool.Pool, byTime, byPosition string) {
	b.Helper()
	pool, url := dbtest.NewURL(b)
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(b, err)
	ctx, stop := context.WithCancel(b.Context())
	ended := make(chan error, 2)
	go func() {
		ended <- server.Run(ctx, server.Config{
			DatabaseURL: url, Listener: listener, Tail: server.TailNotify, Logger: slog.New(slog.DiscardHandler), Serving: func() { ended <- nil },
		})
	}()
	require.NoError(b, <-ended)
	defer func() { stop(); require.NoError(b, <-ended) }()
	leat := func(stdin string, args ...string) {
		got := command(ctx, stdin, append(args, "--url", "http://"+listener.Addr().String())...)
		require.Zero(b, got.Code, got.Errs)
	}
	now := func() (at string, position int64) {
		require.NoError(b, pool.QueryRow(ctx, `select to_json(clock_timestamp()) #>> '{}', max(position) from leat.events`).Scan(&at, &position))
		return at, position
	}
	leat("", "channel", "declare", "shop", "--kind", "exchange", "--type", "fanout")
	for period := range periods {
		var orders strings.Builder
		for n := range periodEvents {
			fmt.Fprintf(&orders, `{"order":%d,"mail":"customer-%d@example.org","items":[{"sku":"A-%d","count":2}],"total":19.90}`+"\n", n, n%997, n%89)
		}
		since, after := now()
		leat(orders.String(), "publish", "shop", "--lines")
		if until, to := now(); period == periods/2 {
			byTime, byPosition = fmt.Sprintf("--since %s --until %s", since, until), fmt.Sprintf("--from %d --to %d", after+1, to)
		}
		leat("", "archive", "--to", dir)
	}
	clitest.InDatabase(b, url, `select setval('leat.position_seq', min(high)), leat.make_partitions() from leat.partitions`)
	leat("", "channel", "declare", "later")
	leat("", "archive", "--to", dir)
	require.Eventually(b, func() bool {
		dropped, _ := (&eventstore.Retention{Store: eventstore.New(pool), Age: 1}).Drop(ctx) // the broker's projections may hold it back
		return dropped > 0
	}, timeout, 200*time.Millisecond)
	return pool, byTime, byPosition
}
