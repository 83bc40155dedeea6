package cli

import (
	"context"
	"encoding/json"
	"math/rand/v2"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"leat/api"
	"leat/api/client"
	"leat/api/client/projection"
)

// The contenders of the entityScenarios.
const (
	withCache, withoutCache = "with the cache", "no cache"
	inBatches, singly       = "batch handler", "single messages"
)

var entityScenarios = []scenario{
	{
		workload{"command-cached", "a command on a cached entity, 8 writers (Message DB's users can cache too)", eightWriters},
		0, func(a *arena, l *benchRun, on *contestant, way string) func() { return a.runCommands(l, on, way, 1) },
		[]comparison{
			{"command-cached", withCache, "messagedb", throughput, 1.5},
			{"command-cached", withoutCache, withoutCache + "-release", throughput, noRegression},
		},
	},
	{
		workload{"command-spread", "a command on an entity, keys spread over four caches", eightWriters},
		0, func(a *arena, l *benchRun, on *contestant, way string) func() { return a.runCommands(l, on, way, 4) },
		[]comparison{{"command-spread", withCache, withoutCache, throughput, 0.9}},
	},
	{
		// The projector is part of the client. That of the last release had only the handler for single messages.
		workload{"far-stream-projector", "a projector, a row for each message", benchConfig{subcommand: benchConsume, workers: 1, batchSize: 100, messageCount: 5000}},
		usualCommit, (*arena).project,
		[]comparison{{"far-stream-projector", inBatches, singly, throughput, 5}},
	},
}

var eightWriters = benchConfig{subcommand: benchPublish, workers: 8, batchSize: 1}

// runCommands runs the commands of the workload command-8 through update. Each goes to a random one of some caches, as
// behind a load balancer in front of so many processes.
func (a *arena) runCommands(l *benchRun, on *contestant, way string, processes int) (remove func()) {
	if way == "messagedb" {
		return a.overMessageDB(l, on, "command-8")
	}
	remove = a.overHTTP(l, on, "http", "command-8")
	a.withEntities(l, "command-8", nil) // for the keys' first events
	fold := func(state string, event api.StreamMessage) (string, error) {
		err := json.Unmarshal(event.Bytes(), &state)
		return state, err
	}
	caches := make([]*client.EntityCache[string], processes)
	update := func(ctx context.Context, process, key int, messages []api.Message) (err error) {
		if way == withCache {
			_, err = caches[process].Update(ctx, l.channel, strconv.Itoa(key), client.UpdateConfig{}, func(string) ([]api.Message, error) { return messages, nil })
			return err
		}
		_, err = on.http.Update(ctx, l.channel, strconv.Itoa(key), func(history api.KeyPage) (_ []api.Message, err error) {
			for i, state := 0, ""; err == nil && i < len(history.Messages); i++ {
				state, err = fold(state, history.Messages[i])
			}
			return messages, err
		})
		return err
	}
	free := make(chan int, entityKeys) // a key has one writer at a time
	for key := range entityKeys / processes {
		free <- key
	}
	for process := range caches {
		var err error
		caches[process], err = client.NewEntityCache(on.http, client.EntityCacheConfig[string]{Fold: fold})
		require.NoError(a.b, err)
	}
	l.send = func(ctx context.Context, messages []api.Message) error {
		key := <-free
		defer func() { free <- key }()
		return update(ctx, rand.IntN(processes), key, messages)
	}
	// A turn is too short to reach the steady state, in which each cache has met its keys and their other writers.
	var warming errgroup.Group
	warming.SetLimit(l.workers)
	for range processes * entityKeys {
		message := typicalMessage()
		message.Payload = benchPayload(time.Now(), l.payloadSize)
		warming.Go(func() error { return l.send(a.b.Context(), []api.Message{message}) })
	}
	require.NoError(a.b, warming.Wait())
	return remove
}

// project catches up with a stream. Both handlers run the same statements, and that for batches sends them together.
func (a *arena) project(l *benchRun, on *contestant, way string) (remove func()) {
	a.createOrders(on)
	l.broker = on.http
	_, err := on.http.DeclareChannel(a.b.Context(), l.channel, api.ChannelSpec{Kind: "stream"})
	require.NoError(a.b, err)
	insert := func(ctx context.Context, tx pgx.Tx, messages []client.Message) error {
		var batch pgx.Batch
		for _, m := range messages {
			batch.Queue(insertOrderSQL, m.Bytes())
		}
		defer l.consumeCounter.recordSuccess(len(messages))
		return tx.SendBatch(ctx, &batch).Close()
	}
	l.runConsumer = func(ctx context.Context, connected func()) {
		connected()
		config := projection.Config{Stream: l.channel, Point: "orders", MaxBatch: l.batchSize}
		if way == inBatches {
			l.consumeCounter.recordFailure(ctx, projection.RunBatches(ctx, on.http, on.pool, config, insert))
			return
		}
		l.consumeCounter.recordFailure(ctx, projection.Run(ctx, on.http, on.pool, config, func(ctx context.Context, tx pgx.Tx, m client.Message) error {
			return insert(ctx, tx, []client.Message{m})
		}))
	}
	return func() { require.NoError(a.b, on.http.DeleteChannel(a.b.Context(), l.channel, true)) }
}
