package commands_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/spec"
)

func TestG4OnePerKey(t *testing.T) {
	t.Parallel()
	b := setup(t)
	fill := func(queue, mode string) {
		b.declare(queue, mode, commands.PolicyPatch{})
		for _, key := range []string{"a", "b", "c"} {
			b.publishTexts(queue, key, key+"1", key+"2")
			b.publishTexts(queue, key, key+"3")
		}
	}

	fill("polled", spec.FIFO)
	request := commands.PollRequest{Queue: "polled", Max: 10, OnePerKey: true, RoutingKeys: []string{"a", "b"}}
	got := b.poll(request)
	require.Equal(t, []string{"a1", "b1"}, payloads(got))
	request.RoutingKeys = nil
	result, err := b.AckAndPoll(ctx, receipts(got[:1]), request)
	require.NoError(t, err)
	require.Equal(t, []string{"a2", "c1"}, payloads(result.Deliveries))

	const sqlPoll = `select convert_from(payload, 'UTF8') from leat.poll($1)`
	fill("sql", spec.FIFO)
	require.Equal(t, []string{"a1", "b1", "c1"}, texts(t, b.pool, sqlPoll, "sql"))
	fill("standard", spec.Standard)
	require.Len(t, texts(t, b.pool, sqlPoll, "standard"), 9)

	// Polls of both kinds share a claim.
	fill("mixed", spec.FIFO)
	require.Equal(t, []string{"1a1", "1c1", "2b1", "2b2", "2b3"}, texts(t, b.pool, `select c.request || convert_from(c.payload, 'UTF8')
		from leat_core.claim((leat_core.live_channel('mixed')).id, '{10,10}', null, null, null, null, 1, false, '{t,f}') c`))

	// A publish hands no run of a key to a consumer that waits.
	b.declare("direct", spec.FIFO, commands.PolicyPatch{})
	consumer := b.consume(commands.ConsumeRequest{Queue: "direct", Prefetch: 10, Lease: time.Hour, OnePerKey: true})
	b.ack("direct", b.deliverDirectly(consumer, "direct", commands.Message{RoutingKey: "a", Payload: []byte("0")})...)
	nothing(t, consumer)
	b.publishTexts("direct", "b", "1", "2")
	require.Equal(t, []string{"1"}, payloads(next(t, consumer)))
	b.verify()
}
