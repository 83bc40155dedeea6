//go:build unix

package system

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/cmd/leat/internal/clitest"
	"leat/migrations/dbtest"
)

func killRounds(short, full int) int {
	if testing.Short() {
		return short
	}
	return full
}

// keyCall is an append or a read of one key, with its outcome.
type keyCall struct {
	key      string
	payload  string // of an append; "" for a read
	expected int64
	version  int64  // version that the broker reported
	seen     string // result of a read
	conflict bool
	unknown  bool // an append without a response
}

// keyModel is the linearizability model of a routing key. Its state is the key's payloads, each followed by a comma. An
// append that got no response is modelled as never returning, so if it was not stored, the checker can order it after
// all other calls.
var keyModel = porcupine.Model{
	Init: func() any { return "" },
	Step: func(state, input, _ any) (bool, any) {
		stored, c := state.(string), input.(keyCall)
		switch version := int64(strings.Count(stored, ",")); {
		case c.payload == "":
			return c.seen == stored && c.version == version, stored
		case c.expected != version:
			return c.unknown || c.conflict && c.version == version, stored
		default:
			return c.unknown || !c.conflict && c.version == version+1, stored + c.payload + ","
		}
	},
}

// keyHistory records the calls of concurrent writers. Its clock is logical.
type keyHistory struct {
	clock, stored, conflicts atomic.Int64
	mu                       sync.Mutex
	byKey                    map[string][]porcupine.Operation
}

func (h *keyHistory) record(c keyCall, began int64) {
	op := porcupine.Operation{Input: c, Call: began, Return: h.clock.Add(1)}
	if c.unknown {
		op.Return = math.MaxInt64
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.byKey[c.key] = append(h.byKey[c.key], op)
}

// update reads a key and appends at the version that it has read.
func (h *keyHistory) update(ctx context.Context, random *rand.Rand, broker *client.Client) {
	c, began := keyCall{key: fmt.Sprint(h.stored.Load()/20, "-", random.IntN(2))}, h.clock.Add(1)
	page, err := broker.Load(ctx, "s", c.key)
	if err != nil {
		pauseFor(ctx, 10*time.Millisecond)
		return
	}
	c.version = page.Version
	for _, m := range page.Messages {
		c.seen = fmt.Sprintf("%s%s,", c.seen, m.Payload)
	}
	h.record(c, began)

	began = h.clock.Add(1)
	c.payload, c.expected = fmt.Sprint(began), page.Version
	// Use PublishBatch, because the client's Append would keep retrying against the address of the killed broker.
	result, err := broker.PublishBatch(ctx, "s", client.Batch{
		Messages: []api.Message{{RoutingKey: c.key, ExpectedVersion: &c.expected, Payload: []byte(c.payload)}},
	})
	switch problem, refused := errors.AsType[*api.Problem](err); {
	case err == nil:
		c.version = result.Messages[0].Version
		h.stored.Add(1)
	case refused && problem.Current != nil:
		c.conflict, c.version = true, problem.Current.Version
		h.conflicts.Add(1)
	default:
		c.unknown = true
	}
	h.record(c, began)
}

func TestVersionsAreLinearizable(t *testing.T) {
	t.Parallel()
	random := dbtest.Random(t)
	_, database := dbtest.NewURL(t)
	var (
		brokers [2]*process
		clients [2]atomic.Pointer[client.Client]
		writers sync.WaitGroup
		h       = keyHistory{byKey: map[string][]porcupine.Operation{}}
	)
	serve := func(i int) {
		brokers[i] = serveProcess(t, "--database-url", database, "--projections=false")
		c, err := client.New(brokers[i].URL, client.Options{})
		require.NoError(t, err)
		t.Cleanup(c.Close)
		clients[i].Store(c)
	}
	progress := func() {
		stored, conflicts := h.stored.Load(), h.conflicts.Load()
		require.Eventually(t, func() bool { return h.stored.Load() > stored+30 && h.conflicts.Load() > conflicts }, timeout, time.Millisecond)
	}
	serve(0)
	serve(1)
	brokers[0].Leat("channel", "declare", "s", "--kind", "stream", "--versioned")
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	for range 6 {
		writers.Go(func() {
			for ctx.Err() == nil {
				h.update(ctx, random, clients[random.IntN(2)].Load())
			}
		})
	}
	for kill := range killRounds(2, 20) {
		progress()
		brokers[kill%2].Stop(syscall.SIGKILL)
		serve(kill % 2)
	}
	progress()
	stop()
	writers.Wait()
	for key, calls := range h.byKey {
		require.True(t, porcupine.CheckOperations(keyModel, calls), "key %s: %+v", key, calls)
	}
	stale := porcupine.Operation{Input: keyCall{}, Call: h.clock.Add(1), Return: h.clock.Add(1)}
	require.False(t, porcupine.CheckOperations(keyModel, append(slices.Clip(h.byKey["0-0"]), stale)), "the model rejects a stale read")
	brokers[0].Leat("verify")
}

// The example runs, and its read model has exact totals although its processes are killed in the middle of their work.
func TestLedgerExample(t *testing.T) {
	t.Parallel()
	ledger := filepath.Join(t.TempDir(), "ledger")
	out, err := exec.CommandContext(t.Context(), "go", "build", "-o", ledger, "../../../../api/pubsub/examples/ledger").CombinedOutput()
	require.NoError(t, err, "%s", out)
	pool, database := dbtest.NewURL(t)
	broker := serveProcess(t, "--database-url", database, "--projections=false")
	out, err = exec.CommandContext(t.Context(), ledger, broker.URL, database).CombinedOutput()
	require.NoError(t, err, "%s", out)
	require.Equal(t, "balances: 30\nbalances_v2: 30\n", string(out))

	number := func(sql string, args ...any) (n int) {
		require.NoError(t, pool.QueryRow(t.Context(), sql, args...).Scan(&n))
		return n
	}
	project := func() *process { return clitest.Start(t, ledger, os.Environ(), "project", database) }
	workers, rounds := []*process{project(), project()}, killRounds(4, 100)
	for round := range rounds {
		next := number(`select next_offset from leat.point_cursors where name = 'balances'`)
		number(`select count(leat.append_messages('ledger', 'k' || n, array_fill('{"amount":1}'::text, '{100}'))) from generate_series(1, 10) n`)
		require.Equal(t, 1, number(`select leat.wait_for_point('ledger', 'balances', $1, '1 min')::integer`, next))
		require.Equal(t, -1, workers[round%2].Stop(syscall.SIGKILL))
		workers[round%2] = project()
	}
	require.Equal(t, 1, number(`select leat.wait_for_point('ledger', 'balances', $1, '5 min')::integer`, 2+1000*rounds))
	require.Equal(t, 10, number(`select count(*) from public.balances where balance = $1`, 100*rounds))
	broker.Leat("verify")
}
