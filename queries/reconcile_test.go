package queries_test

import (
	"encoding/json"
	"fmt"
	"maps"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/migrations/dbtest"
	"leat/queries"
)

// books is a test database for an accounting scenario, in which orders cause invoices.
type books struct {
	bench
	receipts map[domain.MessageID]string // receipts of the messages in flight
}

func (b books) do(sql string, args ...any) {
	b.t.Helper()
	_, err := b.pool.Exec(b.t.Context(), sql, args...)
	require.NoError(b.t, err)
}

func (b books) ok(_ any, err error) {
	b.t.Helper()
	require.NoError(b.t, err)
}

func (b books) send(channel string, causes ...domain.MessageID) domain.MessageID {
	b.t.Helper()
	return b.publish(channel, commands.Message{Payload: []byte("1"), CausedBy: causes})[0]
}

// sendOnce publishes an effect whose dedup ID is that of the order.
func (b books) sendOnce(channel string, order, cause domain.MessageID) {
	b.t.Helper()
	b.publish(channel, commands.Message{Payload: []byte("1"), DedupID: order.String(), CausedBy: []domain.MessageID{cause}})
}

// take leases all ready messages of a queue, and returns the last one.
func (b books) take(queue string) (last domain.MessageID) {
	b.t.Helper()
	deliveries, err := b.broker.Poll(b.t.Context(), commands.PollRequest{Queue: queue, Consumer: "worker", Max: 1000, Lease: time.Hour})
	require.NoError(b.t, err)
	for _, d := range deliveries {
		b.receipts[d.MessageID], last = d.Receipt.String(), max(last, d.MessageID)
	}
	return last
}

// end acks a message if how is "ack", and otherwise nacks it with that action.
func (b books) end(queue string, id domain.MessageID, how string) domain.MessageID {
	b.t.Helper()
	if b.take(queue); how == "ack" {
		b.ack(queue, []string{b.receipts[id]})
	} else {
		b.nack(queue, []string{b.receipts[id]}, how, "")
	}
	return id
}

func (b books) recover(queue, to string, id domain.MessageID) {
	b.t.Helper()
	b.ok(b.broker.Recover(b.t.Context(), commands.RecoverRequest{DeadLetters: commands.DeadLetters{Queue: queue, IDs: []domain.MessageID{id}}, To: to}))
}

func (b books) correct(queue string, id domain.MessageID) domain.MessageID {
	b.t.Helper()
	result, err := b.broker.Correct(b.t.Context(), commands.CorrectRequest{Queue: queue, ID: id, Payload: []byte("2")})
	require.NoError(b.t, err)
	return result.MessageID
}

// recall runs a message again in its queue, and returns the copy, which is then in flight.
func (b books) recall(queue string, id domain.MessageID) domain.MessageID {
	b.t.Helper()
	b.ok(b.broker.Republish(b.t.Context(), commands.RepublishRequest{Source: queue, Target: queue, IDs: []domain.MessageID{id}, Again: new(true), SkipRecalled: new(false)}))
	return b.take(queue)
}

// verdicts counts the results of all pages by name, such as "missing 17" or "dead in orders".
type verdicts map[string]int64

func (b books) reconcile(f queries.ReconcileFilter) (all verdicts, last queries.Reconciliation) {
	b.t.Helper()
	all = verdicts{}
	for more := true; more; more = f.Cursor != "" {
		var err error
		last, err = b.Reconcile(b.t.Context(), f)
		require.NoError(b.t, err)
		sum := last.Matched
		for name, list := range map[string][]queries.ReconciledMessage{"missing": last.Missing, "repeated": last.Repeated, "late": last.Late} {
			for _, m := range list {
				all[fmt.Sprint(name, " ", m.ID)]++
				sum++
			}
		}
		for _, a := range last.Apart {
			all[a.Reason+" in "+a.Channel] += a.Messages
			sum += a.Messages
		}
		require.Equal(b.t, last.Messages, sum, "each message is counted once")
		all["matched"], f.Cursor = all["matched"]+last.Matched, last.Next
	}
	maps.DeleteFunc(all, func(_ string, n int64) bool { return n == 0 })
	return all, last
}

// of returns the verdict on one message that was published to orders.
func (b books) of(order domain.MessageID, f queries.ReconcileFilter) string {
	b.t.Helper()
	f.Source, f.Target, f.From, f.To = "orders", "invoices", domain.Position(order), domain.Position(order)
	all, _ := b.reconcile(f)
	require.Len(b.t, all, 1)
	for verdict := range all {
		for _, list := range []string{"missing", "repeated", "late"} {
			if verdict == fmt.Sprint(list, " ", order) {
				return list
			}
		}
		return verdict
	}
	return ""
}

// orderStories lists scenarios for an order message, each with its expected reconciliation result. A scenario calls
// pause to put its remaining events in a new log partition.
var orderStories = []struct {
	name, want string
	tell       func(b books, order domain.MessageID, pause func())
}{
	{"billed", "matched", func(b books, o domain.MessageID, _ func()) {
		b.send("invoices", o)
		b.end("orders", o, "ack")
	}},
	{"forgotten", "missing", func(b books, o domain.MessageID, pause func()) {
		pause()
		b.end("orders", o, "ack")
	}},
	{"discarded", "missing", func(b books, o domain.MessageID, _ func()) { b.end("orders", o, "discard") }},
	{"billed again much later", "repeated", func(b books, o domain.MessageID, pause func()) {
		b.send("invoices", b.end("orders", o, "ack"))
		pause()
		b.send("invoices", o)
	}},
	{"a duplicate of the invoice", "matched", func(b books, o domain.MessageID, _ func()) {
		for range 2 {
			b.publish("invoices", commands.Message{Payload: []byte("1"), DedupID: o.String(), CausedBy: []domain.MessageID{o}})
		}
	}},
	{"two paths to one invoice", "matched", func(b books, o domain.MessageID, _ func()) {
		b.send("invoices", o, b.send("billing", o), b.send("billing", o))
	}},
	{"an invoice that causes another", "matched", func(b books, o domain.MessageID, _ func()) {
		b.send("invoices", b.send("invoices", o))
	}},
	{"through an exchange and a stream", "matched", func(b books, o domain.MessageID, _ func()) {
		b.send("to-invoices", b.send("journal", o))
	}},
	{"in flight", "underWay in orders", func(b books, _ domain.MessageID, _ func()) { b.take("orders") }},
	{"waiting on the way", "underWay in billing", func(b books, o domain.MessageID, _ func()) {
		b.send("billing", b.end("orders", o, "ack"))
	}},
	{"dead on the way", "dead in billing", func(b books, o domain.MessageID, pause func()) {
		step := b.send("billing", b.end("orders", o, "ack"))
		pause()
		b.end("billing", step, "deadLetter")
	}},
	{"forgotten on the way", "missing", func(b books, o domain.MessageID, _ func()) {
		b.end("billing", b.send("billing", b.end("orders", o, "ack")), "ack")
	}},
	{"dead", "dead in orders", func(b books, o domain.MessageID, _ func()) {
		b.send("journal", b.end("orders", o, "deadLetter"))
	}},
	{"recovered and forgotten", "missing", func(b books, o domain.MessageID, pause func()) {
		b.end("orders", o, "deadLetter")
		pause()
		b.recover("orders", "", o)
		b.end("orders", o, "ack")
	}},
	{"redriven and billed", "matched", func(b books, o domain.MessageID, pause func()) {
		b.end("orders", o, "deadLetter")
		pause()
		b.recover("orders", "billing", o)
		b.send("invoices", b.take("billing"))
	}},
	{"redriven and forgotten", "missing", func(b books, o domain.MessageID, _ func()) {
		b.recover("orders", "billing", b.end("orders", o, "deadLetter"))
		b.end("billing", b.take("billing"), "ack")
	}},
	{"forwarded as a dead letter", "dead in fragile", func(b books, o domain.MessageID, _ func()) {
		b.end("fragile", b.send("fragile", b.end("orders", o, "ack")), "deadLetter")
		b.end("graves", b.take("graves"), "ack")
	}},
	{"corrected and billed", "matched", func(b books, o domain.MessageID, pause func()) {
		b.end("orders", o, "deadLetter")
		pause()
		b.send("invoices", b.correct("orders", o))
	}},
	{"a corrected invoice", "matched", func(b books, o domain.MessageID, _ func()) {
		b.correct("invoices", b.end("invoices", b.send("invoices", o), "deadLetter"))
	}},
	{"republished and billed again", "repeated", func(b books, o domain.MessageID, pause func()) {
		b.send("invoices", b.end("orders", o, "ack"))
		pause()
		p := domain.Position(o)
		b.ok(b.broker.Republish(b.t.Context(), commands.RepublishRequest{Source: "orders", Target: "billing", From: p, To: p}))
		b.send("invoices", b.take("billing"))
	}},
	{"recalled and billed again", "recalled in orders", func(b books, o domain.MessageID, pause func()) {
		b.send("invoices", b.end("orders", o, "ack"))
		pause()
		b.send("invoices", b.recall("orders", o))
	}},
	{"recalled and forgotten", "missing", func(b books, o domain.MessageID, _ func()) {
		b.send("invoices", b.end("orders", o, "ack"))
		b.end("orders", b.recall("orders", o), "ack")
	}},
	{"recalled, and the invoice deduplicated", "recalled in orders", func(b books, o domain.MessageID, pause func()) {
		b.sendOnce("invoices", o, b.end("orders", o, "ack"))
		pause()
		b.sendOnce("invoices", o, b.end("orders", b.recall("orders", o), "ack"))
	}},
	{"recalled, and deduplicated on the way", "underWay in billing", func(b books, o domain.MessageID, _ func()) {
		b.sendOnce("billing", o, b.end("orders", o, "ack"))
		b.sendOnce("billing", o, b.end("orders", b.recall("orders", o), "ack"))
	}},
	{"recalled twice, and erased", "recalled in orders", func(b books, o domain.MessageID, _ func()) {
		b.send("invoices", b.end("orders", b.recall("orders", b.end("orders", o, "ack")), "ack"))
		b.send("invoices", b.end("orders", b.recall("orders", o), "ack"))
		b.ok(b.broker.Erase(b.t.Context(), commands.EraseRequest{IDs: []domain.MessageID{o}}))
	}},
	{"recalled on the way", "matched", func(b books, o domain.MessageID, _ func()) {
		step := b.end("billing", b.send("billing", b.end("orders", o, "ack")), "ack")
		b.send("invoices", b.send("journal", step))
		b.send("invoices", b.recall("billing", step))
	}},
	{"a replaced invoice", "matched", func(b books, o domain.MessageID, _ func()) {
		for range 11 {
			require.NoError(b.t, b.broker.CancelMessage(b.t.Context(), "test", "invoices", b.send("invoices", o)))
		}
		b.send("invoices", o)
	}},
	{"an invoice that was replaced after its delivery", "repeated", func(b books, o domain.MessageID, pause func()) {
		first := b.send("invoices", o)
		pause()
		require.NoError(b.t, b.broker.CancelMessage(b.t.Context(), "test", "invoices", b.end("invoices", first, "retry")))
		b.send("invoices", o)
	}},
	{"an expired invoice", "withdrawn in invoices", func(b books, o domain.MessageID, _ func()) {
		b.publish("invoices", commands.Message{Payload: []byte("1"), TTL: time.Millisecond, CausedBy: []domain.MessageID{b.end("orders", o, "ack")}})
		b.do(`select pg_sleep(0.002); select leat.sweep('-infinity')`)
	}},
	{"cancelled", "cancelled in orders", func(b books, o domain.MessageID, _ func()) {
		require.NoError(b.t, b.broker.CancelMessage(b.t.Context(), "test", "orders", o))
	}},
	{"purged with many others", "cancelled in crowded", func(b books, o domain.MessageID, pause func()) {
		b.do(`select count(*) from leat.publish_batch('crowded', array_fill('1'::text, array[5]), caused_by => array[$1::bigint])`, b.end("orders", o, "ack"))
		pause()
		b.ok(b.broker.Purge(b.t.Context(), commands.PurgeRequest{Queue: "crowded", Actor: "test"}))
	}},
	{"evicted", "missing", func(b books, o domain.MessageID, _ func()) {
		b.send("tiny", b.end("orders", o, "ack"))
		b.send("tiny")
	}},
	{"expired on the way", "expired in brief", func(b books, o domain.MessageID, _ func()) {
		b.publish("brief", commands.Message{Payload: []byte("1"), TTL: time.Millisecond, CausedBy: []domain.MessageID{b.end("orders", o, "ack")}})
		b.do(`select pg_sleep(0.002); select leat.sweep('-infinity')`)
	}},
	{"erased while it waited", "cancelled in orders", func(b books, o domain.MessageID, _ func()) {
		b.ok(b.broker.Erase(b.t.Context(), commands.EraseRequest{IDs: []domain.MessageID{o}}))
	}},
	{"erased with its invoice", "matched", func(b books, o domain.MessageID, _ func()) {
		b.ok(b.broker.Erase(b.t.Context(), commands.EraseRequest{IDs: []domain.MessageID{o, b.send("invoices", b.end("orders", o, "ack"))}}))
	}},
	{"deleted with its channel", "cancelled in gone", func(b books, o domain.MessageID, _ func()) {
		b.send("gone", b.end("orders", o, "ack"))
		require.NoError(b.t, b.broker.DeleteChannel(b.t.Context(), "test", "gone", true))
		b.declare("gone", commands.ChannelSpec{})
	}},
}

func storyRounds() int { return dbtest.Rounds(1, 2) }

// The steps form one test, because they share a database.
func TestReconcile_Long(t *testing.T) {
	t.Parallel()
	b := books{setupOn(t, dbtest.NewYoung(t)), map[domain.MessageID]string{}}
	b.do(`select leat_core.declare_channel(n, 'queue', 'standard', '{}', 'test') from unnest('{orders,billing,invoices,graves,crowded,brief,gone,eu}'::text[]) n;
		select leat_core.declare_channel('fragile', 'queue', 'standard', '{"dead_letter_to": "graves", "dead_letter_keep": false}', 'test'),
			leat_core.declare_channel('tiny', 'queue', 'standard', '{"limit_messages": 1, "overflow": "dropOldest"}', 'test'),
			leat_core.declare_channel('journal', 'stream', 'stream', '{}', 'test'),
			leat_core.declare_channel('to-invoices', 'exchange', 'fanout', '{}', 'test'),
			leat_core.declare_channel('shop', 'exchange', 'topic', '{}', 'test');
		select leat.declare_link('to-invoices', 'invoices'), leat.declare_link('shop', 'eu', 'topic', 'eu.#')`)

	// These first checks run before the "causes" projection is built. In round 0, each scenario starts a new log
	// partition between its steps. The full test adds a round that does not.
	orders, partitions := map[string]domain.MessageID{}, 0
	for round := range storyRounds() {
		for _, s := range orderStories {
			orders[s.name] = b.send("orders")
			s.tell(b, orders[s.name], func() {
				if round == 0 {
					partitions++
					dbtest.Age(t, b.pool, partitions)
				}
			})
			assert.Equal(t, s.want, b.of(orders[s.name], queries.ReconcileFilter{}), "%s, in round %d", s.name, round)
		}
	}
	everything := queries.ReconcileFilter{Source: "orders", Target: "invoices"}
	unindexed, _ := b.reconcile(everything)
	dbtest.Age(t, b.pool, partitions+3)
	b.checkProjectionBehind(everything)
	(flows{t, b.pool, b.Queries}).project()
	for _, s := range orderStories {
		assert.Equal(t, s.want, b.of(orders[s.name], queries.ReconcileFilter{}), s.name)
	}
	indexed, _ := b.reconcile(everything)
	assert.Equal(t, unindexed, indexed)

	b.checkOptions(orders)
	b.checkFilters()
	b.checkRecalls()
	b.checkOpenTransaction()
	b.checkBounds(everything)
	b.checkBadRequests()

	// Reconciling a short period reads only the log partitions of its messages, even if one of those is still a dead
	// letter.
	dbtest.BlockPartition(t, b.pool, partitions+2)
	require.Equal(t, "matched", b.of(orders["billed"], queries.ReconcileFilter{}))
	require.Equal(t, "dead in orders", b.of(orders["dead"], queries.ReconcileFilter{}))
}

// Of the runs of a message only the last is checked, wherever the period begins.
func (b books) checkRecalls() {
	order := b.end("orders", b.send("orders"), "ack")
	first := b.end("orders", b.recall("orders", order), "ack")
	last := b.end("orders", b.recall("orders", order), "ack")
	period := func(from, to domain.MessageID) verdicts {
		all, _ := b.reconcile(queries.ReconcileFilter{Source: "orders", Target: "invoices", From: domain.Position(from), To: domain.Position(to)})
		return all
	}
	require.Equal(b.t, verdicts{"recalled in orders": 2, fmt.Sprint("missing ", last): 1}, period(order, 0))
	b.send("invoices", last)
	require.Equal(b.t, verdicts{"recalled in orders": 2, "matched": 1}, period(order, 0))
	require.Equal(b.t, verdicts{"recalled in orders": 1}, period(first, last-1))

	// The invoice that deduplicates the last run's is older than the period.
	order = b.end("orders", b.send("orders"), "ack")
	b.sendOnce("invoices", order, order)
	last = b.end("orders", b.recall("orders", order), "ack")
	require.Equal(b.t, verdicts{"matched": 1}, period(last, 0))
}

func (b books) checkProjectionBehind(everything queries.ReconcileFilter) {
	defer b.SetReconcileBounds(100_000, 60)()
	all, page := b.reconcile(everything)
	require.Equal(b.t, "projection", page.Behind)
	var events int
	require.NoError(b.t, b.pool.QueryRow(b.t.Context(), `select count(*) from leat.events where position <= $1`, page.AsOf.Position).Scan(&events))
	require.Equal(b.t, 30, events)
	require.EqualValues(b.t, 1, all["matched"], "the first order")
}

func (b books) checkOptions(orders map[string]domain.MessageID) {
	long, short := time.Hour, time.Microsecond
	outsider := func(channel string) bool { return channel == "orders" || channel == "invoices" }
	for _, c := range []struct {
		story, want string
		filter      queries.ReconcileFilter
	}{
		{"billed", "matched", queries.ReconcileFilter{Within: &long}},
		{"billed", "late", queries.ReconcileFilter{Within: &short}},
		{"forgotten", "missing", queries.ReconcileFilter{Within: &long}},
		{"in flight", "underWay in orders", queries.ReconcileFilter{Within: &long}},
		{"in flight", "missing", queries.ReconcileFilter{Within: &short}},
		{"waiting on the way", "missing", queries.ReconcileFilter{Within: &short}},
		{"dead on the way", "dead in billing", queries.ReconcileFilter{Within: &short}},
		{"billed again much later", "repeated", queries.ReconcileFilter{Within: &short}},
		{"billed again much later", "matched", queries.ReconcileFilter{AtLeastOne: true}},
		{"forgotten", "missing", queries.ReconcileFilter{AtLeastOne: true}},
		{"waiting on the way", "missing", queries.ReconcileFilter{Via: []string{}}},
		{"waiting on the way", "underWay in billing", queries.ReconcileFilter{Via: []string{"billing"}}},
		{"corrected and billed", "matched", queries.ReconcileFilter{Via: []string{}}},
		{"through an exchange and a stream", "matched", queries.ReconcileFilter{MayRead: outsider}},
		{"waiting on the way", "undecided in ", queries.ReconcileFilter{MayRead: outsider}},
		{"dead on the way", "undecided in ", queries.ReconcileFilter{MayRead: outsider}},
		{"forgotten on the way", "missing", queries.ReconcileFilter{MayRead: outsider}},
	} {
		assert.Equal(b.t, c.want, b.of(orders[c.story], c.filter), "%s with %+v", c.story, c.filter)
	}
}

// checkFilters tests filters on each kind of source channel: an exchange, a queue of copies, and a stream.
func (b books) checkFilters() {
	ids := b.publish("shop",
		commands.Message{RoutingKey: "eu.de", Payload: []byte("1"), Headers: json.RawMessage(`{"paid":true}`)},
		commands.Message{RoutingKey: "eu.fr", Payload: []byte("1")},
		commands.Message{RoutingKey: "us", Payload: []byte("1")})
	french := b.end("eu", b.take("eu"), "ack")
	b.send("invoices", french-1)
	paid, inFrance := &spec.Match{Headers: json.RawMessage(`{"paid":true}`)}, &spec.Match{Pattern: new("*.fr")}
	entry := b.send("journal")
	var at time.Time
	require.NoError(b.t, b.pool.QueryRow(b.t.Context(), `select at from leat.events where position = $1`, entry).Scan(&at))
	missing := func(id domain.MessageID) string { return fmt.Sprint("missing ", id) }
	for _, c := range []struct {
		filter queries.ReconcileFilter
		want   verdicts
	}{
		{queries.ReconcileFilter{Source: "shop"}, verdicts{"matched": 1, missing(ids[1]): 1, missing(ids[2]): 1}},
		{queries.ReconcileFilter{Source: "shop", Match: paid}, verdicts{"matched": 1}},
		{queries.ReconcileFilter{Source: "shop", Match: inFrance}, verdicts{missing(ids[1]): 1}},
		{queries.ReconcileFilter{Source: "eu", Match: paid}, verdicts{"matched": 1}},
		{queries.ReconcileFilter{Source: "eu", Match: inFrance}, verdicts{missing(french): 1}},
		{queries.ReconcileFilter{Source: "eu", Until: at.Add(-time.Hour)}, verdicts{}},
		{queries.ReconcileFilter{Source: "journal", Since: at}, verdicts{missing(entry): 1}},
		{queries.ReconcileFilter{Source: "journal", Since: at, Within: new(time.Hour)}, verdicts{"underWay in journal": 1}},
		{queries.ReconcileFilter{Source: "journal", Since: at, Until: at}, verdicts{}},
		{queries.ReconcileFilter{Source: "journal", Since: at, Within: new(time.Duration)}, verdicts{missing(entry): 1}},
		{queries.ReconcileFilter{Source: "gone"}, verdicts{"cancelled in gone": int64(storyRounds())}},
	} {
		c.filter.Target = "invoices"
		got, _ := b.reconcile(c.filter)
		assert.Equal(b.t, c.want, got, "%+v", c.filter)
	}

	// The filter might have selected an erased message, or its copy.
	b.ok(b.broker.Erase(b.t.Context(), commands.EraseRequest{IDs: ids[1:2]}))
	for _, source := range []string{"shop", "eu"} {
		got, _ := b.reconcile(queries.ReconcileFilter{Source: source, Target: "invoices", Match: inFrance})
		assert.Equal(b.t, verdicts{"undecided in ": 1}, got, source)
	}
}

// An unrelated open transaction can put the reconciliation's cutoff between a handler's ack and the invoice that it
// publishes in the same transaction. The order then counts as in progress. A replication point is judged as of the cutoff too.
func (b books) checkOpenTransaction() {
	ctx := b.t.Context()
	order := b.send("orders")
	b.take("orders")
	b.declare("steps", commands.ChannelSpec{Kind: spec.Stream})
	b.do(`select leat.create_point('steps', 'worker')`)
	forgotten := b.end("orders", b.send("orders"), "ack")
	b.send("steps", forgotten)
	b.send("steps", b.end("orders", b.send("orders"), "ack"))
	b.do(`select leat.commit_point('steps', 'worker', 0, 0)`)
	handler, err := b.pool.Begin(ctx)
	require.NoError(b.t, err)
	other, err := b.pool.Begin(ctx)
	require.NoError(b.t, err)
	b.ok(handler.Exec(ctx, `select leat.ack('orders', $1)`, []string{b.receipts[order]}))
	b.ok(other.Exec(ctx, `select leat.publish('graves', '1')`))
	b.ok(handler.Exec(ctx, `select leat.publish('invoices', '1', caused_by => array[$1::bigint])`, order))
	require.NoError(b.t, handler.Commit(ctx))
	b.do(`select leat.commit_point('steps', 'worker', 1, 1)`)
	got, page := b.reconcile(queries.ReconcileFilter{Source: "orders", Target: "invoices", From: domain.Position(order)})
	require.Equal(b.t, verdicts{"underWay in orders": 1, fmt.Sprint("missing ", forgotten): 1, "underWay in steps": 1}, got)
	require.Equal(b.t, "transaction", page.Behind)
	require.NoError(b.t, other.Rollback(ctx))
	require.Equal(b.t, "matched", b.of(order, queries.ReconcileFilter{}))
}

// Smaller batches give the same result, except for a message whose descendants alone are too many.
func (b books) checkBounds(everything queries.ReconcileFilter) {
	want, _ := b.reconcile(everything)
	defer b.SetReconcileBounds(4, 100_000)()
	got, _ := b.reconcile(everything)
	large := 2 * int64(storyRounds()) // "a replaced invoice" and "recalled on the way" exceed the bound too
	want["undecided in "], want["matched"] = want["cancelled in crowded"]+large, want["matched"]-large
	delete(want, "cancelled in crowded")
	assert.Equal(b.t, want, got)
}

func (b books) checkBadRequests() {
	for want, filters := range map[domain.Code][]queries.ReconcileFilter{
		domain.ChannelNotFound: {{Source: "nowhere", Target: "invoices"}, {Source: "orders", Target: "nowhere"}, {Via: []string{"\x00"}}},
		domain.PositionAhead:   {{From: 1 << 60}},
		domain.InvalidField: {
			{Source: "orders", Target: "orders"},
			{Source: "orders"},
			{Within: new(-time.Second)},
			{From: 5, To: 3},
			{Cursor: "e30"},
			{Match: &spec.Match{Type: "exact"}},
			{Match: &spec.Match{Headers: json.RawMessage(`[]`)}},
			{Match: &spec.Match{Headers: json.RawMessage(`{"a":1e999999}`)}},
		},
	} {
		for _, f := range filters {
			if f.Source == "" {
				f.Source, f.Target = "orders", "invoices"
			}
			_, err := b.Reconcile(b.t.Context(), f)
			assert.Equal(b.t, want, code(err), "%+v: %v", f, err)
		}
	}
}

// A reconciliation reports that retention has dropped the start of the requested period, even if the log's first
// retained position has no event.
func TestReconcileAfterRetention_Long(t *testing.T) {
	t.Parallel()
	b := books{bench: setupOn(t, dbtest.NewYoung(t))}
	b.declare("orders", commands.ChannelSpec{})
	b.declare("invoices", commands.ChannelSpec{})
	dropped := func(since time.Time) bool {
		_, page := b.reconcile(queries.ReconcileFilter{Source: "orders", Target: "invoices", Since: since})
		return page.Dropped
	}
	past := time.Unix(0, 0)
	require.False(t, dropped(past))
	for range 2 {
		b.do(`select setval('leat.position_seq', (last_value / $1 + 1) * $1 + 5), leat.make_partitions() from leat.position_seq`, dbtest.AgedPartition)
		b.send("orders")
	}
	begin, err := (&eventstore.Retention{Store: eventstore.New(b.pool), Age: time.Nanosecond}).Drop(t.Context())
	require.NoError(t, err)
	require.Greater(t, begin, domain.Position(1))
	assert.True(t, dropped(time.Time{}))
	assert.True(t, dropped(past))
	assert.False(t, dropped(time.Now().Add(time.Hour)))
}
