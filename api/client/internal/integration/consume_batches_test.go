package integration_test

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
)

// A batch has the messages of a FIFO key in order, and no other handler has messages of the
// key. One result holds for the whole batch, or a BatchError has one for each message.
func TestConsumeBatches(t *testing.T) {
	t.Parallel()
	const messages = 600
	c := connect(t, startBroker(t))
	_, err := c.DeclareChannel(t.Context(), "q", api.ChannelSpec{Mode: "fifo", Policy: api.PolicyPatch{
		Retry: api.RetryPatch{BaseDelay: new(api.Duration(0)), MaxDelay: new(api.Duration(0))}, Circuit: api.CircuitPatch{Enabled: new(false)},
	}})
	require.NoError(t, err)
	var batch client.Batch
	for n := range messages {
		batch.Messages = append(batch.Messages, api.Message{Payload: fmt.Append(nil, n), RoutingKey: fmt.Sprint("key ", n%3)})
	}
	_, err = c.PublishBatch(t.Context(), "q", batch)
	require.NoError(t, err)

	ctx, stop := context.WithTimeout(t.Context(), time.Minute)
	defer stop()
	var (
		mu      sync.Mutex
		last    = map[string]int{}
		busy    = map[string]bool{}
		largest int
		done    int
	)
	bad := errors.New("not this one")
	err = c.ConsumeBatches(ctx, "q", client.ConsumeConfig{Concurrency: 2, MaxBatch: 50}, func(_ context.Context, batch []api.Delivery) error {
		mu.Lock()
		mine := map[string]bool{}
		for _, d := range batch {
			mine[d.RoutingKey] = true
		}
		for key := range mine {
			require.False(t, busy[key], "two handlers have messages of a key")
			busy[key] = true
		}
		mu.Unlock()
		runtime.Gosched()
		mu.Lock()
		defer mu.Unlock()
		for key := range mine {
			busy[key] = false
		}
		largest = max(largest, len(batch))
		results := make(client.BatchError, len(batch))
		for i, d := range batch {
			n := number(d)
			if n == 100 { // only this message is dead-lettered
				results[i] = client.DeadLetter(bad)
			} else {
				require.GreaterOrEqual(t, n, last[d.RoutingKey], "the order of a key")
			}
			last[d.RoutingKey] = n
		}
		if done += len(batch); done >= messages {
			stop()
		}
		return results
	})
	require.NoError(t, err)
	require.Equal(t, messages, done)
	require.Greater(t, largest, 1)
	require.LessOrEqual(t, largest, 50)
	dead, err := c.DeadLetters(t.Context(), "q", client.DeadLettersFilter{})
	require.NoError(t, err)
	require.Len(t, dead.DeadLetters, 1)
	require.Equal(t, "100", string(dead.DeadLetters[0].Bytes()))
	channel, err := c.Channel(t.Context(), "q")
	require.NoError(t, err)
	require.Zero(t, channel.Counts.Ready+channel.Counts.InFlight+channel.Counts.Delayed)
}
