package integration_test

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
)

// A reader with a filter becomes a member of a group. It keeps all its keys until the handler from before the split has
// returned, because it cannot know in which partition that message is now.
func TestSubscriberFollowsASplit_Long(t *testing.T) {
	t.Parallel()
	g := newGroup(t)
	_, err := g.DeclarePoint(t.Context(), "s", "g", api.PointSpec{Match: &api.Match{Pattern: new("*")}})
	require.NoError(t, err)
	g.publish()

	ctx, stop := context.WithTimeout(t.Context(), time.Minute)
	var running sync.WaitGroup
	defer running.Wait()
	defer stop()
	handling, finish, assigned := make(chan struct{}), make(chan struct{}), make(chan int, 16)
	pause := sync.OnceFunc(func() {
		close(handling)
		<-finish
	})
	release := sync.OnceFunc(func() { close(finish) })
	defer release()
	running.Go(func() {
		config := client.SubscribeConfig{Point: "g", Partitions: 1, OnAssigned: func(partitions []int) { assigned <- len(partitions) }}
		assert.NoError(t, g.Subscribe(ctx, "s", config, func(_ context.Context, m client.Message) error {
			pause()
			g.handle(&groupMember{}, m)
			return nil
		}))
	})
	<-handling
	_, err = g.AlterPoint(ctx, "s", "g", api.PointPatch{Partitions: new(groupPartitions)})
	require.NoError(t, err)
	require.Equal(t, groupPartitions, <-assigned)
	g.join("second")
	require.Equal(t, groupPartitions/2, <-assigned)
	require.Never(t, func() bool {
		point, err := g.Point(ctx, "s", "g")
		return err == nil && len(point.Members) > 1
	}, 200*time.Millisecond, 20*time.Millisecond)

	release()
	require.Eventually(t, func() bool {
		point, err := g.Point(ctx, "s", "g")
		return err == nil && len(point.Members) == 2 && int(point.Next) == g.published
	}, time.Minute, 20*time.Millisecond)
	g.mu.Lock()
	defer g.mu.Unlock()
	require.Len(t, g.handled, g.published)
}

// newGroupWithOneAttempt returns a stream with messages, and a point that stops at the first failure.
func newGroupWithOneAttempt(t *testing.T) *group {
	t.Helper()
	g := newGroup(t)
	g.publish()
	_, err := g.DeclarePoint(t.Context(), "s", "g", api.PointSpec{From: "earliest"})
	require.NoError(t, err)
	_, err = g.AlterPoint(t.Context(), "s", "g", api.PointPatch{MaxAttempts: new(1)})
	require.NoError(t, err)
	return g
}

func TestErrorNamesTheFailedOffset(t *testing.T) {
	t.Parallel()
	g := newGroupWithOneAttempt(t)
	poison := errors.New("poison")
	err := g.SubscribeBatches(t.Context(), "s", client.SubscribeConfig{Point: "g", ReportFailures: true}, func(_ context.Context, batch []client.Message) error {
		if slices.ContainsFunc(batch, func(m client.Message) bool { return m.Offset == 7 }) {
			return poison
		}
		return nil
	})
	require.ErrorIs(t, err, poison)
	require.EqualError(t, err, "handle offset 7: poison")
}

// unpropagated is a context whose cancellation has yet to reach the contexts that are derived from it.
type unpropagated struct {
	done <-chan struct{}
	err  func() error
}

func (c unpropagated) Done() <-chan struct{}      { return c.done }
func (c unpropagated) Err() error                 { return c.err() }
func (unpropagated) Deadline() (time.Time, bool)  { return time.Time{}, false }
func (unpropagated) Value(any) any                { return nil }
func (unpropagated) AfterFunc(func()) func() bool { return func() bool { return true } }

func TestShutdownCountsNoAttempt(t *testing.T) {
	t.Parallel()
	g := newGroupWithOneAttempt(t)
	ctx, shutDown := context.WithCancel(t.Context())
	defer shutDown()
	interrupted := errors.New("interrupted")
	err := g.Subscribe(unpropagated{ctx.Done(), ctx.Err}, "s", client.SubscribeConfig{Point: "g", ReportFailures: true}, func(context.Context, client.Message) error {
		shutDown()
		return interrupted
	})
	require.ErrorIs(t, err, interrupted)
	point, err := g.Point(t.Context(), "s", "g")
	require.NoError(t, err)
	require.Empty(t, point.Paused)
	require.Zero(t, point.Next)
}

func TestRetriesKeepTheOrderOfAReorderedBatch(t *testing.T) {
	t.Parallel()
	g := newGroupWithOneAttempt(t)
	var retried []int
	err := g.SubscribeBatches(t.Context(), "s", client.SubscribeConfig{Point: "g", ReportFailures: true}, func(_ context.Context, batch []client.Message) error {
		slices.Reverse(batch)
		if len(batch) > 1 || batch[0].Offset == 3 {
			return errors.New("poison")
		}
		retried = append(retried, int(batch[0].Offset))
		return nil
	})
	require.EqualError(t, err, "handle offset 3: poison")
	require.Equal(t, []int{0, 1, 2}, retried)
}
