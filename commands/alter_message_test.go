package commands_test

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/migrations/dbtest"
)

// A waiting message gets another time or priority, also in the middle of a batch. In a FIFO queue it keeps its
// place.
func TestAlterMessage(t *testing.T) {
	t.Parallel()
	b := setup(t)
	alter := func(queue string, id domain.MessageID, patch commands.MessagePatch) commands.WaitingMessage {
		m, err := b.AlterMessage(ctx, "ann", queue, id, patch)
		require.NoError(t, err)
		return m
	}
	batch := func(queue string) []domain.MessageID {
		messages := make([]commands.Message, 100)
		for i := range messages {
			messages[i] = commands.Message{Payload: []byte{byte(i)}}
		}
		return b.publish(queue, messages...)
	}
	first := func(queue string) domain.MessageID { return b.receive(queue, 1)[0].MessageID }

	b.declare("s", spec.Standard, commands.PolicyPatch{})
	ids := batch("s")
	require.Equal(t, 7, alter("s", ids[50], commands.MessagePatch{Priority: new(7)}).Priority)
	later := time.Now().Add(time.Hour)
	require.WithinDuration(t, later, alter("s", ids[0], commands.MessagePatch{DeliverAt: &later}).DueAt, time.Millisecond)
	m := alter("s", ids[0], commands.MessagePatch{Priority: new(9)})
	require.Equal(t, 9, m.Priority)
	require.WithinDuration(t, later, m.DueAt, time.Millisecond, "what the patch does not name stays")
	b.waitStates("s", "delayed:1 ready:99")
	require.Equal(t, ids[50], first("s"))
	require.Equal(t, ids[1], first("s"))
	alter("s", ids[0], commands.MessagePatch{Delay: new(time.Duration(0))})
	b.waitStates("s", "in_flight:2 ready:98")
	require.Equal(t, ids[0], first("s"))

	b.declare("f", spec.FIFO, commands.PolicyPatch{})
	ids = batch("f")
	alter("f", ids[0], commands.MessagePatch{Delay: new(time.Hour)})
	require.Empty(t, b.poll(commands.PollRequest{Queue: "f"}), "the key waits")
	require.NoError(t, b.CancelMessage(ctx, "ann", "f", ids[0]))
	require.Equal(t, ids[1], first("f"))

	for field, patch := range map[string]commands.MessagePatch{
		"priority":  {Priority: new(10)},
		"delay":     {Delay: new(-time.Second)},
		"deliverAt": {Delay: new(time.Second), DeliverAt: &later},
	} {
		_, err := b.AlterMessage(ctx, "", "s", ids[0], patch)
		require.Equal(t, field, refusal(t, err).Field)
	}
	_, err := b.AlterMessage(ctx, "", "f", ids[2], commands.MessagePatch{Priority: new(1)})
	require.Equal(t, "priority", refusal(t, err).Field)
	for _, id := range []domain.MessageID{ids[0], ids[1], 1 << 40} { // cancelled, in flight, unknown
		require.Equal(t, domain.MessageNotWaiting, refusal(t, b.CancelMessage(ctx, "", "f", id)).Code)
	}
	b.verify()
}

// While consumers take messages, each message is delivered or cancelled, and never both.
func TestCancelWhileConsumed_Long(t *testing.T) {
	t.Parallel()
	random := dbtest.Random(t)
	b := setup(t)
	for _, mode := range []string{spec.Standard, spec.FIFO} {
		b.declare(mode, mode, commands.PolicyPatch{})
		var messages []commands.Message
		for _, key := range numbered(300) {
			messages = append(messages, commands.Message{RoutingKey: key[:1], Payload: []byte(key)})
		}
		ids := b.publish(mode, messages...)
		random.Shuffle(len(ids), func(i, j int) { ids[i], ids[j] = ids[j], ids[i] })

		var (
			parts     sync.WaitGroup
			mu        sync.Mutex
			gone      = map[domain.MessageID]int{}
			over, end = context.WithCancel(ctx)
		)
		leaves := func(id domain.MessageID) {
			mu.Lock()
			defer mu.Unlock()
			if gone[id]++; len(gone) == len(ids) {
				end()
			}
		}
		for range 2 {
			parts.Go(func() {
				for over.Err() == nil {
					got := b.poll(commands.PollRequest{Queue: mode, Max: 7})
					if len(got) > 0 {
						b.ack(mode, got...)
					}
					for _, d := range got {
						leaves(d.MessageID)
					}
				}
			})
		}
		for _, id := range ids {
			switch err := b.CancelMessage(ctx, "", mode, id); {
			case err == nil:
				leaves(id)
			case !errors.Is(err, &domain.Error{Code: domain.MessageNotWaiting}):
				require.NoError(t, err)
			}
		}
		<-over.Done()
		parts.Wait()
		for id, times := range gone {
			require.Equal(t, 1, times, "message %d", id)
		}
		require.Empty(t, b.states(mode))
		b.verify()
	}
}

func TestPostponingPastTheExpiryIsRefused(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{MessageTTL: new(2 * time.Hour)})
	id := b.publish("q", commands.Message{Payload: []byte("1")})[0]
	for _, late := range []commands.MessagePatch{{Delay: new(3 * time.Hour)}, {DeliverAt: new(time.Now().Add(3 * time.Hour))}} {
		_, err := b.AlterMessage(ctx, "", "q", id, late)
		require.Contains(t, refusal(t, err).Message, "expires")
		require.Equal(t, "ready:1", b.states("q"))
	}
	_, err := b.AlterMessage(ctx, "", "q", id, commands.MessagePatch{Delay: new(time.Hour)})
	require.NoError(t, err)
	require.Equal(t, "delayed:1", b.states("q"))
}
