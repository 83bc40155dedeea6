package amqp_test

import (
	"cmp"
	"flag"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api/internal/servertest"
)

var (
	rabbitmq     = flag.String("rabbitmq", "", "URL of a RabbitMQ: compare Leat with it")
	randomSeed   = flag.Uint64("rabbitmq.seed", 0, "seed of the random calls; 0 draws one")
	update       = flag.Bool("update", false, "write the answers of the RabbitMQ to testdata/rabbitmq")
	randomCalls  = flag.Int("rabbitmq.calls", 3000, "how many random calls")
	rabbitmqHTTP = flag.String("rabbitmq.http", "http://127.0.0.1:15672", "URL of its management API")
	onlyRounds   = flag.String("rabbitmq.rounds", "", "replay only these rounds of the seed, as in 10,19")
	shrinkFor    = flag.Duration("rabbitmq.shrink", 30*time.Second, "how long to shorten the calls that lead to a difference")
)

const (
	roundCalls     = 250
	maxDifferences = 10
)

// The same random calls get the same responses from RabbitMQ and Leat. Each round generates a new topology. make amqp
// runs it.
func TestRandomCallsLikeRabbitMQ(t *testing.T) {
	servertest.Periodic(t)
	if *rabbitmq == "" {
		t.Skip("needs a RabbitMQ: make amqp")
	}
	seed := cmp.Or(*randomSeed, rand.Uint64N(1_000_000))
	t.Logf("-rabbitmq.seed=%d -rabbitmq.calls=%d", seed, *randomCalls)
	t.Cleanup(http.DefaultClient.CloseIdleConnections) // RabbitMQ outlives the test, so close the connections to its management API
	b := start(t)
	var rounds, calls, differences, races atomic.Int64
	t.Cleanup(func() { t.Logf("%d calls, %d differences, %d races", calls.Load(), differences.Load(), races.Load()) })
	for _, vhost := range []string{"/", "a", "b b", "c/c", "d", "é"} {
		both := pairOf(b, vhost, strings.TrimPrefix(vhost+".x", "/.")) // queue x.plain in the first vhost and queue plain in the second compete for one name
		t.Run(vhost, func(t *testing.T) {
			t.Parallel()
			for differences.Load() < maxDifferences && calls.Load() < int64(*randomCalls) {
				number, ok := roundNumber(t, rounds.Add(1))
				if !ok {
					return
				}
				known, other := both.compare(t, newRound(rand.New(rand.NewPCG(seed, uint64(number)))).next)
				t.Logf("round %d ends at %d calls", number, calls.Add(int64(len(known))))
				if other == nil && *update && number == 1 {
					require.NoError(t, os.WriteFile("testdata/rabbitmq/random.txt", []byte(text(known)), 0o644))
				}
				if other == nil {
					continue
				}
				if again, got := both.compare(t, slowly(known)); got == nil {
					races.Add(1)
					t.Logf("round %d differs only without pauses: %s", number, difference(known, other))
				} else {
					differences.Add(1)
					t.Errorf("round %d: %s", number, difference(both.shrink(t, again, got)))
				}
			}
		})
	}
}

// roundNumber returns the number of the nth random test round to run, and whether there is one.
func roundNumber(t *testing.T, n int64) (int64, bool) {
	t.Helper()
	if *onlyRounds == "" {
		return n, true
	}
	list := strings.Split(*onlyRounds, ",")
	if n > int64(len(list)) {
		return 0, false
	}
	number, err := strconv.ParseInt(list[n-1], 10, 64)
	require.NoError(t, err)
	return number, true
}

func difference(known []responded, other resp) string {
	return fmt.Sprintf("RabbitMQ answers\n%sLeat answers\n%s", text(known), text([]responded{{known[len(known)-1].call, other}}))
}

// slowly replays calls with a pause before each of the last ten. Both brokers expire, dead-letter and deliver in the
// background, so without the pause a call could race with work that no client can observe.
func slowly(known []responded) func(*player) *call {
	next, left := each(known), len(known)
	return func(c *player) *call {
		if left--; left >= 0 && left < 10 {
			<-time.After(time.Second)
		}
		return next(c)
	}
}

// shrink minimizes a failing sequence, removing calls as long as the last response still differs.
func (p pair) shrink(t *testing.T, known []responded, other resp) ([]responded, resp) {
	t.Helper()
	began := time.Now()
	for size := len(known) / 2; size > 0; size /= 2 {
		for from := 0; from+size < len(known) && time.Since(began) < *shrinkFor; {
			if calls, got := p.compare(t, each(slices.Delete(slices.Clone(known), from, from+size))); got != nil {
				known, other = calls, got
			} else {
				from += size
			}
		}
	}
	return known, other
}
