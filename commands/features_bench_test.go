package commands_test

import (
	"crypto/rand"
	"fmt"
	"testing"
	"time"

	"leat/commands"
	"leat/eventstore/spec"
)

// BenchmarkPublishFeatures shows what each feature adds to the cost of a publish that reaches one channel. Compare the
// server-us/msg metric with that of the "bare" case.
func BenchmarkPublishFeatures(b *testing.B) {
	x := newBench(b)
	x.declare("queue", spec.Standard, commands.PolicyPatch{})
	x.declare("fifo", spec.FIFO, commands.PolicyPatch{})
	x.declare("limited", spec.Standard, limit(1_000_000_000))
	x.stream("stream", commands.PolicyPatch{})
	x.exchange("topic", spec.Topic)
	for i := range 500 {
		x.link("topic", "queue", topic(fmt.Sprintf("order.*.%d", i)))
	}
	keyed := func(i int) commands.Message { return commands.Message{RoutingKey: fmt.Sprint("order.placed.", i%500)} }
	shapes := []struct {
		name, channel string
		message       func(i int) commands.Message
	}{
		{"bare", "queue", func(int) commands.Message { return commands.Message{} }},
		{"keys", "queue", keyed},
		{"dedup", "queue", func(int) commands.Message { return commands.Message{DedupID: rand.Text()} }},
		{"ttl", "queue", func(int) commands.Message { return commands.Message{TTL: time.Hour} }},
		{"delay", "queue", func(int) commands.Message { return commands.Message{Delay: time.Hour} }},
		{"priority", "queue", func(i int) commands.Message { return commands.Message{Priority: i % 10} }},
		{"bindings", "topic", keyed},
		{"fifo", "fifo", keyed},
		{"limit", "limited", keyed},
		{"stream", "stream", keyed},
	}
	payload := make([]byte, benchPayload)
	for _, size := range []int{1, 100} {
		for _, shape := range shapes {
			b.Run(fmt.Sprintf("batch=%d/%s", size, shape.name), func(b *testing.B) {
				messages := make([]commands.Message, size)
				x.begin(b)
				for n := range b.N {
					for i := range messages {
						messages[i] = shape.message(n*size + i)
						messages[i].Payload = payload
					}
					x.publish(shape.channel, messages...)
				}
				x.report(b, b.N*size)
			})
		}
	}
}
