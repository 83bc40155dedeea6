//go:build unix

package system

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
)

// The crowd is a load on so many channels at once that a broker uses its shared statements.
var (
	crowdQueues  = crowdNames("queue", 6)
	crowdStreams = crowdNames("stream", 10) // a broker divides its streams between two batches
)

// What the summary says about the shared statements.
const (
	sharedQueueWrites  = "shared writes to queues"
	sharedStreamWrites = "shared writes to streams"
	sharedClaims       = "shared claims"
)

func crowdNames(kind string, n int) (names []string) {
	for i := range n {
		names = append(names, fmt.Sprint("crowd-", kind, "-", i))
	}
	return names
}

func (t *torture) startCrowd(publishing, reading context.Context, publishers, readers *sync.WaitGroup) {
	t.Helper()
	channels := slices.Concat(crowdQueues, crowdStreams)
	senders := map[string]*publisher{}
	for _, name := range channels {
		spec := api.ChannelSpec{Policy: torturePolicy()}
		if slices.Contains(crowdStreams, name) {
			spec = api.ChannelSpec{Kind: "stream"}
		}
		_, err := t.clients[0].DeclareChannel(t.Context(), name, spec)
		require.NoError(t, err)
		senders[name] = &publisher{torture: t, name: name, r: t.random(name)}
	}
	publishers.Go(func() {
		t.inBursts(publishing, "crowd publish", channels, func(c *client.Client, channel string, r *rand.Rand) {
			senders[channel].byHTTP(c, channel, 1+r.IntN(2))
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
    select e.xmin::text as transaction, e.cmin::text as command, e.at, e.kind, e.channel_id, c.mode
    from leat.events e
    join leat.channels c on c.id = e.channel_id and c.name like 'crowd-%'
), writes as (
    select mode from crowd where kind = 'message.published' group by transaction, at, mode having count(distinct channel_id) > 1
), claims as (
    select from crowd
    where kind = 'message.delivered' and command <> '0' and transaction not in (select transaction from crowd where kind = 'message.published')
    group by transaction, command
    having count(distinct channel_id) > 1
)
select count(*) filter (where mode = 'standard'), count(*) filter (where mode = 'stream'), (select count(*) from claims) from writes`

func (t *torture) countSharedStatements() {
	t.Helper()
	var queueWrites, streamWrites, claims int
	require.NoError(t, t.pool.QueryRow(t.Context(), sharedStatementsSQL).Scan(&queueWrites, &streamWrites, &claims))
	t.count(sharedQueueWrites, queueWrites)
	t.count(sharedStreamWrites, streamWrites)
	t.count(sharedClaims, claims)
}
