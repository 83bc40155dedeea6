package commands_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/spec"
)

// redelivered returns the payloads of the deliveries that have the flag.
func redelivered(deliveries []commands.Delivery) (marked []string) {
	for _, d := range deliveries {
		if d.Redelivered {
			marked = append(marked, string(d.Payload))
		}
	}
	return marked
}

func TestRedeliveredWithoutAnAttempt(t *testing.T) {
	t.Parallel()
	b := setup(t)
	for name, meanwhile := range map[string]func(){
		"live":    func() {},
		"rebuilt": b.rebuildViews,
		"checkpoint": func() {
			b.execute(`select leat_core.checkpoint(0)`)
			b.rebuildViews()
		},
	} {
		b.declare(name, spec.Standard, commands.PolicyPatch{})
		b.publishTexts(name, "", "released", "snoozed", "recovered", "interrupted", "closed", "unsent", "new")
		got := b.receive(name, 4)
		consumer, err := b.Consume(t.Context(), commands.ConsumeRequest{Queue: name, Prefetch: 2})
		require.NoError(t, err)
		pushed, err := consumer.Next(t.Context(), time.Minute)
		require.NoError(t, err)
		_, err = consumer.ReleaseUnsent(t.Context(), receipts(pushed[1:]))
		require.NoError(t, err)
		consumer.Close()
		_, err = b.Release(t.Context(), settle(name, got[0]))
		require.NoError(t, err)
		_, err = b.Snooze(t.Context(), settle(name, got[1]), time.Microsecond)
		require.NoError(t, err)
		_, err = b.Nack(t.Context(), commands.NackRequest{SettleRequest: settle(name, got[2]), Action: commands.DeadLetterAction})
		require.NoError(t, err)
		_, err = b.Recover(t.Context(), commands.RecoverRequest{Queue: name, All: true})
		require.NoError(t, err)
		_, err = b.Nack(t.Context(), commands.NackRequest{SettleRequest: settle(name, got[3]), Delay: new(time.Duration), Requeue: "interrupted"})
		require.NoError(t, err)
		b.verify()
		meanwhile()

		got = b.receive(name, 7)
		require.ElementsMatch(t, []string{"released", "snoozed", "recovered", "interrupted", "closed"}, redelivered(got), name)
		for _, d := range got {
			require.Equal(t, string(d.Payload) == "interrupted", d.Interrupted, "%s: %s", name, d.Payload)
		}
		b.ack(name, got...)
	}
}

// A circuit returns the failed message and the held one together, but a consumer has had only the first.
func TestHeldMessageIsNotRedelivered(t *testing.T) {
	t.Parallel()
	b := circuits(t, time.Hour, 1)
	b.publish("f", keyed("k", "failed", "held")...)
	b.reject(b.receive("f", 1)...)
	b.shut("k", true)
	b.verify()
	require.Equal(t, []string{"failed"}, redelivered(b.receive("f", 2)))
}
