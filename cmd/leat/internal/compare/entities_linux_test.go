package compare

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
	"leat/cmd/leat/internal/bench"
)

// The contenders of the entityScenarios.
const (
	withCache, withoutCache = "with the cache", "no cache"
	inBatches, singly       = "batch handler", "single messages"
)

var entityScenarios = []scenario{
	{
		workload{"command-cached", "a command on a cached entity, 8 writers (Message DB's users can cache too)", eightWriters},
		0, commandsOf("command-8", 1),
		[]comparison{
			{"command-cached", withCache, "messagedb", throughput, 1.5},
			{"command-cached", withCache, withCache + "-release", throughput, noRegression},
			{"command-cached", withoutCache, withoutCache + "-release", throughput, noRegression},
		},
	},
	{
		workload{"command-spread", "a command on an entity, keys spread over four caches", eightWriters},
		0, commandsOf("command-8", 4),
		[]comparison{{"command-spread", withCache, withoutCache, throughput, 0.9}},
	},
	{
		workload{longEntities, "a command on an entity, with a cache and two copies", eightWriters},
		0, commandsOf(longEntities, 2),
		[]comparison{{longEntities, withCache, "messagedb", throughput, 2}},
	},
	{
		workload{"far-stream-projector", "a projector, a row for each message", bench.Config{Subcommand: bench.Consume, Workers: 1, BatchSize: 100, MessageCount: 5000}},
		usualCommit, (*arena).project,
		[]comparison{
			{"far-stream-projector", inBatches, singly, throughput, 5},
			{"far-stream-projector", inBatches, inBatches + "-release", throughput, noRegression},
		},
	},
}

var eightWriters = bench.Config{Subcommand: bench.Publish, Workers: 8, BatchSize: 1}

func commandsOf(workload string, processes int) func(*arena, *bench.Run, *contestant, string) func() {
	return func(a *arena, l *bench.Run, on *contestant, way string) func() {
		return a.runCommands(l, on, way, workload, processes)
	}
}

// runCommands runs the commands of a workload through update. Each goes to a random one of some caches, as
// behind a load balancer in front of so many processes.
func (a *arena) runCommands(l *bench.Run, on *contestant, way, workload string, processes int) (remove func()) {
	if way == "messagedb" {
		return a.overMessageDB(l, on, workload)
	}
	remove = a.overHTTP(l, on, "http", workload)
	a.withEntities(l, workload, nil) // for the keys' first events
	fold := func(state string, event api.StreamMessage) (string, error) {
		err := json.Unmarshal(event.Bytes(), &state)
		return state, err
	}
	caches := make([]*client.EntityCache[string], processes)
	update := func(ctx context.Context, process, key int, messages []api.Message) (err error) {
		if way == withCache {
			_, err = caches[process].Update(ctx, l.Channel, strconv.Itoa(key), client.UpdateConfig{}, func(string) ([]api.Message, error) { return messages, nil })
			return err
		}
		_, err = on.http.Update(ctx, l.Channel, strconv.Itoa(key), func(history api.KeyPage) (_ []api.Message, err error) {
			for i, state := 0, ""; err == nil && i < len(history.Messages); i++ {
				state, err = fold(state, history.Messages[i])
			}
			return messages, err
		})
		return err
	}
	keys, _ := entitiesOf(workload)
	free := make(chan int, keys) // a key has one writer at a time
	for key := range min(keys, entityKeys/processes) {
		free <- key
	}
	for process := range caches {
		var err error
		caches[process], err = client.NewEntityCache(on.http, client.EntityCacheConfig[string]{Fold: fold})
		require.NoError(a.b, err)
	}
	l.Send = func(ctx context.Context, messages []api.Message) error {
		key := <-free
		defer func() { free <- key }()
		return update(ctx, rand.IntN(processes), key, messages)
	}
	// A turn is too short to reach the steady state, in which each cache has met its keys and their other writers.
	var warming errgroup.Group
	warming.SetLimit(l.Workers)
	for range processes * entityKeys {
		message := bench.TypicalMessage()
		message.Payload = bench.Payload(time.Now(), l.PayloadSize)
		warming.Go(func() error { return l.Send(a.b.Context(), []api.Message{message}) })
	}
	require.NoError(a.b, warming.Wait())
	return remove
}

// project catches up with a stream. Both handlers run the same statements, and that for batches sends them together.
func (a *arena) project(l *bench.Run, on *contestant, way string) (remove func()) {
	a.createOrders(on)
	l.Broker = on.http
	_, err := on.http.DeclareChannel(a.b.Context(), l.Channel, api.ChannelSpec{Kind: "stream"})
	require.NoError(a.b, err)
	insert := func(ctx context.Context, tx pgx.Tx, messages []client.Message) error {
		var batch pgx.Batch
		for _, m := range messages {
			batch.Queue(insertOrderSQL, m.Bytes())
		}
		defer l.ConsumeCounter.RecordSuccess(len(messages))
		return tx.SendBatch(ctx, &batch).Close()
	}
	l.RunConsumer = func(ctx context.Context, connected func()) {
		connected()
		config := projection.Config{Stream: l.Channel, Point: "orders", MaxBatch: l.BatchSize}
		if way == inBatches {
			l.ConsumeCounter.RecordFailure(ctx, projection.RunBatches(ctx, on.http, on.pool, config, insert))
			return
		}
		l.ConsumeCounter.RecordFailure(ctx, projection.Run(ctx, on.http, on.pool, config, func(ctx context.Context, tx pgx.Tx, m client.Message) error {
			return insert(ctx, tx, []client.Message{m})
		}))
	}
	return func() { require.NoError(a.b, on.http.DeleteChannel(a.b.Context(), l.Channel, true)) }
}
