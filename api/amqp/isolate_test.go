package amqp_test

import (
	"slices"
	"testing"
	"time"

	rabbit "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
)

// runUntilPoisoned is a worker that handles many messages at once, with a channel for each element of queues. It crashes as soon as
// it gets the message "poison". The others are slow: it acks them only once nothing more arrives.
func (b broker) runUntilPoisoned(t *testing.T, prefetch int, queues []string) {
	t.Helper()
	conn, socket := b.dialSocket(t)
	defer socket.Close()
	all := make(chan rabbit.Delivery, 100)
	for _, queue := range queues {
		deliveries := scene{open(t, conn), t}.listen(queue, prefetch, nil)
		go func() {
			for d := range deliveries {
				all <- d
			}
		}()
	}
	var running []rabbit.Delivery
	for end := time.Now().Add(timeout); time.Now().Before(end); {
		select {
		case d := <-all:
			if string(d.Body) == "poison" {
				return
			}
			running = append(running, d)
		case <-time.After(50 * time.Millisecond):
			for _, d := range running {
				require.NoError(t, d.Ack(false))
			}
			running = nil
		}
	}
	require.Fail(t, "the poison message did not come")
}

// The queues have no backoff, which could separate the messages.
func TestOnlyTheMessageThatKillsItsWorkerDies(t *testing.T) {
	t.Parallel()
	b, run := scenes(t)
	awaitRequeue := func(t *testing.T, queue string) {
		require.Eventually(t, func() bool {
			page, err := b.Messages(t.Context(), queue, client.MessagesFilter{})
			return err == nil && !slices.ContainsFunc(page.Messages, func(m api.StoredMessage) bool { return m.State == "inFlight" })
		}, timeout, 5*time.Millisecond)
	}
	for name, c := range map[string]struct {
		prefetch int
		queues   []string // the last one has the poison message
	}{
		"one channel":      {10, []string{"a"}},
		"several channels": {1, []string{"b", "b", "b"}},
		"several queues":   {10, []string{"c", "d"}},
	} {
		run(name, func(t *testing.T, s scene) {
			queues := slices.Compact(slices.Clone(c.queues))
			for _, queue := range queues {
				b.declareWithoutBackoff(t, queue, "standard", api.PolicyPatch{MaxDeliveries: new(2)}, "slow", "slow")
			}
			poisoned := queues[len(queues)-1]
			s.send("", poisoned, "poison")
			for crashes := 0; !slices.Contains(b.deadBodies(t, poisoned), "poison"); crashes++ {
				require.Less(t, crashes, 10)
				b.runUntilPoisoned(t, c.prefetch, c.queues)
				for _, queue := range queues {
					awaitRequeue(t, queue)
				}
			}
			var dead []string
			for _, queue := range queues {
				dead = append(dead, b.deadBodies(t, queue)...)
			}
			require.Equal(t, []string{"poison"}, dead)
		})
	}
	run("behind new messages of a higher priority", func(t *testing.T, s scene) {
		b.declareWithoutBackoff(t, "ranked", "standard", api.PolicyPatch{MaxDeliveries: new(2)}, "poison")
		for range 2 {
			publish(t, s.Channel, "", "ranked", rabbit.Publishing{Body: []byte("slow"), Priority: 5})
			b.runUntilPoisoned(t, 10, []string{"ranked"})
			awaitRequeue(t, "ranked")
		}
		require.Equal(t, []string{"poison"}, b.deadBodies(t, "ranked"))
	})
	run("a last attempt after other failures is not isolated", func(t *testing.T, s scene) {
		b.declareWithoutBackoff(t, "nacked", "standard", api.PolicyPatch{MaxDeliveries: new(2), Lease: new(api.Duration(time.Hour))}, "1", "2")
		require.NoError(t, s.get("nacked").Nack(false, true))
		s.expect(s.listen("nacked", 0, nil), "1", "2")
	})
}

// deadBodies returns the payloads of a queue's dead letters.
func (b broker) deadBodies(t *testing.T, queue string) (bodies []string) {
	t.Helper()
	page, err := b.DeadLetters(t.Context(), queue, client.DeadLettersFilter{})
	require.NoError(t, err)
	for _, d := range page.DeadLetters {
		bodies = append(bodies, string(d.Bytes()))
	}
	return bodies
}
