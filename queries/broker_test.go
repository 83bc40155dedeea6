package queries_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/queries"
)

// The events of a real broker give the right lineage. A message goes through an exchange
// and a link. A copy of it becomes a dead letter in another channel, is recovered and
// acked.
func TestG6FamilyByTheBroker(t *testing.T) {
	t.Parallel()
	b := running(t)
	b.declare("graves", commands.ChannelSpec{})
	b.declare("in", commands.ChannelSpec{Kind: "exchange", Type: "topic"})
	b.declare("a", commands.ChannelSpec{Policy: commands.PolicyPatch{DeadLetterTo: new("graves")}})
	b.declare("b", commands.ChannelSpec{})
	b.declare("c", commands.ChannelSpec{})
	for _, l := range []spec.LinkSpec{
		{Source: "in", Target: "a", Match: spec.Match{Pattern: new("order.*")}},
		{Source: "in", Target: "b", Match: spec.Match{Pattern: new("#")}, RewriteKey: new("all")},
		{Source: "b", Target: "c"},
	} {
		_, _, err := b.broker.DeclareLink(t.Context(), "test", l)
		require.NoError(t, err)
	}
	id := b.publish("in", commands.Message{Payload: []byte("1"), RoutingKey: "order.new"})[0]
	lost := b.publish("a", numbered(1)...)[0]
	b.nack("a", b.poll("a", 2), "deadLetter", "no")
	family := b.lineage(id)
	require.Equal(t, ` in/order.new routed: published routed
  link a/order.new dead: copied delivered dead_lettered routed
    dead_letter graves/order.new ready: copied
  link b/all ready: copied
  link c/all ready: copied
`, drawn(family))
	require.Equal(t, ` a/ dead: published delivered dead_lettered routed
  dead_letter graves/ ready: copied
`, drawn(b.lineage(lost)), "died in the same batch")

	dead := family.Members[1].ID
	_, err := b.broker.Recover(t.Context(), commands.RecoverRequest{DeadLetters: commands.DeadLetters{Queue: "a", IDs: []domain.MessageID{dead}}})
	require.NoError(t, err)
	b.ack("a", b.poll("a", 1))
	family = b.lineage(family.Members[2].ID)
	require.Equal(t, "copied delivered dead_lettered routed recovered delivered acked", kindsOf(family.Members[1].Events))
	require.Equal(t, queries.Acked, family.Members[1].State)
	for _, m := range family.Members {
		stored, err := b.Message(t.Context(), m.ID)
		require.NoError(t, err)
		require.Equal(t, []any{id, m.Channel, m.RoutingKey, m.State}, []any{stored.OriginID, stored.Channel, stored.RoutingKey, stored.State})
		require.Equal(t, kindsOf(m.Events), kindsOf(b.history(m.ID)))
	}

	_, err = b.broker.Recover(t.Context(), commands.RecoverRequest{DeadLetters: commands.DeadLetters{Queue: "a", IDs: []domain.MessageID{lost}}, To: "c"})
	require.NoError(t, err)
	require.Equal(t, ` a/ redriven: published delivered dead_lettered routed routed redriven
  dead_letter graves/ ready: copied
  redrive c/ ready: copied
`, drawn(b.lineage(lost)))
	gone, err := b.Message(t.Context(), lost)
	require.NoError(t, err)
	require.Equal(t, queries.Redriven, gone.State)
}

// G5: the history of a message includes its effects on the circuit of its key: its death
// that opens the circuit, and its trial delivery.
func TestG6Circuit(t *testing.T) {
	t.Parallel()
	b := running(t)
	b.declare("q", commands.ChannelSpec{Mode: spec.FIFO, Policy: commands.PolicyPatch{
		Circuit: commands.CircuitPatch{CoolDown: new(100 * time.Millisecond)},
	}})
	list := b.publish("q", numbered(3)...)
	b.nack("q", b.poll("q", 1), "deadLetter", "no")
	b.ack("q", b.poll("q", 1))
	for i, want := range []string{
		"published delivered dead_lettered circuit.opened circuit.half_opened recovered delivered acked circuit.closed",
		"published dead_lettered recovered",
		"published dead_lettered recovered",
	} {
		require.Eventually(t, func() bool { return kindsOf(b.history(list[i])) == want }, timeout, 10*time.Millisecond)
		require.Equal(t, want, kindsOf(b.lineage(list[i]).Members[0].Events))
	}
	for i, state := range []queries.State{queries.Acked, queries.Ready, queries.Ready} {
		m, err := b.Message(t.Context(), list[i])
		require.NoError(t, err)
		require.Equal(t, state, m.State)
		require.Equal(t, state, b.lineage(list[i]).Members[0].State)
	}
}
