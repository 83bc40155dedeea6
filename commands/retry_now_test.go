package commands_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/spec"
)

func (b broker) failFor(delay time.Duration, queue string, deliveries ...commands.Delivery) {
	b.t.Helper()
	_, err := b.Nack(b.t.Context(), commands.NackRequest{SettleRequest: settle(queue, deliveries...), Delay: &delay})
	require.NoError(b.t, err)
}

func (b broker) retryNow(queue string, key *string) int {
	b.t.Helper()
	result, err := b.RetryNow(b.t.Context(), commands.RetryNowRequest{Queue: queue, Actor: "ann", RoutingKey: key})
	require.NoError(b.t, err)
	return int(result.Retried)
}

// The distances put a failure next to its message in the log, some steps away, and into the index of late events.
func TestRetryNowEndsOnlyBackoffs(t *testing.T) {
	t.Parallel()
	b := setup(t)
	for _, mode := range []string{spec.Standard, spec.FIFO} {
		for _, distance := range []int{0, 5000, 20_000} {
			queue := fmt.Sprint(mode, distance)
			b.declare(queue, mode, commands.PolicyPatch{})
			var messages []commands.Message
			for _, key := range []string{"chosen", "failed", "reprioritized", "rescheduled", "snoozed"} {
				messages = append(messages, commands.Message{RoutingKey: key, Payload: []byte(key), ContentType: "text/plain"})
			}
			ids := b.publish(queue, messages...)
			b.publish(queue, commands.Message{Payload: []byte("1"), Delay: time.Hour})
			exec(t, b.pool, `select count(nextval('leat.position_seq')) from generate_series(1, $1)`, distance)
			held := b.receive(queue, 5)
			b.failFor(time.Hour, queue, held[:4]...)
			b.failFor(0, queue, held[4])
			_, err := b.Snooze(t.Context(), settle(queue, b.receive(queue, 1)...), time.Hour)
			require.NoError(t, err)
			_, err = b.AlterMessage(t.Context(), "", queue, ids[2], commands.MessagePatch{Priority: new(0)})
			require.NoError(t, err)
			_, err = b.AlterMessage(t.Context(), "", queue, ids[3], commands.MessagePatch{Delay: new(2 * time.Hour)})
			require.NoError(t, err)

			require.Equal(t, 1, b.retryNow(queue, new("chosen")), queue)
			require.Equal(t, []string{"chosen"}, payloads(b.poll(commands.PollRequest{Queue: queue, Max: 10})), queue)
			require.Equal(t, 2, b.retryNow(queue, nil), queue)
			require.Zero(t, b.retryNow(queue, nil), queue)
			again := b.poll(commands.PollRequest{Queue: queue, Max: 10})
			require.Equal(t, []string{"failed", "reprioritized"}, payloads(again), queue)
			require.Equal(t, 2, again[0].Attempt)
		}
	}
	require.Equal(t, []string{"ann"}, texts(t, b.pool, `select distinct actor from leat.events where data @> '{"retry": true}'`))
	b.verify()
}

func TestRetryNowKeepsTheOrderOfAKey(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.FIFO, commands.PolicyPatch{})
	b.publishTexts("q", "k", "1", "2", "3")
	b.failFor(time.Hour, "q", b.receive("q", 2)...)
	require.Equal(t, 2, b.retryNow("q", nil))
	require.Equal(t, []string{"1", "2", "3"}, payloads(b.receive("q", 3)))
	b.verify()
}

// Each page commits by itself, and a message that fails again meanwhile does not lose a second attempt.
func TestRetryNowInPages_Long(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	for range 10 {
		b.publishTexts("q", "k", numbered(1000)...)
		b.failFor(time.Hour, "q", b.receive("q", 1000)...)
	}
	pages := 0
	failed := 0
	result, err := b.RetryNow(t.Context(), commands.RetryNowRequest{Queue: "q", Progress: func(soFar commands.RetryNowResult) {
		pages++
		for failed < int(soFar.Retried) {
			held := b.receive("q", min(970, int(soFar.Retried)-failed))
			b.failFor(time.Hour, "q", held...)
			failed += len(held)
		}
	}})
	require.NoError(t, err)
	require.EqualValues(t, 10_000, result.Retried)
	require.Equal(t, 2, pages)
	b.verify()
}
