package commands_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
)

// A shutdown completes all waiting polls and running commands, and rejects new ones. No message stays leased to a
// consumer that has gone.
func TestStopAnswersEverybody(t *testing.T) {
	t.Parallel()
	periodic(t)
	b := setup(t)
	const queues = 5
	for i := range queues {
		b.declare(fmt.Sprint("q", i), spec.Standard, commands.PolicyPatch{Lease: new(time.Hour)})
	}
	var (
		wg     sync.WaitGroup
		mu     sync.Mutex
		stored int
		taken  int
	)
	ended := func(err error) {
		e := refusal(t, err)
		assert.Equal(t, domain.ShuttingDown, e.Code)
		assert.Positive(t, e.RetryAfter)
	}
	for i := range 10 * queues {
		queue := fmt.Sprint("q", i%queues)
		wg.Go(func() {
			for {
				got, err := b.Poll(ctx, commands.PollRequest{Queue: queue, Max: 3, Wait: timeout})
				if err != nil {
					ended(err)
					return
				}
				mu.Lock()
				taken += len(got)
				mu.Unlock()
			}
		})
		wg.Go(func() { // callers that give up at the same time as the stop
			for {
				short, cancel := context.WithTimeout(ctx, 5*time.Millisecond)
				_, err := b.Poll(short, commands.PollRequest{Queue: "q0", Max: 3, Wait: timeout, RoutingKeys: []string{"nobody"}})
				cancel()
				if !errors.Is(err, context.DeadlineExceeded) {
					ended(err)
					return
				}
			}
		})
		wg.Go(func() {
			for {
				_, err := b.Publish(ctx, commands.PublishRequest{Channel: queue, Messages: make([]commands.Message, 2)})
				if err != nil {
					ended(err)
					return
				}
				mu.Lock()
				stored += 2
				mu.Unlock()
			}
		})
	}
	require.Eventually(t, func() bool {
		mu.Lock()
		defer mu.Unlock()
		return taken > 500
	}, timeout, time.Millisecond)
	b.stop()
	finished(t, &wg)
	require.Equal(t, []string{fmt.Sprint(stored)}, texts(t, b.pool, `select count(*)::text from leat.queue_messages`))
	require.Equal(t, []string{fmt.Sprint(taken)}, texts(t, b.pool, `select count(*)::text from leat.queue_messages where state = 'in_flight'`))
	b.verify()
}

// Callers may cancel at any point of a shared ack and delivery transaction. None of their polls stays queued, so the
// broker can shut down.
func TestStopAfterCallersLeft(t *testing.T) {
	t.Parallel()
	periodic(t)
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	for i := range 200 {
		short, cancel := context.WithTimeout(ctx, time.Duration(i%40)*100*time.Microsecond)
		_, err := b.Poll(short, commands.PollRequest{Queue: "q", Max: 1})
		cancel()
		if err != nil {
			require.ErrorIs(t, err, context.DeadlineExceeded)
		}
	}
	require.Eventually(t, func() bool { return b.InLine() == 0 }, timeout, time.Millisecond)
	b.stop()
}

// A stop waits for running batches, even if their callers have left.
func TestStopWaitsForBatches(t *testing.T) {
	t.Parallel()
	periodic(t)
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	gate := begin(t, b.pool, `select pg_advisory_xact_lock(7)`)
	exec(t, b.pool, `create function leat.slow() returns trigger language plpgsql as $$ begin
			while not pg_try_advisory_xact_lock_shared(7) loop perform pg_sleep(0.02); end loop;
			perform pg_sleep(0.5);
			return new;
		end $$`)
	exec(t, b.pool, `create trigger slow before insert on leat.events for each row execute function leat.slow()`)
	gone, cancel := context.WithTimeout(ctx, timeout) // without a deadline, Publish would ignore the cancellation
	published := make(chan error)
	go func() {
		_, err := b.Publish(gone, commands.PublishRequest{Channel: "q", Messages: make([]commands.Message, 1)})
		published <- err
	}()
	require.Eventually(t, func() bool {
		return len(texts(t, b.pool, `select query from pg_stat_activity where datname = current_database() and wait_event = 'PgSleep'`)) > 0
	}, timeout, time.Millisecond)
	cancel()
	require.ErrorIs(t, <-published, context.Canceled)
	require.NoError(t, gate.Rollback(ctx))
	b.stop()
	require.Equal(t, "ready:1", b.states("q"))
}
