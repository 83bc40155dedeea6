package queries_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/spec"
	"leat/migrations/dbtest"
	"leat/queries"
)

// Retention keeps the events that say where a message in an error queue has failed, and under which key.
func TestReturnAfterRetention_Long(t *testing.T) {
	t.Parallel()
	b := withSmallPartitions(t)
	b.declare("billing", commands.ChannelSpec{Policy: commands.PolicyPatch{DeadLetterTo: new("q"), DeadLetterKey: new("error"), DeadLetterKeep: new(false)}})
	b.declare("orders", commands.ChannelSpec{Kind: spec.Exchange, Type: spec.Fanout})
	b.exec(`select leat.declare_link('orders', 'billing'); select leat.publish_batch('orders', array['1', '2'], array['acked', 'order-2'])`)
	b.ack("billing", b.poll("billing", 1))
	b.nack("billing", b.poll("billing", 1), commands.DeadLetterAction, "no tax rate")
	b.dropPartition()

	listed, _, err := b.Messages(t.Context(), "q", queries.MessagesFilter{})
	require.NoError(t, err)
	from := listed[0].ForwardedFrom
	require.Equal(t, []string{"error", "billing", "no tax rate"}, []string{listed[0].RoutingKey, from.Channel, from.Detail})
	result, err := b.broker.Return(t.Context(), commands.ReturnRequest{Queue: "q", All: true})
	require.NoError(t, err)
	require.Equal(t, map[string]int64{"billing": 1}, result.Returned)
	b.dropPartition()

	listed, _, err = b.Messages(t.Context(), "billing", queries.MessagesFilter{Payload: queries.WholePayload})
	require.NoError(t, err)
	require.Equal(t, []string{"order-2", "2"}, []string{listed[0].RoutingKey, string(listed[0].Payload)})
	require.Nil(t, listed[0].ForwardedFrom)
	require.Zero(t, number(t, b.pool, `select count(*) from leat_core.verify_views()`))
}

// The event of a copy follows its ID by as many positions as its transaction has taken IDs: here, for the copies in a large publish, and
// for those of the dead letters.
func TestReturnFromALargePublishAfterRetention_Long(t *testing.T) {
	t.Parallel()
	b := setupOn(t, dbtest.New(t))
	dbtest.Partitions(t, b.pool, 1<<17)
	b.declare("q", commands.ChannelSpec{})
	b.declare("billing", commands.ChannelSpec{Policy: commands.PolicyPatch{DeadLetterTo: new("q"), DeadLetterKeep: new(false)}})
	b.declare("orders", commands.ChannelSpec{Kind: spec.Exchange, Type: spec.Fanout})
	b.exec(`select leat.declare_link('orders', 'billing'); alter sequence leat.position_seq increment 2500`)
	b.exec(`select leat.publish_batch('orders', array['1', '2', '3'])`)
	b.nack("billing", b.poll("billing", 3), commands.DeadLetterAction, "no tax rate")
	b.exec(`alter sequence leat.position_seq increment 1`)
	b.dropPartition()

	listed, _, err := b.Messages(t.Context(), "q", queries.MessagesFilter{})
	require.NoError(t, err)
	require.NotNil(t, listed[0].ForwardedFrom)
	result, err := b.broker.Return(t.Context(), commands.ReturnRequest{Queue: "q", All: true})
	require.NoError(t, err)
	require.Equal(t, map[string]int64{"billing": 3}, result.Returned)
}
