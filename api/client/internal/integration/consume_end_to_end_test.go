package integration_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/api/internal/servertest"
	"leat/eventstore"
	"leat/eventstore/domain"
)

// work records the deliveries of queue "q" by their payloads, which are numbers.
type work struct {
	mu      sync.Mutex
	done    map[int]int       // the attempt that was successful
	refused map[int]time.Time // the earliest time for the next attempt
	early   []int             // messages that were redelivered before their retry delay was over
	ids     map[int]domain.MessageID
}

const (
	workMessages = 300
	workDelay    = 300 * time.Millisecond
	workLease    = 6 * time.Second // the queue's lease time while the slow message (workLong) is handled
	workLong     = 0               // payload of the message whose handler outlasts its lease
)

// handle fails for every tenth message once, and for another tenth permanently.
func (w *work) handle(ctx context.Context, d api.Delivery) error {
	n := number(d)
	if n == workLong && !w.long(ctx) {
		return context.Cause(ctx)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	switch {
	case n%10 == 3:
		return client.WithClass("customer", client.DeadLetter(fmt.Errorf("no customer %d", n)))
	case n%10 == 7 && d.Attempt == 1:
		w.refused[n] = time.Now()
		return client.RetryAfter(workDelay, errors.New("not yet"))
	case time.Since(w.refused[n]) < workDelay:
		w.early = append(w.early, n)
	}
	w.done[n], w.ids[n] = d.Attempt, d.MessageID
	return nil
}

// long simulates a handler that runs longer than the lease. It reports whether its context was still valid at the end.
func (*work) long(ctx context.Context) bool {
	select {
	case <-time.After(workLease + time.Second):
		return true
	case <-ctx.Done():
		return false
	}
}

func (w *work) handled() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return len(w.done)
}

// This test covers the whole path, from the client to the log. A nacked message is redelivered, but not too early. A
// rejected message becomes a dead letter with its reason. A slow handler keeps its lease. Broken connections lose no
// message.
func TestConsumeWhole(t *testing.T) {
	t.Parallel()
	servertest.Periodic(t)
	url := startBroker(t)
	direct, p := connect(t, url), newProxy(t, url)
	ctx := t.Context()
	_, err := direct.DeclareChannel(ctx, "q", api.ChannelSpec{Policy: api.PolicyPatch{Lease: new(api.Duration(time.Hour))}})
	require.NoError(t, err)
	publish := func(from, to int) (first domain.MessageID) {
		var r client.Batch
		for n := from; n < to; n++ {
			r.Messages = append(r.Messages, message(n))
		}
		result, err := direct.PublishBatch(ctx, "q", r)
		require.NoError(t, err)
		return result.Messages[0].MessageID
	}
	w := &work{done: map[int]int{}, ids: map[int]domain.MessageID{}, refused: map[int]time.Time{}}
	stop := consume(t, connect(t, p.url()), client.ConsumeConfig{Concurrency: 4}, w.handle)
	for from := 1; from < workMessages; from += 50 {
		publish(from, min(from+50, workMessages))
		require.Eventually(t, func() bool { return w.handled() > from/2 }, timeout, time.Millisecond)
		p.cut()
	}
	const dead = workMessages / 10
	require.Eventually(t, func() bool { return w.handled() == workMessages-dead-1 }, timeout, time.Millisecond)
	require.NoError(t, stop())

	// Shorten the lease only after the reconnects: on a busy machine, a short lease could expire during one.
	_, err = direct.AlterChannel(ctx, "q", api.ChannelPatch{Policy: api.PolicyPatch{Lease: new(api.Duration(workLease))}})
	require.NoError(t, err)
	stop = consume(t, direct, client.ConsumeConfig{Concurrency: 4}, w.handle)
	long := publish(workLong, workLong+1)
	require.Eventually(t, func() bool { return w.handled() == workMessages-dead }, timeout, time.Millisecond)
	require.NoError(t, stop())

	require.EventuallyWithT(t, func(t *assert.CollectT) { // the broker may notice the end of a connection late
		channel, err := direct.Channel(ctx, "q")
		require.NoError(t, err)
		require.Equal(t, &api.Counts{Dead: dead, Consumers: new(int64)}, channel.Counts)
	}, timeout, 10*time.Millisecond)
	page, err := direct.DeadLetters(ctx, "q", client.DeadLettersFilter{})
	require.NoError(t, err)
	require.Len(t, page.DeadLetters, dead)
	for _, d := range page.DeadLetters {
		require.Equal(t, fmt.Sprintf("no customer %s", d.Payload), d.Detail)
		require.Equal(t, "customer", d.ErrorClass)
	}
	require.Empty(t, w.early)
	for n, attempt := range w.done {
		want := 1
		if n%10 == 7 {
			want = 2
		}
		if want == attempt {
			continue
		}
		history, err := direct.History(ctx, w.ids[n])
		require.NoError(t, err)
		retried := 0
		for _, event := range history {
			if event.Kind == string(eventstore.MessageRetried) {
				retried++
				require.Regexp(t, "ConsumerLost|not yet", string(event.Data))
			}
		}
		require.Equal(t, retried+1, attempt, "%d: only a failure counts an attempt, or a loss while it is handled", n)
	}
	history, err := direct.History(ctx, long)
	require.NoError(t, err)
	kinds := map[string]int{}
	for _, event := range history {
		kinds[event.Kind]++
	}
	require.Equal(t, 1, kinds[string(eventstore.MessageDelivered)])
	require.Equal(t, 1, kinds[string(eventstore.MessageAcked)])
	require.Greater(t, kinds[string(eventstore.MessageExtended)], 1)
}
