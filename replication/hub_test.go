package replication_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/eventstore/domain"
	"leat/replication"
)

// Without a WAL tail, the hub polls the log table after each Poke, and every second.
func TestHubWithoutTail(t *testing.T) {
	t.Parallel()
	hub, s := hubOn(t)
	s.append(3)
	early := read(t, s.subscribe(hub, domain.SubscribeRequest{Start: domain.Start{Kind: domain.StartEarliest}}))
	late := read(t, s.subscribe(hub, domain.SubscribeRequest{}))
	require.Equal(t, domain.Subscribed{
		Stream: "s", Next: domain.StreamPosition{Epoch: s.epoch, Offset: 3}, End: 3,
	}, late.sub.Subscribed())
	early.until(3)
	s.append(2)
	hub.Poke(s.channel)
	early.until(5)
	late.until(5)
	s.append(2)
	early.until(7)
	late.until(7)
	s.copies(3)
	s.append(1)
	early.until(11)
	late.until(11)
}

// With a tail, the hub reads only earlier messages from the table.
func TestHubWithTail(t *testing.T) {
	t.Parallel()
	hub, s := hubOn(t)
	hub.Live()
	s.append(3)
	early := read(t, s.subscribe(hub, domain.SubscribeRequest{Start: domain.Start{Kind: domain.StartEarliest}}))
	early.until(3)
	late := read(t, s.subscribe(hub, domain.SubscribeRequest{}))
	s.tell(hub, 3, 2) // the table does not have these messages
	early.until(5)
	late.until(5)
	s.tell(hub, 3, 2) // the same messages again
	s.tell(hub, 5, 1)
	early.until(6)
}

// The WAL has no payloads for routed copies, so the hub reads them from the log table, once for all subscribers.
func TestHubBatchOfTail(t *testing.T) {
	t.Parallel()
	hub, s := hubOn(t)
	hub.Live()
	a, b := read(t, s.subscribe(hub, domain.SubscribeRequest{})), read(t, s.subscribe(hub, domain.SubscribeRequest{}))
	s.append(1)
	s.copies(5)
	s.append(1)
	s.tell(hub, 0, 1)
	hub.Batch(s.channel, 1, 5)
	s.tell(hub, 6, 1)
	a.until(7)
	b.until(7)
}

func TestSubscribeStarts(t *testing.T) {
	t.Parallel()
	hub, s := hubOn(t)
	s.append(10)
	s.trim(4)
	position := func(n domain.Offset) *domain.StreamPosition {
		return &domain.StreamPosition{Epoch: s.epoch, Offset: n}
	}
	for name, test := range map[string]struct {
		start domain.Start
		next  domain.Offset
	}{
		"latest":   {domain.Start{}, 10},
		"earliest": {domain.Start{Kind: domain.StartEarliest}, 4},
		"offset":   {from(7), 7},
		"first":    {from(4), 4},
		"end":      {from(10), 10},
		"epoch":    {domain.Start{Kind: domain.StartOffset, Offset: 7, Epoch: s.epoch}, 7},
		"time":     {domain.Start{Kind: domain.StartTime}, 4},
	} {
		sub := s.subscribe(hub, domain.SubscribeRequest{Start: test.start})
		require.Equal(t, domain.Subscribed{Stream: "s", Next: *position(test.next), First: 4, End: 10}, sub.Subscribed(), name)
	}
	for _, test := range []struct {
		request domain.SubscribeRequest
		code    domain.Code
		resume  *domain.StreamPosition
	}{
		{domain.SubscribeRequest{Start: from(3)}, domain.OffsetGone, position(4)},
		{domain.SubscribeRequest{Start: from(11)}, domain.OffsetAhead, position(10)},
		{domain.SubscribeRequest{Start: domain.Start{Epoch: s.epoch + 1}}, domain.EpochChanged, position(4)},
		{domain.SubscribeRequest{Stream: "none"}, domain.ChannelNotFound, nil},
		{domain.SubscribeRequest{Window: -1}, domain.InvalidField, nil},
		{domain.SubscribeRequest{Pattern: "\xff"}, domain.InvalidField, nil},
	} {
		if test.request.Stream == "" {
			test.request.Stream = "s"
		}
		_, err := hub.Subscribe(ctx, test.request)
		requireCode(t, err, test.code, test.resume)
	}
}

// A subscriber soon learns that its position has moved over messages that do not match, and
// not only with the next heartbeat. It can commit this position, so that retention does not
// overtake its point.
func TestSkippedMessagesAreProgress(t *testing.T) {
	t.Parallel()
	hub, s := hubOn(t)
	sub := s.subscribe(hub, domain.SubscribeRequest{Start: from(0), Pattern: "nobody.has.this"})
	s.append(5)
	within, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	for next := domain.Offset(0); next < 5; {
		batch, err := sub.Next(within, time.Hour)
		require.NoError(t, err)
		require.Empty(t, batch.Messages)
		next = batch.Next.Offset
	}
}

func TestSubscriptionPattern(t *testing.T) {
	t.Parallel()
	hub, s := hubOn(t)
	hub.Live()
	s.append(8)
	sub := s.subscribe(hub, domain.SubscribeRequest{Start: from(0), Pattern: "a.*"})
	var got []domain.Offset
	for len(got) < 4 {
		batch, err := next(ctx, sub)
		require.NoError(t, err)
		for _, m := range batch.Messages {
			got = append(got, m.Offset)
		}
	}
	require.Equal(t, []domain.Offset{1, 3, 5, 7}, got)
	s.tell(hub, 8, 1)
	batch, err := sub.Next(ctx, soon)
	require.NoError(t, err)
	require.Empty(t, batch.Messages, "a sign of life")
	require.Equal(t, domain.StreamPosition{Epoch: s.epoch, Offset: 9}, batch.Next)
	require.Equal(t, domain.Offset(9), batch.End)
}

func TestSubscriptionWindow(t *testing.T) {
	t.Parallel()
	hub, s := hubOn(t)
	hub.Live()
	sub := s.subscribe(hub, domain.SubscribeRequest{Window: 3})
	r := read(t, sub)
	s.tell(hub, 0, 10)
	r.until(3)
	full := func() {
		t.Helper()
		batch, err := sub.Next(ctx, soon)
		require.NoError(t, err)
		require.Empty(t, batch.Messages)
	}
	full()
	require.NoError(t, sub.Ack(none, 1))
	r.until(5)
	full()
	require.NoError(t, sub.Ack(none, 1))
	full()
	require.NoError(t, sub.Ack(none, 4))
	r.until(8)
}

// A window in bytes lets any first message through, says once that it is full, and opens when all is acked.
func TestSubscriptionWindowInBytes(t *testing.T) {
	t.Parallel()
	hub, s := hubOn(t)
	hub.Live()
	sub := s.subscribe(hub, domain.SubscribeRequest{WindowBytes: 1})
	r := read(t, sub)
	s.tell(hub, 0, 2)
	r.until(2)
	s.tell(hub, 2, 1)
	for _, first := range []bool{true, false} {
		batch, err := sub.Next(ctx, soon)
		require.NoError(t, err)
		require.Empty(t, batch.Messages)
		require.Equal(t, first, batch.WindowFull)
		require.NoError(t, sub.Ack(none, 0))
	}
	require.NoError(t, sub.Ack(none, 1))
	r.until(3)
}

// Next waits until its context or the subscription ends.
func TestSubscriptionEnds(t *testing.T) {
	t.Parallel()
	hub, s := hubOn(t)
	sub := s.subscribe(hub, domain.SubscribeRequest{})
	ending, cancel := context.WithTimeout(ctx, soon)
	defer cancel()
	_, err := sub.Next(ending, 0)
	require.ErrorIs(t, err, context.DeadlineExceeded)

	closing := s.subscribe(hub, domain.SubscribeRequest{})
	ended := make(chan error)
	go func() {
		_, err := closing.Next(ctx, 0)
		ended <- err
	}()
	closing.Close()
	require.ErrorIs(t, <-ended, replication.ErrClosed)
	closing.Close()

	go func() {
		_, err := sub.Next(ctx, 0)
		ended <- err
	}()
	hub.Stop()
	requireCode(t, <-ended, domain.ShuttingDown, nil)
	_, err = sub.Next(ctx, 0)
	requireCode(t, err, domain.ShuttingDown, nil)
	_, err = hub.Subscribe(ctx, domain.SubscribeRequest{Stream: "s"})
	requireCode(t, err, domain.ShuttingDown, nil)
}

// A subscription ends with an error if its stream is deleted, or deleted and declared
// again.
func TestSubscriptionOfDeletedStream(t *testing.T) {
	t.Parallel()
	hub, s := hubOn(t)
	waiting := s.subscribe(hub, domain.SubscribeRequest{})
	s.delete()
	_, err := next(ctx, waiting)
	requireCode(t, err, domain.ChannelNotFound, nil)

	again := newStream(t, s.pool, "s")
	hub.Live()
	waiting = again.subscribe(hub, domain.SubscribeRequest{})
	third := again.replace()
	_, err = next(ctx, waiting)
	requireCode(t, err, domain.EpochChanged, &domain.StreamPosition{Epoch: third.epoch})
}

// If retention overtakes a slow subscriber, the subscriber gets an error with the next
// available position.
func TestSubscriptionOvertakenByRetention(t *testing.T) {
	t.Parallel()
	hub, s := hubOn(t)
	s.append(10)
	sub := s.subscribe(hub, domain.SubscribeRequest{Start: from(0)})
	s.trim(5)
	_, err := next(ctx, sub)
	requireCode(t, err, domain.OffsetGone, &domain.StreamPosition{Epoch: s.epoch, Offset: 5})
	read(t, s.subscribe(hub, domain.SubscribeRequest{Start: from(5)})).until(10)
}

// After an erasure, the memory of the hub does not have the payload any more. A reader gets the
// message without it, and all others as they were.
func TestHubForgetsErased(t *testing.T) {
	t.Parallel()
	hub, s := hubOn(t)
	s.append(5)
	earliest := domain.SubscribeRequest{Start: domain.Start{Kind: domain.StartEarliest}}
	read(t, s.subscribe(hub, earliest)).until(5) // this subscription keeps the stream's ring buffer in memory
	s.append(3)
	read(t, s.subscribe(hub, earliest)).until(8)
	_, err := s.pool.Exec(ctx, `select leat_core.erase_contents(array(select position from leat.events where stream_offset in (1, 6)), 'test', 'asked')`)
	require.NoError(t, err)
	require.Eventually(t, func() bool {
		sub := s.subscribe(hub, earliest)
		defer sub.Close()
		var left []domain.Offset
		for at := domain.Offset(0); at < 8; {
			batch, err := next(ctx, sub)
			require.NoError(t, err)
			for _, m := range batch.Messages {
				require.Equal(t, at, m.Offset)
				if at++; len(m.Payload) == 0 {
					require.Contains(t, string(m.Headers), "leat-erased")
					left = append(left, m.Offset)
				}
			}
		}
		return len(left) == 2 && left[0] == 1 && left[1] == 6
	}, timeout, 50*time.Millisecond)
}
