//go:build unix

package system

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
)

// The crowd is a load on so many channels at once that a broker uses its shared statements. The summary counts those
// statements, and a round of faults on a single PostgreSQL fails if the load does not lead to them.
var (
	crowdPlainQueues   = crowdNames("queue", 6)
	crowdLimitedQueues = crowdNames("limited", 3) // have a limit, and other settings that the seed chooses
	crowdRandomQueues  = crowdNames("random", 2)  // have only what the seed chooses
	crowdStreams       = crowdNames("stream", 10) // a broker divides its streams between two batches

	crowdQueues   = slices.Concat(crowdPlainQueues, crowdLimitedQueues, crowdRandomQueues)
	crowdChannels = slices.Concat(crowdQueues, crowdStreams, []string{crowdExchange})
)

const crowdExchange = "crowd-exchange"

// What the summary says about the shared statements.
const (
	sharedQueueWrites   = "shared writes to queues"
	sharedStreamWrites  = "shared writes to streams"
	sharedLimitedWrites = "shared writes to queues with a limit"
	sharedClaims        = "shared claims"
)

func crowdNames(kind string, n int) (names []string) {
	for i := range n {
		names = append(names, fmt.Sprint("crowd-", kind, "-", i))
	}
	return names
}

func (t *torture) declareCrowd() {
	t.Helper()
	declare := func(name string, spec api.ChannelSpec) {
		_, err := t.clients[0].DeclareChannel(t.Context(), name, spec)
		require.NoError(t, err)
	}
	for _, name := range crowdPlainQueues {
		declare(name, api.ChannelSpec{Policy: torturePolicy()})
	}
	for i, name := range crowdLimitedQueues {
		policy := t.randomPolicy(name, false, true)
		policy.Limit.Overflow = &overflows[i] // each round has all three
		declare(name, api.ChannelSpec{Policy: policy})
	}
	for _, name := range crowdRandomQueues {
		declare(name, api.ChannelSpec{Policy: t.randomPolicy(name, false, false)})
	}
	for _, name := range crowdStreams {
		declare(name, api.ChannelSpec{Kind: "stream"})
	}
	t.declareExchange(crowdExchange)
}

func (t *torture) startCrowd(publishing, reading context.Context, publishers, readers *sync.WaitGroup) {
	t.Helper()
	t.declareCrowd()
	senders := map[string]*publisher{}
	for _, name := range crowdChannels {
		senders[name] = &publisher{torture: t, name: name, r: t.random(name)}
	}
	publishers.Go(func() {
		t.inBursts(publishing, "crowd publish", crowdChannels, func(c *client.Client, channel string, r *rand.Rand) {
			senders[channel].byHTTP(c, channel, 1+r.IntN(2), r.IntN(3) == 0)
		})
	})
	readers.Go(func() {
		t.inBursts(reading, "crowd poll", crowdQueues, func(c *client.Client, queue string, r *rand.Rand) {
			t.poll(reading, c, queue, r)
			if t.isCalm() {
				t.recover(reading, queue, r)
			}
		})
	})
}

// startBurst publishes with dedup IDs to all channels of the crowd at once, through one broker.
func (t *torture) startBurst(r *rand.Rand, burst *sync.WaitGroup) {
	c := t.any(r)
	for _, channel := range crowdChannels {
		p := &publisher{torture: t, r: branch(r), name: fmt.Sprint("burst", r.Uint64())}
		burst.Go(func() { p.byHTTP(c, channel, 1+p.r.IntN(2), true) })
	}
}

// inBursts keeps choosing a broker, and calls it for all the channels at once.
func (t *torture) inBursts(ctx context.Context, worker string, channels []string, call func(*client.Client, string, *rand.Rand)) {
	r := t.random(worker)
	for ctx.Err() == nil {
		c := t.any(r)
		var burst sync.WaitGroup
		for _, channel := range channels {
			r := branch(r)
			burst.Go(func() { call(c, channel, r) })
		}
		burst.Wait()
		t.pause(ctx, time.Duration(r.Int64N(int64(400*time.Millisecond))))
	}
}

// sharedStatementsSQL counts the statements that have appended events to several channels. The messages of a write have the same
// time. The deliveries of a claim have the same command ID, which a crash resets to 0, so some go uncounted.
const sharedStatementsSQL = `
with crowd as (
    select e.xmin::text as transaction, e.cmin::text as command, e.at, e.kind, e.channel_id, c.mode,
        c.limit_messages + c.limit_bytes > 0 as limited
    from leat.events e
    join leat.channels c on c.id = e.channel_id and c.name like 'crowd-%' and c.kind <> 'exchange'
), writes as (
    select bool_or(mode = 'standard' and not limited) as queues, bool_or(mode = 'stream') as streams, bool_or(limited) as limited
    from crowd
    where kind = 'message.published'
    group by transaction, at
    having count(distinct channel_id) > 1
), claims as (
    select from crowd
    where kind = 'message.delivered' and command <> '0' and transaction not in (select transaction from crowd where kind = 'message.published')
    group by transaction, command
    having count(distinct channel_id) > 1
)
select count(*) filter (where queues), count(*) filter (where streams), count(*) filter (where limited), (select count(*) from claims) from writes`

func (t *torture) sharedStatements() (map[string]int, error) {
	var queueWrites, streamWrites, limitedWrites, claims int
	err := t.pool.QueryRow(t.Context(), sharedStatementsSQL).Scan(&queueWrites, &streamWrites, &limitedWrites, &claims)
	return map[string]int{sharedQueueWrites: queueWrites, sharedStreamWrites: streamWrites, sharedLimitedWrites: limitedWrites, sharedClaims: claims}, err
}

// awaitSharedStatements keeps the load running until the log has every kind of shared statement. Usually it has by the end of the
// faults. But on a slow machine the brokers are down for most of that time, and each crash hides the claims before it.
func (t *torture) awaitSharedStatements() {
	t.Helper()
	require.EventuallyWithT(t, func(c *assert.CollectT) {
		counts, err := t.sharedStatements()
		require.NoError(c, err)
		for what, n := range counts {
			assert.Positive(c, n, what)
		}
	}, timeout, 250*time.Millisecond)
}

func (t *torture) countSharedStatements() {
	t.Helper()
	counts, err := t.sharedStatements()
	require.NoError(t, err)
	for what, n := range counts {
		t.count(what, n)
	}
}
