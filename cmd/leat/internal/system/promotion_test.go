//go:build unix

package system

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/cmd/leat/internal/clitest"
	"leat/migrations/dbtest"
	"leat/migrations/pgserver"
)

// eitherOf returns a URL for several servers, which connects to the writable one.
func eitherOf(t *testing.T, servers ...*pgserver.Server) string {
	t.Helper()
	var hosts, ports []string
	query := url.Values{"target_session_attrs": {"read-write"}, "user": {"leat"}}
	for _, s := range servers {
		u, err := url.Parse(s.URL())
		require.NoError(t, err)
		hosts, ports = append(hosts, u.Query().Get("host")), append(ports, u.Query().Get("port"))
	}
	query.Set("host", strings.Join(hosts, ","))
	query.Set("port", strings.Join(ports, ","))
	return "postgres:///leat?" + query.Encode()
}

// G2: the primary repeatedly crashes or hangs under load, and its synchronous standby is promoted. Nothing
// confirmed is lost, nothing that a subscriber has read changes, and brokers and clients recover by themselves. make
// test-full promotes fifty times.
func TestG2Promotions(t *testing.T) {
	t.Parallel()
	torturePromotions(t, 1, dbtest.Rounds(2, 50))
}

// torturePromotions runs a stress test in which the PostgreSQL primary alternately crashes and hangs, and the standby
// is promoted each time.
func torturePromotions(t *testing.T, seed uint64, promotions int) {
	t.Helper()
	small := map[string]string{"fsync": "off"} // safe: the OS cache survives killed processes
	primary := dbtest.Cluster(t, small)
	standby := dbtest.Standby(t, primary, small)
	require.Contains(t, command(t.Context(), "", "doctor", "--database-url", standby.URL()).Out, "is a standby")
	h := newTorture(t, seed, primary, standby)
	var following sync.WaitGroup
	reading, stop := context.WithCancel(t.Context())
	defer following.Wait()
	defer stop()
	readers := make([]*follower, len(h.clients))
	for i, c := range h.clients {
		readers[i] = &follower{}
		following.Go(func() {
			err := c.Subscribe(reading, "events", client.SubscribeConfig{From: "earliest"}, readers[i].read)
			if reading.Err() == nil {
				t.Errorf("the subscription at broker %d ended: %v", i, err)
			}
		})
	}
	var outages []time.Duration
	h.run(func() {
		for i := range promotions {
			pauseFor(t.Context(), time.Second)
			outages = append(outages, h.failOver(i%2 == 1)...)
		}
	})
	for i, r := range readers {
		require.Eventually(t, func() bool { return r.count() >= len(h.responses.stream) }, timeout, 10*time.Millisecond)
		for offset, payload := range r.payloads {
			if stored := h.responses.stream[int64(offset)]; payload != stored && !h.responses.sent[stored].erased {
				h.violation(0, "the subscriber of broker %d read %s at offset %d, where the log has %s", i, payload, offset, stored)
			}
		}
	}
	slices.Sort(outages)
	fmt.Fprintf(t.Output(), "brokers stored messages again %v after the loss of the primary, at most %v\n", outages[len(outages)/2], outages[len(outages)-1])
}

// follower reads a stream from its beginning.
type follower struct {
	mu       sync.Mutex
	payloads []string
}

func (f *follower) read(_ context.Context, m client.Message) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if int(m.Offset) != len(f.payloads) {
		return fmt.Errorf("offset %d came instead of %d", m.Offset, len(f.payloads))
	}
	f.payloads = append(f.payloads, string(m.Payload))
	return nil
}

func (f *follower) count() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return len(f.payloads)
}

// failOver kills or hangs the primary, promotes the standby, and points the database endpoint at it. The old primary
// then becomes the standby. It returns how long each broker was unable to store messages.
func (t *torture) failOver(hangs bool) []time.Duration {
	t.Helper()
	var asking sync.WaitGroup
	died, lost := time.Now(), t.postgres
	if hangs {
		t.note("the primary hangs")
		t.hang(lost)
		for i := range t.clients {
			asking.Go(func() { t.readThroughHang(i) })
		}
	} else {
		t.note("the primary dies")
		lost.Kill()
	}
	t.postgres, t.standby = t.standby, t.postgres
	dbtest.Promote(t, t.postgres)
	t.note("the standby is promoted")
	t.database.PointAt(addressOf(t.T, t.postgres))
	outages := make([]time.Duration, len(t.clients))
	for i, c := range t.clients {
		asking.Go(func() {
			m := &publication{name: fmt.Sprintf("%q", fmt.Sprint(died.UnixNano(), "-", i)), channel: "jobs", key: "k"}
			t.responses.publishing(m)
			for t.Context().Err() == nil {
				result, err := bounded(t.Context(), func(ctx context.Context) (api.PublishResult, error) {
					return c.PublishBatch(ctx, m.channel, client.Batch{Messages: []api.Message{{RoutingKey: m.key, Payload: []byte(m.name), DedupID: m.name}}})
				})
				if err == nil {
					t.responses.stored([]string{m.name}, result.Messages)
					outages[i] = time.Since(died).Round(time.Millisecond)
					return
				}
				pauseFor(t.Context(), 5*time.Millisecond)
			}
		})
	}
	asking.Wait()
	t.note(fmt.Sprintf("the brokers stored nothing for %v", outages))
	t.ready()
	t.note("the brokers are ready")
	if hangs {
		lost.Kill()
	}
	dbtest.Follow(t, t.standby, t.postgres)
	t.note("the killed server follows")
	return outages
}

// hang stops all processes of a server. Its sockets stay open, and still accept connections.
func (t *torture) hang(server *pgserver.Server) {
	t.Helper()
	data := filepath.Join(server.DataDir(), "pgdata")
	file, err := os.ReadFile(filepath.Join(data, "postmaster.pid"))
	require.NoError(t, err)
	stop := func(pid string) {
		number, err := strconv.Atoi(pid)
		require.NoError(t, err)
		_ = syscall.Kill(number, syscall.SIGSTOP) // a session may have ended
	}
	postmaster, _, _ := strings.Cut(string(file), "\n")
	stop(postmaster) // suspend the postmaster first, so that it forks no more processes
	for _, pid := range clitest.ProcessesIn(data) {
		stop(pid)
	}
}

// readThroughHang reads a stream at a broker whose primary hangs. The read has no deadline in the broker, so it only ends
// if the broker gives up that server.
func (t *torture) readThroughHang(broker int) {
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	began := time.Now()
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+t.brokers[broker].way.Addr()+"/v1/streams/events/messages?from=earliest&limit=1", nil)
	if !assert.NoError(t, err) {
		return
	}
	request.Close = true
	response, err := http.DefaultClient.Do(request)
	if !assert.NoError(t, err, "a read at broker %d does not leave the hung primary", broker) {
		return
	}
	defer response.Body.Close()
	assert.Contains(t, []int{http.StatusOK, http.StatusServiceUnavailable}, response.StatusCode)
	fmt.Fprintf(t.Output(), "a read at broker %d left the hung primary after %v\n", broker, time.Since(began).Round(time.Millisecond))
}

func addressOf(t *testing.T, server *pgserver.Server) (network, address string) {
	t.Helper()
	config, err := pgxpool.ParseConfig(server.URL())
	require.NoError(t, err)
	return pgconn.NetworkAddress(config.ConnConfig.Host, config.ConnConfig.Port)
}
