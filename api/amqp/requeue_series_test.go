package amqp

import (
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// Each script begins with the deliveries 1 to 4 of consumer a, and 5 and 6 of consumer b, which has another queue. An open
// transaction collects the settlements.
func TestRejectsAroundACancel(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ script, retried, interrupted, released string }{
		"no cancel follows":         {"reject:1 reject:2 pause:", "1 2", "", ""},
		"pika stops":                {"ack:1 reject:2 reject:3 cancel:a reject:4", "", "2", "3 4"},
		"a handler has raised":      {"reject:2 reject:3 cancel:a reject:4 reject:5 reject:6 cancel:b", "", "", "2 3 4 5 6"},
		"each queue has a first":    {"reject:1 reject:2 reject:3 reject:4 cancel:a reject:5 reject:6 cancel:b", "", "1 5", "2 3 4 6"},
		"failures before a pause":   {"reject:1 reject:2 pause: reject:3 reject:4 cancel:a", "1 2", "3", "4"},
		"failures before an ack":    {"reject:1 reject:2 ack:3 reject:4 cancel:a", "1 2", "4", ""},
		"nacks are failures":        {"nack:1 nack:2 cancel:a", "1 2", "", ""},
		"another consumer's":        {"reject:1 reject:2 cancel:b", "1 2", "", ""},
		"the client reads on":       {"reject:1 reject:2 deliver:a reject:7 cancel:a", "1 2", "", "7"},
		"work after the cancel":     {"cancel:a nack:1 ack:2 nack:3 nack:4", "", "1 3", "4"},
		"each priority has a first": {"urgent:a urgent:a ack:5 ack:6 cancel:a nack:1 nack:2 nack:3 nack:4 nack:7 nack:8", "", "1 7", "2 3 4 8"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ch := newChannel(&connection{}, 1)
				ch.beginTransaction()
				for _, tag := range []string{"a", "b"} {
					ch.consumers[tag] = &consumer{deliverySource: deliverySource{queueChannelName: tag, handle: queueHandle{}, usesPolicy: true}, stop: func() {}}
				}
				for step := range strings.FieldsSeq(strings.Repeat("deliver:a ", 4) + "deliver:b deliver:b " + c.script) {
					playStep(t, ch, step)
				}
				tags := map[settlementKind][]string{}
				for _, s := range ch.tx.settlements {
					tags[s.kind] = append(tags[s.kind], strconv.FormatUint(s.tag, 10))
				}
				require.Equal(t, c.retried, strings.Join(tags[retried], " "))
				require.Equal(t, c.interrupted, strings.Join(tags[interrupted], " "))
				require.Equal(t, c.released, strings.Join(tags[released], " "))
			})
		})
	}
}

func playStep(t *testing.T, ch *channel, step string) {
	t.Helper()
	switch verb, argument, _ := strings.Cut(step, ":"); verb {
	case "deliver":
		ch.assignTag(unackedDelivery{source: &ch.consumers[argument].deliverySource}, false)
	case "urgent":
		ch.assignTag(unackedDelivery{source: &ch.consumers[argument].deliverySource, priority: 1}, false)
	case "cancel":
		ch.resolveHeldRejects(argument)
	case "pause":
		<-time.After(rejectPause)
		synctest.Wait()
	default:
		tag, err := strconv.ParseUint(argument, 10, 64)
		require.NoError(t, err)
		require.NoError(t, ch.settle(tag, false, map[string]settlementKind{"ack": acked, "nack": returned, "reject": failed}[verb]))
	}
}
