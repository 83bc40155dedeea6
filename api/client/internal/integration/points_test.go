package integration_test

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/eventstore"
	"leat/eventstore/domain"
)

func TestPoints(t *testing.T) {
	t.Parallel()
	c := setup(t)
	ctx := t.Context()
	stream, err := c.DeclareChannel(ctx, "s", api.ChannelSpec{Kind: "stream"})
	require.NoError(t, err)
	_, err = c.PublishBatch(ctx, "s", client.Batch{Messages: slices.Repeat([]api.Message{{Payload: []byte("1")}}, 3)})
	require.NoError(t, err)

	point, err := c.DeclarePoint(ctx, "s", "p", api.PointSpec{From: "earliest", Epoch: stream.Epoch})
	require.NoError(t, err)
	require.EqualValues(t, 3, point.Lag)
	last := domain.Offset(1)
	point, err = c.CommitPoint(ctx, "s", "p", api.PointCommit{Epoch: stream.Epoch, Offset: &last})
	require.NoError(t, err)
	require.EqualValues(t, 2, point.Next)
	point, err = c.ResetPoint(ctx, "s", "p", api.PointStart{From: "2"})
	require.NoError(t, err)
	require.EqualValues(t, 2, point.Next)
	page, err := c.Points(ctx, "s")
	require.NoError(t, err)
	require.Len(t, page.Points, 1)

	last = 0
	_, err = c.CommitPoint(ctx, "s", "p", api.PointCommit{Offset: &last})
	p, ok := errors.AsType[*api.Problem](err)
	require.True(t, ok, "%v", err)
	require.NoError(t, c.DeletePoint(ctx, "s", "p"))
	require.Equal(t, domain.CommitBehind, p.Code)
	require.Equal(t, &api.StreamPosition{Epoch: stream.Epoch, Offset: 2}, p.Resume)
	_, err = c.Point(ctx, "s", "p")
	require.ErrorContains(t, err, "point_not_found")
}

// A subscription survives when its old, dropped connection reaches the broker after the new one and takes over the
// replication point.
func TestSubscribeAfterLateConnection(t *testing.T) {
	t.Parallel()
	c := setup(t)
	ctx := t.Context()
	_, err := c.DeclareChannel(ctx, "s", api.ChannelSpec{Kind: "stream"})
	require.NoError(t, err)
	members, got := make(chan string, 10), make(chan client.Message, 10)
	config := client.SubscribeConfig{Point: "p", OnSubscribed: func(f api.SubscribedFrame) { members <- f.Member }}
	ended := make(chan error, 1)
	go func() {
		ended <- c.Subscribe(ctx, "s", config, func(_ context.Context, m client.Message) error { got <- m; return client.ErrStop })
	}()
	member := <-members

	// The late connection stays open until the subscription has taken the point back.
	late, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	err = c.Subscribe(late, "s", client.SubscribeConfig{Point: "p", Member: member}, func(context.Context, client.Message) error { return nil })
	require.ErrorContains(t, err, "point_taken")
	require.Equal(t, member, <-members, "it has connected again")
	_, err = c.Publish(ctx, "s", api.Message{Payload: []byte("1")})
	require.NoError(t, err)
	<-got
	require.NoError(t, <-ended)
}

// A subscription acks each message, but the broker batches these acks into few offset commits. It flushes them when a
// client waits for the replication point, and when the subscription ends.
func TestAutomaticCommitsAreFew(t *testing.T) {
	t.Parallel()
	c := setup(t)
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	_, err := c.DeclareChannel(ctx, "s", api.ChannelSpec{Kind: "stream"})
	require.NoError(t, err)
	handled, ended := make(chan struct{}), make(chan error, 1)
	go func() {
		ended <- c.Subscribe(ctx, "s", client.SubscribeConfig{Point: "p", From: "earliest"},
			func(context.Context, client.Message) error { handled <- struct{}{}; return nil })
	}()
	publish := func() domain.MessageID {
		published, err := c.Publish(ctx, "s", api.Message{Payload: []byte("1")})
		require.NoError(t, err)
		<-handled
		return published.MessageID
	}
	began := time.Now()
	for range 30 {
		publish()
	}
	commits, err := c.Events(ctx, client.EventsFilter{Kinds: []domain.Kind{eventstore.PointCommitted}})
	require.NoError(t, err)
	require.LessOrEqual(t, len(commits.Events), 2+int(time.Since(began).Seconds()))

	_, err = c.WaitForFlow(ctx, publish(), time.Minute)
	require.NoError(t, err)
	publish()
	stop()
	require.NoError(t, <-ended)
	point, err := c.Point(t.Context(), "s", "p")
	require.NoError(t, err)
	require.EqualValues(t, 32, point.Next)
}
