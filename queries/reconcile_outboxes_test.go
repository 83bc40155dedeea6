package queries_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/queries"
)

// reportForwarded reports that an outbox is empty now.
func (b books) reportForwarded(name string) {
	b.t.Helper()
	store := eventstore.New(b.pool)
	o, err := store.Outbox(b.t.Context(), name)
	require.NoError(b.t, err)
	require.NoError(b.t, store.ReportOutbox(b.t.Context(), name, &o.Now, eventstore.OutboxReport{}))
}

func TestReconcileAwaitsOutboxes(t *testing.T) {
	t.Parallel()
	b := books{setup(t), map[domain.MessageID]string{}}
	for _, queue := range []string{"orders", "billing", "invoices"} {
		b.declare(queue, commands.ChannelSpec{})
	}
	for _, stream := range []string{"notes", "leat-outbox.dead", "leat-outbox.old", "leat-outbox.well"} {
		b.declare(stream, commands.ChannelSpec{Kind: spec.Stream})
	}
	b.do(`select leat.create_point('notes', 'p')`)
	commit := func(offset int) {
		b.do(`select from leat_core.commit_points(array(select id from leat.channels where name = 'notes'), '{p}', '{0}', array[$1::bigint], '{null}', '{null}', '{test}')`, offset)
	}
	acked := func() domain.MessageID { return b.end("orders", b.send("orders"), "ack") }
	forgotten, passed, passedLater, stepLater, ackedLater, waiting := acked(), acked(), acked(), acked(), b.send("orders"), b.send("orders")
	b.send("notes", passed)
	b.send("notes", passedLater)
	step := b.send("billing", stepLater)
	commit(0)
	b.reportForwarded("dead")
	commit(1)
	b.end("billing", step, "ack")
	b.end("orders", ackedLater, "ack")
	billed := acked()
	b.send("invoices", billed)
	b.reportForwarded("well")

	for order, want := range map[domain.MessageID]string{
		forgotten: "missing", passed: "missing", billed: "matched", waiting: "underWay in orders",
		passedLater: "undecided in ", stepLater: "undecided in ", ackedLater: "undecided in ",
	} {
		require.Equal(t, want, b.of(order, queries.ReconcileFilter{}), order)
	}
	require.Equal(t, "missing", b.of(waiting, queries.ReconcileFilter{Within: new(time.Microsecond)}), "it was overdue while the outbox worked")
	deadline := time.Microsecond * time.Duration(number(t, b.pool, fmt.Sprint(`
		select (extract(epoch from min(o.forwarded_until) - min(e.at)) * 1e6)::bigint + 1 from leat.outboxes o, leat.events e where e.position = `, waiting)))
	require.Equal(t, "undecided in ", b.of(waiting, queries.ReconcileFilter{Within: &deadline}), "it became overdue just afterwards")

	_, page := b.reconcile(queries.ReconcileFilter{Source: "orders", Target: "invoices"})
	require.EqualValues(t, 3, page.AwaitingOutbox)
	require.NotNil(t, page.Outboxes[0].ForwardedUntil)
	page.Outboxes[0].ForwardedUntil = nil
	require.Equal(t, []queries.ReconciledOutbox{{Name: "dead", Reported: true, Messages: 3}, {Name: "old"}}, page.Outboxes)

	b.reportForwarded("dead")
	for _, order := range []domain.MessageID{passedLater, stepLater, ackedLater} {
		require.Equal(t, "missing", b.of(order, queries.ReconcileFilter{}), order)
	}
	b.do(`select leat_core.reset_point('notes', 'p', 'earliest', 0, null, null, 'test')`)
	commit(1)
	require.Equal(t, "undecided in ", b.of(passed, queries.ReconcileFilter{}), "a replay has passed it again")
	require.Equal(t, "missing", b.of(forgotten, queries.ReconcileFilter{}))
	require.NoError(t, eventstore.New(b.pool).ReportOutbox(t.Context(), "old", nil, eventstore.OutboxReport{}))
	require.Equal(t, "undecided in ", b.of(forgotten, queries.ReconcileFilter{}), "its forwarder cannot tell yet")
}
