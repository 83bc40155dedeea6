package commands_test

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/migrations/dbtest"
)

// Polls that wait at many empty queues cost one statement a second together. This statement
// finds messages that came without a wake-up. It also notices deleted queues.
func TestOneLookForAllQueues_Long(t *testing.T) {
	t.Parallel()
	b, counter := traced(t)
	const queues = 100
	found := make(chan string, queues)
	for i := range queues {
		b.declare(fmt.Sprint("q", i), []string{spec.Standard, spec.FIFO}[i%2], commands.PolicyPatch{})
	}
	for i := range queues {
		queue := fmt.Sprint("q", i)
		go func() {
			got, err := b.Poll(ctx, commands.PollRequest{Queue: queue, Max: 1, Wait: time.Minute})
			if refused, ok := errors.AsType[*domain.Error](err); ok {
				found <- queue + " " + string(refused.Code)
				return
			}
			assert.NoError(t, err)
			assert.Len(t, got, 1)
			found <- queue
		}()
	}
	b.waitWaitingFor(queues)
	// Retry, because on a busy machine the shared check of all queues can be so slow that each queue is polled
	// separately for a while.
	require.Eventually(t, func() bool {
		claims, looks := counter.claims.Load(), counter.looks.Load()
		require.Eventually(t, func() bool {
			_, err := b.pool.Exec(ctx, `select nextval('leat.position_seq')`) // fake log activity, since the periodic check is skipped while the log is idle
			return assert.NoError(t, err) && counter.looks.Load() >= looks+3
		}, timeout, 50*time.Millisecond)
		return counter.claims.Load()-claims < queues // polling each queue separately would take 3 queries per queue
	}, timeout, time.Millisecond)

	for i := range queues - 2 {
		_, err := b.pool.Exec(ctx, `select leat.publish($1, 'x'::bytea, 'k')`, fmt.Sprint("q", i))
		require.NoError(t, err)
	}
	for i := queues - 2; i < queues; i++ {
		_, err := b.pool.Exec(ctx, `select leat_core.delete_channel($1, false, '')`, fmt.Sprint("q", i))
		require.NoError(t, err)
	}
	gone := 0
	for range queues {
		if queue := <-found; len(queue) > len("q99") {
			require.Contains(t, queue, " channel_not_found")
			gone++
		}
	}
	require.Equal(t, 2, gone)
}

// narrowLooks counts the fallback checks that cover a single queue.
type narrowLooks struct {
	statementCounter
	n atomic.Int64
}

func (l *narrowLooks) TraceBatchStart(ctx context.Context, _ *pgx.Conn, data pgx.TraceBatchStartData) context.Context {
	for _, q := range data.Batch.QueuedQueries {
		if q.SQL == commands.LookSQL && reflect.ValueOf(q.Arguments[0]).Len() == 1 {
			l.n.Add(1)
		}
	}
	return ctx
}

// When SQL publishers are too busy to send notifications, the broker checks for messages more often. Those extra checks
// skip idle queues.
func TestFrequentLooksFollowTheLog(t *testing.T) {
	t.Parallel()
	_, address := dbtest.NewURL(t)
	config, err := pgxpool.ParseConfig(address)
	require.NoError(t, err)
	looks := &narrowLooks{}
	config.ConnConfig.Tracer = looks
	pool, err := pgxpool.NewWithConfig(ctx, config)
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	notifier := eventstore.NewNotifier(eventstore.NotifierConfig{URL: address, CrowdLasts: time.Hour})
	b := serve(t, pool, commands.Config{Notifier: notifier})
	running, stop := context.WithCancel(ctx)
	var parts sync.WaitGroup
	defer parts.Wait()
	defer stop()
	parts.Go(func() { assert.NoError(t, notifier.Run(running)) })
	const queues = 12
	var got atomic.Int64
	for i := range queues {
		queue := b.declare(fmt.Sprint("q", i), spec.Standard, commands.PolicyPatch{}).Name
		parts.Go(func() {
			for running.Err() == nil {
				messages, _ := b.Poll(running, commands.PollRequest{Queue: queue, Max: 1, Wait: time.Minute, Lease: time.Hour})
				got.Add(int64(len(messages)))
			}
		})
	}
	b.waitWaitingFor(queues)
	require.Eventually(t, func() bool {
		_, err := pool.Exec(ctx, `select pg_notify('leat', (1000 + n)::text) from generate_series(1, 50) n`)
		return assert.NoError(t, err) && texts(t, pool, `select count(*)::text from leat.brokers where looks`)[0] == "1"
	}, timeout, time.Millisecond)
	// Repeat, since the periodic check of all queues may find the message first. After slow scans, so few queues may be
	// left in the check for some seconds that it always covers all of them.
	deadline := time.Now().Add(timeout)
	for sent := int64(1); looks.n.Load() == 0; sent++ {
		require.True(t, time.Now().Before(deadline), "no check covered a single queue")
		_, err := pool.Exec(ctx, `select leat.publish('q3', 'x')`)
		require.NoError(t, err)
		require.Eventually(t, func() bool { return got.Load() == sent }, timeout, time.Millisecond)
	}
}

// When many queues are scanned at once, each scan waits for a connection. That wait must not count as scan time,
// because a slow queue is dropped from the shared check and polled separately.
func TestWaitingForAConnectionIsNoSearch(t *testing.T) {
	t.Parallel()
	b := setup(t)
	queue := b.declare("q", spec.Standard, commands.PolicyPatch{})
	release := b.HoldClaims()
	done := make(chan error, 1)
	go func() {
		_, err := b.Poll(ctx, commands.PollRequest{Queue: "q", Max: 1})
		done <- err
	}()
	require.Eventually(t, func() bool { return b.InLine() == 1 }, timeout, time.Millisecond)
	const held = 3 * time.Second
	<-time.After(held)
	release()
	require.NoError(t, <-done)
	b.stop()
	require.Less(t, b.Took(queue.ID), held)
}
