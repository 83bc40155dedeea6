package queries_test

import (
	"encoding/json"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/queries"
)

// An order that has led only to a message in a stream is under way until the stream's points have passed that message.
func TestReconcileJudgesStreamsByPoints(t *testing.T) {
	t.Parallel()
	b := books{setup(t), map[domain.MessageID]string{}}
	b.declare("orders", commands.ChannelSpec{})
	b.declare("invoices", commands.ChannelSpec{})
	b.declare("notes", commands.ChannelSpec{Kind: spec.Stream})
	b.do(`select leat_core.declare_channel('hub', 'exchange', 'fanout', '{}', 'test'); select leat.declare_link('hub', 'notes')`)
	forget := func(channel, key, headers string) domain.MessageID {
		order := b.end("orders", b.send("orders"), "ack")
		b.publish(channel, commands.Message{Payload: []byte("1"), RoutingKey: key, Headers: json.RawMessage(headers), CausedBy: []domain.MessageID{order}})
		return order
	}
	orders := []domain.MessageID{forget("notes", "a", `{"eu":true}`), forget("hub", "b", `{"eu":true}`), forget("hub", "a", `{"eu":false}`)}
	expect := func(why string, underWay ...int) {
		t.Helper()
		want := verdicts{}
		for _, order := range orders {
			want[fmt.Sprint("missing ", order)] = 1
		}
		for _, i := range underWay {
			delete(want, fmt.Sprint("missing ", orders[i]))
			want["underWay in notes"]++
		}
		got, _ := b.reconcile(queries.ReconcileFilter{Source: "orders", Target: "invoices"})
		require.Equal(t, want, got, why)
	}
	commit := func(point string, partition, last int) {
		b.do(`select from leat_core.commit_points(array(select id from leat.channels where name = 'notes'), array[$1], array[$2::smallint],
			array[$3::bigint], '{null}', '{null}', '{test}')`, point, partition, last)
	}
	expect("nobody reads the stream")

	b.do(`select leat.create_point('notes', 'eu', '{"headers": {"eu": true}}')`)
	expect("the filter omits the last", 0, 1)
	commit("eu", 0, 0)
	expect("one is committed", 1)
	commit("eu", 0, 1)

	b.do(`select leat_core.declare_point('notes', 'group', 2, 'earliest', null, null, null, 'test', null)`)
	expect("each point counts", 0, 1, 2)
	commit("group", int(number(t, b.pool, `select leat_core.partition_of('a', 2)`)), 2)
	expect("the other partition lags", 1)
	commit("group", -1, 2)
	expect("all are committed")

	b.parkingStream("steps", "worker")
	order := forget("steps", "a", `{}`)
	b.park("steps", "worker", 0)
	require.Equal(t, "dead in steps", b.of(order, queries.ReconcileFilter{Via: []string{"steps"}}))
}
