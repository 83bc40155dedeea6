package amqp_test

import (
	"errors"
	"testing"

	rabbit "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/internal/servertest"
)

// declareWithoutBackoff declares a queue over HTTP whose failed messages are ready at once, and fills it.
func (b broker) declareWithoutBackoff(t *testing.T, queue, mode string, policy api.PolicyPatch, bodies ...string) {
	t.Helper()
	policy.Retry.BaseDelay = new(api.Duration(0))
	_, err := b.DeclareChannel(t.Context(), queue, api.ChannelSpec{Mode: mode, Policy: policy})
	require.NoError(t, err)
	publish(t, b.channel(t), "", queue, texts(bodies...)...)
}

// redelivered consumes n messages, and returns the bodies of those that have the flag.
func (b broker) redelivered(t *testing.T, queue string, n int) (marked []string) {
	t.Helper()
	deliveries := scene{b.channel(t), t}.listen(queue, 0, nil)
	for range n {
		d := next(t, deliveries)
		if d.Redelivered {
			marked = append(marked, string(d.Body))
		}
		require.NoError(t, d.Ack(false))
	}
	return marked
}

func TestWhatWasSentComesAgainAsRedelivered(t *testing.T) {
	t.Parallel()
	servertest.Periodic(t)
	b, run := scenes(t)
	for name, giveBack := range map[string]func(s scene, last rabbit.Delivery) error{
		"close": func(s scene, _ rabbit.Delivery) error { return s.Close() },
		"cancel": func(s scene, d rabbit.Delivery) error {
			return errors.Join(s.Cancel(d.ConsumerTag, false), d.Nack(true, true))
		},
		"recover": func(s scene, d rabbit.Delivery) error {
			return errors.Join(s.Cancel(d.ConsumerTag, false), s.Recover(true)) //nolint:staticcheck // clients still send it
		},
		"no-commit": func(s scene, d rabbit.Delivery) error { return errors.Join(s.Tx(), d.Ack(true), s.Close()) },
	} {
		for _, mode := range []string{"standard", "fifo"} {
			queue := name + "." + mode
			run(queue, func(t *testing.T, s scene) {
				b.declareWithoutBackoff(t, queue, mode, api.PolicyPatch{}, "1", "2", "3", "4")
				require.NoError(t, giveBack(s, s.expect(s.listen(queue, 3, rabbit.Table{"leat-batches": true}), "1", "2", "3")))
				require.ElementsMatch(t, []string{"1", "2", "3"}, b.redelivered(t, queue, 4))
			})
		}
	}
	run("basic.get after an HTTP client", func(t *testing.T, s scene) {
		b.declareWithoutBackoff(t, "polled", "standard", api.PolicyPatch{}, "1", "2")
		polled, err := b.Poll(t.Context(), "polled", api.PollRequest{Max: 1})
		require.NoError(t, err)
		_, err = b.Release(t.Context(), "polled", polled[0].Receipt)
		require.NoError(t, err)
		require.True(t, s.get("polled").Redelivered)
		require.False(t, s.get("polled").Redelivered)
	})
	run("back from an error queue", func(t *testing.T, s scene) {
		b.declareWithoutBackoff(t, "errors", "standard", api.PolicyPatch{})
		b.declareWithoutBackoff(t, "work", "standard", api.PolicyPatch{DeadLetterTo: new("errors"), DeadLetterKeep: new(false)}, "1", "2")
		require.NoError(t, s.get("work").Reject(false))
		require.False(t, s.get("errors").Redelivered, "it is new to the error queue")
		require.NoError(t, s.Close())
		result, err := b.Return(t.Context(), "errors", api.ReturnRequest{All: true}, nil)
		require.NoError(t, err)
		require.EqualValues(t, 1, result.Returned)
		require.Equal(t, []string{"1"}, b.redelivered(t, "work", 2))
	})
	run("evicted, and back from an error queue", func(t *testing.T, s scene) {
		b.declareWithoutBackoff(t, "evicted", "standard", api.PolicyPatch{})
		policy := api.PolicyPatch{DeadLetterTo: new("evicted"), DeadLetterKeep: new(false)}
		policy.Limit.Messages, policy.Limit.Overflow = new(int64(3)), new("deadLetterOldest")
		b.declareWithoutBackoff(t, "small", "standard", policy, "failed", "released", "unsent")
		s.get("small")
		s.get("small")
		require.NoError(t, s.Close())
		publish(t, b.channel(t), "", "small", texts("4", "5", "6")...)
		drain := scene{b.channel(t), t}
		for range 3 {
			require.NoError(t, drain.get("small").Ack(false))
		}
		require.NoError(t, drain.Close())
		result, err := b.Return(t.Context(), "evicted", api.ReturnRequest{All: true}, nil)
		require.NoError(t, err)
		require.EqualValues(t, 3, result.Returned)
		require.ElementsMatch(t, []string{"failed", "released"}, b.redelivered(t, "small", 3))
	})
	run("read ahead, but not sent", func(t *testing.T, s scene) {
		bodies := make([]string, 100)
		b.declareWithoutBackoff(t, "ahead", "standard", api.PolicyPatch{}, bodies...)
		deliveries := s.listen("ahead", 1, nil)
		for range 50 {
			require.NoError(t, next(t, deliveries).Ack(false))
		}
		next(t, deliveries)
		require.NoError(t, s.Close())
		require.Len(t, b.redelivered(t, "ahead", 50), 1)
	})
}
