package commands_test

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/spec"
)

// A consumer of a standard queue gets the messages in the order of their publishing, whatever
// their keys and their times to live are, and however few it takes at once. A message that it
// gives back comes again before all later ones.
func TestOrderOfAStandardQueue_Long(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.exchange("x", spec.Fanout)
	for _, queue := range []string{"plain", "same key", "mortal", "copies"} {
		b.declare(queue, spec.Standard, commands.PolicyPatch{})
	}
	b.link("x", "copies", spec.Match{})
	for queue, to := range map[string]string{"plain": "plain", "same key": "same key", "mortal": "mortal", "copies": "x"} {
		t.Run(queue, func(t *testing.T) {
			t.Parallel()
			const size = 220
			messages := make([]commands.Message, size)
			for i := range messages {
				messages[i] = commands.Message{RoutingKey: []string{"a", "b", "b", "c"}[i%4], Payload: fmt.Append(nil, i)}
				if queue == "same key" {
					messages[i].RoutingKey = "a"
				}
				if queue == "mortal" {
					messages[i].TTL = time.Duration(i%3) * time.Hour
				}
			}
			for batch := range slices.Chunk(messages, 110) {
				b.publish(to, batch...)
			}
			left := make([]int, size) // numbers of the messages still in the queue
			for i := range left {
				left[i] = i
			}
			give := map[string]func(...commands.Delivery) error{
				"nack": func(d ...commands.Delivery) error {
					_, err := b.Nack(ctx, commands.NackRequest{SettleRequest: settle(queue, d...), Delay: new(time.Duration)})
					return err
				},
				"release": func(d ...commands.Delivery) error { _, err := b.Release(ctx, settle(queue, d...)); return err },
			}
			for round := 0; len(left) > 0; round++ {
				n := min([]int{7, 7, 3}[round%3], len(left))
				got := b.poll(commands.PollRequest{Queue: queue, Max: n})
				want := make([]string, n)
				for i := range want {
					want[i] = strconv.Itoa(left[i])
				}
				require.Equal(t, want, payloads(got))
				if n < 7 {
					b.ack(queue, got...)
					left = left[n:]
					continue
				}
				// The consumer acks the second message, and gives the others back in another order.
				b.ack(queue, got[1])
				left = slices.Delete(left, 1, 2)
				back := []string{"nack", "release"}[round%3]
				require.NoError(t, give[back](got[5], got[2]))
				require.NoError(t, give[back](got[0], got[3], got[4], got[6]))
			}
		})
	}
}

// A publish commits later than another one that began after it. Its publisher publishes again. The
// consumer gets the two messages of this publisher in their order.
func TestOrderOfALatePublish(t *testing.T) {
	t.Parallel()
	b := setup(t)
	queue := b.declare("q", spec.Standard, commands.PolicyPatch{})
	late := begin(t, b.pool, `select leat.publish('q', 'first')`)
	b.publishTexts("q", "", "other")
	b.ack("q", b.receive("q", 1)...)
	require.Eventually(t, func() bool { return b.SkipFullScans(queue.ID) }, timeout, time.Millisecond)
	require.NoError(t, late.Commit(ctx))
	b.publishTexts("q", "", "second")
	require.Equal(t, []string{"first", "second"}, payloads(b.receive("q", 2)))
}

// A copy tells its consumer to which channel it was published, even after that channel is deleted.
func TestPublishedTo(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.exchange("x", spec.Fanout)
	b.exchange("y", spec.Fanout)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	b.link("x", "y", spec.Match{})
	b.link("y", "q", spec.Match{})
	b.publishTexts("x", "", "1")
	b.publishTexts("q", "", "2", "3")
	b.publishTexts("y", "", strings.Repeat("large", 10_000))
	require.NoError(t, b.DeleteChannel(ctx, "", "x", true))
	for i, d := range b.receive("q", 4) {
		require.Equal(t, []string{"q", []string{"x", "q", "q", "y"}[i]}, []string{d.Channel, d.PublishedTo})
	}
	b.publishTexts("q", "", "5")
	require.Equal(t, "q", b.receive("q", 1)[0].PublishedTo)
}
