//go:build unix

package system

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"leat/api"
	"leat/cmd/leat/internal/clitest"
	"leat/migrations/dbtest"
)

// natsServer is the NATS server that TestMirrorsKilled runs.
const natsServer = "github.com/nats-io/nats-server/v2@v2.15.4"

// natsProgram installs natsServer in the checkout's bin, once for all tests, and returns its path.
var natsProgram = sync.OnceValues(func() (string, error) {
	dir, err := filepath.Abs("../../../../bin/nats")
	if err != nil {
		return "", err
	}
	install := exec.CommandContext(context.Background(), "go", "install", "-trimpath", natsServer)
	install.Env = append(os.Environ(), "GOBIN="+dir, "GOFLAGS=")
	if out, err := install.CombinedOutput(); err != nil {
		return "", fmt.Errorf("%s cannot be built: %w: %s", natsServer, err, out)
	}
	return filepath.Join(dir, "nats-server"), nil
})

// natsNodes is a cluster of NATS servers on this machine.
type natsNodes struct {
	t       *testing.T
	program string
	dir     string
	ports   []string // client ports, then cluster ports
	running []*exec.Cmd
}

func startNATS(t *testing.T, nodes int) *natsNodes {
	t.Helper()
	n := &natsNodes{t: t, dir: t.TempDir(), running: make([]*exec.Cmd, nodes)}
	var err error
	if n.program, err = natsProgram(); err != nil {
		dbtest.Missing(t, "%v", err)
	}
	for range 2 * nodes {
		_, port, _ := net.SplitHostPort(freeAddress(t))
		n.ports = append(n.ports, port)
	}
	return n
}

func (n *natsNodes) start(i int) {
	var routes []string
	for _, port := range n.ports[len(n.running):] {
		routes = append(routes, "nats://127.0.0.1:"+port)
	}
	cmd := exec.CommandContext(n.t.Context(), n.program, "-a", "127.0.0.1", "-p", n.ports[i], "-n", fmt.Sprint("n", i), "-js",
		"-sd", filepath.Join(n.dir, strconv.Itoa(i)))
	if len(routes) > 1 {
		cmd.Args = append(cmd.Args, "--cluster_name", "c", "--cluster", routes[i], "--routes", strings.Join(routes, ","))
	}
	require.NoError(n.t, cmd.Start())
	n.running[i] = cmd
	n.t.Cleanup(func() { n.kill(i) })
}

func (n *natsNodes) kill(i int) {
	_ = n.running[i].Process.Kill()
	_ = n.running[i].Wait()
}

func (n *natsNodes) hosts() string {
	return "127.0.0.1:" + strings.Join(n.ports[:len(n.running)], ",127.0.0.1:")
}

// connect waits until a node listens, which start does not.
func (n *natsNodes) connect() (jetstream.JetStream, *nats.Conn) {
	var conn *nats.Conn
	require.EventuallyWithT(n.t, func(t *assert.CollectT) {
		var err error
		conn, err = nats.Connect("nats://"+strings.ReplaceAll(n.hosts(), ",", ",nats://"), nats.Timeout(timeout))
		require.NoError(t, err)
	}, timeout, inBetween)
	js, err := jetstream.New(conn, jetstream.WithDefaultTimeout(timeout))
	require.NoError(n.t, err)
	return js, conn
}

// await waits until the cluster has a leader, and the given streams are fully replicated to all nodes, so that it can
// survive the loss of a node.
func (n *natsNodes) await(streams ...string) {
	n.t.Helper()
	js, conn := n.connect()
	defer conn.Close()
	require.Eventually(n.t, func() bool {
		ctx, cancel := context.WithTimeout(n.t.Context(), 2*time.Second) // during an election, no node answers
		defer cancel()
		if _, err := js.AccountInfo(ctx); err != nil { // only the cluster's leader answers this
			return false
		}
		for _, name := range streams {
			stream, err := js.Stream(ctx, name)
			if err != nil || stream.CachedInfo().Cluster.Leader == "" || slices.ContainsFunc(stream.CachedInfo().Cluster.Replicas, func(p *jetstream.PeerInfo) bool {
				return p.Offline || !p.Current
			}) {
				return false
			}
		}
		return true
	}, timeout, 50*time.Millisecond)
}

// messages reads a stream of JetStream from its beginning to its end. It uses no consumer, for which a cluster would
// have to elect another leader first.
func (n *natsNodes) messages(name string) (list []*jetstream.RawStreamMsg) {
	js, conn := n.connect()
	defer conn.Close()
	stream, err := js.Stream(n.t.Context(), name)
	require.NoError(n.t, err)
	state := stream.CachedInfo().State
	for sequence := state.FirstSeq; sequence <= state.LastSeq && state.Msgs > 0; sequence++ {
		if m, err := stream.GetMsg(n.t.Context(), sequence); !errors.Is(err, jetstream.ErrMsgNotFound) {
			require.NoError(n.t, err)
			list = append(list, m)
		}
	}
	return list
}

// Brokers, and the nodes of a NATS cluster, are killed at random moments under load. Each message is at NATS and at Kafka
// exactly once, and in order. A message that they refuse stops the mirrors until it is skipped.
func TestMirrorsKilled(t *testing.T) {
	t.Parallel()
	cluster := startNATS(t, 3)
	for i := range 3 {
		cluster.start(i)
	}
	kafka := newKafkaTopic(t, 4)
	pool, database := dbtest.NewURL(t)
	serve := func() *process { return serveProcess(t, "--database-url", database, "--projections=false") }
	broker := serve()
	broker.Leat("channel", "declare", "prices", "--kind", "stream", "--retention-messages", "1")
	broker.Leat("mirror", "declare", "nats", "--stream", "prices", "--to", "nats://"+cluster.hosts()+"/PRICES")
	broker.Leat("mirror", "declare", "kafka", "--stream", "prices", "--to", kafka.url())
	broker.Leat("mirror", "declare", "log", "--log", "--to", "nats://"+cluster.hosts()+"/LOG")

	written, enough := publishNumbers(t, pool)
	moved := func() (next int64) {
		require.NoError(t, pool.QueryRow(t.Context(), `select min(next) from leat.mirrors where channel_id is not null`).Scan(&next))
		return next
	}
	for round := range 3 {
		before := moved()
		require.Eventually(t, func() bool { return moved() > before }, timeout, time.Millisecond, sight(func() string { return broker.Leat("mirror", "list") }))
		if node := round - 1; node >= 0 {
			cluster.await("PRICES", "LOG")
			cluster.kill(node)
			cluster.start(node)
		}
		if round%2 == 0 {
			broker.Stop(syscall.SIGKILL)
			broker = serve()
		}
	}
	enough()
	total := written()
	require.Eventually(t, func() bool { return moved() == total }, timeout, 20*time.Millisecond, sight(func() string { return broker.Leat("mirror", "list") }))

	cluster.await("PRICES", "LOG")
	copies := cluster.messages("PRICES")
	require.Len(t, copies, int(total))
	for i, m := range copies {
		require.Equal(t, strconv.Itoa(i), string(m.Data))
		require.Equal(t, fmt.Sprint("PRICES.k.", i%5), m.Subject)
	}
	require.True(t, strings.HasSuffix(copies[7].Header.Get(jetstream.MsgIDHeader), ":7"))
	require.Equal(t, "prices", copies[7].Header.Get("Leat-Stream"))
	checkKafka(t, kafka.records(), total)
	checkLog(t, pool, cluster.messages("LOG"))

	// Publish a message that is too large for both NATS and Kafka. It blocks each mirror until leat mirror skip skips
	// it.
	_, err := pool.Exec(t.Context(), `select leat.publish('prices', repeat('x', 1048576)), leat.publish('prices', 'last')`)
	require.NoError(t, err)
	for _, name := range []string{"nats", "kafka"} {
		require.Eventually(t, func() bool {
			return strings.Contains(clitest.Value[api.Mirror](broker, "mirror", "show", name).Failure, fmt.Sprint("offset ", total))
		}, timeout, 20*time.Millisecond)
		require.Contains(t, broker.Exits(exitFailed, "", "mirror", "skip", name, "1").Errs, fmt.Sprint("must be that of the next message, ", total))
		broker.Leat("mirror", "skip", name, fmt.Sprint(total))
	}
	require.Eventually(t, func() bool { return moved() == total+2 }, timeout, 20*time.Millisecond)

	require.Eventually(t, func() bool { // only now may retention trim the stream to one message
		return int64(clitest.Value[api.Channel](broker, "channel", "show", "prices").Stream.First) == clitest.Value[api.Mirror](broker, "mirror", "show", "nats").Next-1
	}, timeout, 20*time.Millisecond)
}

// publishNumbers publishes 0, 1, 2 … in the background. Call enough() to stop it, and then written() for the number of
// messages published.
func publishNumbers(t *testing.T, pool *pgxpool.Pool) (written func() int64, enough context.CancelFunc) {
	var n atomic.Int64
	var writer sync.WaitGroup
	writing, enough := context.WithCancel(t.Context())
	t.Cleanup(writer.Wait)
	t.Cleanup(enough)
	writer.Go(func() {
		for writing.Err() == nil {
			_, err := pool.Exec(t.Context(), `select leat.publish_batch('prices', array_agg(convert_to(i::text, 'UTF8') order by i), array_agg('k.' || i % 5 order by i))
				from generate_series($1::bigint, $1 + 19) i`, n.Load())
			if err != nil {
				t.Errorf("publish from %d on: %v", n.Load(), err)
				return
			}
			n.Add(20)
			pauseFor(writing, 10*time.Millisecond)
		}
	})
	return func() int64 { writer.Wait(); return n.Load() }, enough
}

func checkKafka(t *testing.T, records []*kgo.Record, total int64) {
	t.Helper()
	require.Len(t, records, int(total))
	next := map[string]int{"k.0": 0, "k.1": 1, "k.2": 2, "k.3": 3, "k.4": 4}
	for _, r := range records {
		require.Equal(t, strconv.Itoa(next[string(r.Key)]), string(r.Value))
		next[string(r.Key)] += 5
	}
}

func checkLog(t *testing.T, pool *pgxpool.Pool, copies []*jetstream.RawStreamMsg) {
	t.Helper()
	var positions, mirrored []int64
	for _, m := range copies {
		var event api.Event
		require.NoError(t, json.Unmarshal(m.Data, &event))
		mirrored = append(mirrored, int64(event.Position))
	}
	rows, err := pool.Query(t.Context(), `select position from leat.events where position <= $1 order by position`, mirrored[len(mirrored)-1])
	require.NoError(t, err)
	positions, err = pgx.CollectRows(rows, pgx.RowTo[int64])
	require.NoError(t, err)
	require.Equal(t, positions, mirrored)
}
