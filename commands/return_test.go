package commands_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/migrations/dbtest"
	"leat/projections/testdata/invariants"
)

type obstacles = map[commands.ReturnObstacle]int64

// moving is the policy of a queue that moves its dead letters to the queue failed.
func moving() commands.PolicyPatch {
	return commands.PolicyPatch{DeadLetterTo: new("failed"), DeadLetterKeep: new(false)}
}

// withErrorQueue runs a broker with the error queue failed, and standard queues that move their dead letters there.
func withErrorQueue(t *testing.T, page int, sources ...string) broker {
	t.Helper()
	b := serve(t, dbtest.Borrow(t), commands.Config{DeadLetterPage: page})
	b.declare("failed", spec.Standard, commands.PolicyPatch{})
	for _, name := range sources {
		b.declare(name, spec.Standard, moving())
	}
	return b
}

// giveBack returns messages of the queue failed: all of them, unless the request selects some.
func (b broker) giveBack(req commands.ReturnRequest) commands.ReturnResult {
	b.t.Helper()
	req.Queue = "failed"
	req.Actor = "operator"
	req.All = req.IDs == nil && req.Filter == nil
	result, err := b.Return(ctx, req)
	require.NoError(b.t, err)
	return result
}

func (b broker) rejectIn(queue string, deliveries ...commands.Delivery) {
	b.t.Helper()
	_, err := b.Nack(ctx, commands.NackRequest{SettleRequest: settle(queue, deliveries...), Action: commands.DeadLetterAction})
	require.NoError(b.t, err)
}

func (b broker) setPolicy(queue string, patch commands.PolicyPatch) {
	b.t.Helper()
	_, err := b.AlterChannel(ctx, "test", queue, patch)
	require.NoError(b.t, err)
}

func (b broker) queuedIDs(queue string) (ids []domain.MessageID) {
	b.t.Helper()
	require.NoError(b.t, b.pool.QueryRow(ctx, `select array_agg(message_id order by message_id) from leat.queue_messages where channel = $1`, queue).Scan(&ids))
	return ids
}

// A message returns to the queue in which it failed and nowhere else, as it was there.
func TestReturn(t *testing.T) {
	t.Parallel()
	b := withErrorQueue(t, 0, "billing", "shipping")
	b.setPolicy("billing", commands.PolicyPatch{DeadLetterKey: new("error"), MessageTTL: new(time.Hour)})
	b.setPolicy("failed", commands.PolicyPatch{MaxPriority: new(2)})
	b.declare("archive", spec.Standard, commands.PolicyPatch{})
	b.link("billing", "archive", spec.Match{})
	origin := b.publish("billing", commands.Message{
		RoutingKey: "order-1", Payload: []byte("1"), Priority: 7, Headers: []byte(`{"tenant":"a","amqp-keys":["cc"]}`),
	})[0]
	b.rejectIn("billing", b.receive("billing", 1)...)
	b.makeDead("shipping", "order-2", "2", "3")

	for deaths := 1; deaths <= 2; deaths++ {
		result := b.giveBack(commands.ReturnRequest{Filter: &commands.ReturnFilter{From: "billing"}})
		require.Equal(t, map[string]int64{"billing": 1}, result.Returned)
		require.Empty(t, result.Skipped)
		require.Equal(t, []string{"1"}, texts(t, b.pool, `select count(*)::text from leat.queue_messages m, leat.events e
			where m.channel = 'billing' and e.kind = 'message.copied' and m.message_id = any (e.message_ids) and m.expires_at = e.at + interval '1 h'`))
		again := b.receive("billing", 1)[0]
		assert.Equal(t, []any{origin, "order-1", 7, 1}, []any{again.OriginMessageID, again.RoutingKey, again.Priority, again.Attempt})
		got := headers(t, again.Headers)
		assert.Equal(t, []any{"a", []any{"cc"}}, []any{got["tenant"], got["amqp-keys"]})
		assert.EqualValues(t, deaths, got["leat-deaths"].([]any)[0].(map[string]any)["count"])
		b.rejectIn("billing", again)
	}
	require.Equal(t, "ready:1", b.states("archive"))

	require.Empty(t, b.giveBack(commands.ReturnRequest{Filter: &commands.ReturnFilter{Reason: "expired"}}).Returned)
	result := b.giveBack(commands.ReturnRequest{Filter: &commands.ReturnFilter{Reason: "rejected"}})
	require.Equal(t, map[string]int64{"billing": 1, "shipping": 2}, result.Returned)
	require.Empty(t, b.states("failed"))
	require.Equal(t, []string{"2", "3"}, payloads(b.receive("shipping", 2)))
	require.Equal(t, []string{`operator {"to": "shipping", "returned": true}`}, texts(t, b.pool,
		`select actor || ' ' || data from leat.events where kind = 'message.redriven' order by position desc limit 1`))
	require.Equal(t, []string{"0"}, texts(t, b.pool, `select (leat_core.held_change((leat_core.live_channel('failed')).id, 0, 0)).total::text`))
	b.verify()
	checker := invariants.New(0)
	require.NoError(t, checker.Read(ctx, b.pool))
	require.Empty(t, checker.Violations)
}

// What cannot return stays in the error queue, and is counted with its reason.
func TestReturnSkips(t *testing.T) {
	t.Parallel()
	b := withErrorQueue(t, 2, "q", "gone", "secret")
	b.makeDead("q", "k", "in flight", "delayed", "dead")
	taken := b.receive("failed", 3)
	exec(t, b.pool, `select leat.nack('failed', $1, 'retry', '1h')`, receipts(taken[1:2]))
	b.rejectIn("failed", taken[2])
	b.publish("failed", commands.Message{Payload: []byte("forged"), Headers: []byte(`{"leat-deaths":[{"queue":"q"}]}`)})
	b.makeDead("gone", "k", "1")
	require.NoError(t, b.DeleteChannel(ctx, "test", "gone", true))
	b.declare("gone", spec.Standard, commands.PolicyPatch{})
	b.makeDead("secret", "k", "1")
	b.makeDead("q", "k", "returns")
	ids := b.queuedIDs("failed")

	want := []commands.ReturnObstacle{
		{Reason: "in_flight", Source: "q"},
		{Reason: "delayed", Source: "q"},
		{Reason: "dead", Source: "q"},
		{Reason: "not_dead_letter"},
		{Reason: "source_gone", Source: "gone"},
		{Reason: "forbidden"},
		{Reason: "not_found"},
	}
	permits := func(queue string) bool { return queue != "secret" }
	all := b.giveBack(commands.ReturnRequest{Permits: permits})
	require.Equal(t, map[string]int64{"q": 1}, all.Returned)
	require.Len(t, all.Skipped, len(want)-1)
	byID := b.giveBack(commands.ReturnRequest{Permits: permits, IDs: append(ids, ids[0])})
	require.Empty(t, byID.Returned)
	for i, obstacle := range want {
		assert.Equal(t, obstacle, byID.Failed[ids[i]])
		assert.EqualValues(t, 1, byID.Skipped[obstacle], obstacle)
		assert.Equal(t, obstacle.Reason != "not_found", all.Skipped[obstacle] == 1, obstacle)
	}
	b.verify()
}

// A source has kept a dead letter unless the same forward removed it, whatever has happened since.
func TestReturnLeavesWhatTheSourceHasKept(t *testing.T) {
	t.Parallel()
	b := withErrorQueue(t, 0, "q")
	b.declare("elsewhere", spec.Standard, commands.PolicyPatch{})
	b.makeDead("q", "k", "moved")
	b.setPolicy("q", commands.PolicyPatch{DeadLetterKeep: new(true)})
	kept := b.makeDead("q", "k", "still dead", "redriven", "moved the second time", "recovered")
	b.setPolicy("q", moving())
	redrive := byID(kept[1])
	redrive.To = "elsewhere"
	b.recover(redrive)
	b.recover(byID(kept[2]))
	b.rejectIn("q", b.receive("q", 1)...)
	b.recover(byID(kept[3]))
	b.ack("q", b.receive("q", 1)...)
	b.setPolicy("q", commands.PolicyPatch{DeadLetterKeep: new(true)})

	result := b.giveBack(commands.ReturnRequest{})
	require.Equal(t, obstacles{{Reason: "kept", Source: "q"}: 4}, result.Skipped)
	require.Equal(t, []string{"moved", "moved the second time"}, payloads(b.poll(commands.PollRequest{Queue: "q"})))
}

// The events of a forward may lie far apart, because other transactions take positions in between.
func TestReturnFindsDistantEvents(t *testing.T) {
	t.Parallel()
	b := setupOwn(t)
	b.declare("failed", spec.Standard, commands.PolicyPatch{})
	b.declare("q", spec.Standard, moving())
	exec(t, b.pool, `alter sequence leat.position_seq increment 5000`)
	b.makeDead("q", "k", "1", "2", "3")
	last := b.queuedIDs("failed")[2]
	require.Equal(t, map[string]int64{"q": 1}, b.giveBack(commands.ReturnRequest{IDs: []domain.MessageID{last}}).Returned)
	require.Equal(t, []string{"3"}, payloads(b.receive("q", 1)))
}

// Like a redrive, a return exceeds a limit, waits for a FIFO key that a publish holds, and does not pass an open circuit.
func TestReturnIntoFIFOQueue(t *testing.T) {
	t.Parallel()
	b := withErrorQueue(t, 1)
	policy := moving()
	policy.Circuit = commands.CircuitPatch{Enabled: new(false)}
	b.declare("q", spec.FIFO, policy)
	b.makeDead("q", "a", "1")
	b.makeDead("q", "a", "2")
	b.makeDead("q", "b", "3")
	b.setPolicy("q", limit(1))
	exec(t, b.pool, `select leat.open_circuit('q', 'b')`)

	open, err := b.pool.Begin(ctx)
	require.NoError(t, err)
	defer func() { _ = open.Rollback(ctx) }()
	_, err = open.Exec(ctx, `select leat.publish('q', '0'::text, routing_key => 'a')`)
	require.NoError(t, err)
	committed := make(chan error, 1)
	commit := func(string) bool { // the job asks just before its first attempt
		time.AfterFunc(50*time.Millisecond, func() { committed <- open.Commit(ctx) })
		return true
	}
	result := b.giveBack(commands.ReturnRequest{Permits: commit})
	require.NoError(t, <-committed)
	require.Equal(t, map[string]int64{"q": 3}, result.Returned)
	require.EqualValues(t, 1, result.CircuitOpen)
	require.Equal(t, "dead:1 ready:3", b.states("q"))
	require.Equal(t, []string{"0", "1", "2"}, payloads(b.receive("q", 3)))
	b.verify()
}

// An interrupted return can be run again, and leaves alone what fails again while it runs.
func TestReturnInPages(t *testing.T) {
	t.Parallel()
	b := withErrorQueue(t, 2, "q")
	for i := range 6 {
		b.publish("q", commands.Message{Payload: fmt.Append(nil, i), Priority: i % 3})
		b.rejectIn("q", b.receive("q", 1)...)
	}
	interrupted, cancel := context.WithCancel(ctx)
	defer cancel()
	first, err := b.Return(interrupted, commands.ReturnRequest{Queue: "failed", All: true, Progress: func(commands.ReturnResult) { cancel() }})
	require.ErrorIs(t, err, context.Canceled)
	require.EqualValues(t, 2, first.Returned["q"])
	b.ack("q", b.receive("q", 2)...)

	failAgain := func(commands.ReturnResult) { b.rejectIn("q", b.receive("q", 2)...) }
	require.EqualValues(t, 4, b.giveBack(commands.ReturnRequest{Progress: failAgain}).Returned["q"])
	require.Equal(t, "ready:4", b.states("failed"))
	b.verify()
}

func TestTwoReturnsAtOnce(t *testing.T) {
	t.Parallel()
	b := withErrorQueue(t, 3, "q")
	for _, payload := range numbered(20) {
		b.makeDead("q", "k", payload)
	}
	var results [2]commands.ReturnResult
	var operators sync.WaitGroup
	for i := range results {
		operators.Go(func() {
			var err error
			results[i], err = b.Return(ctx, commands.ReturnRequest{Queue: "failed", All: true})
			assert.NoError(t, err)
		})
	}
	operators.Wait()
	require.EqualValues(t, 20, results[0].Returned["q"]+results[1].Returned["q"])
	require.ElementsMatch(t, numbered(20), payloads(b.poll(commands.PollRequest{Queue: "q"})))
	b.verify()
}

// A message that expires again after a return is forwarded again: an operator has closed that cycle.
func TestReturnedMessageExpiresAgain(t *testing.T) {
	t.Parallel()
	b := withErrorQueue(t, 0, "q")
	b.setPolicy("q", commands.PolicyPatch{DeadLetterExpired: new(true), MessageTTL: new(time.Millisecond)})
	b.publishTexts("q", "k", "1")
	for range 2 {
		b.waitStates("failed", "ready:1")
		require.Equal(t, map[string]int64{"q": 1}, b.giveBack(commands.ReturnRequest{}).Returned)
	}
}

func TestReturnRefusals(t *testing.T) {
	t.Parallel()
	b := withErrorQueue(t, 0)
	b.declare("ordered", spec.FIFO, commands.PolicyPatch{})
	for _, c := range []struct {
		req  commands.ReturnRequest
		code domain.Code
	}{
		{commands.ReturnRequest{Queue: "failed"}, domain.InvalidRequest},
		{commands.ReturnRequest{Queue: "failed", All: true, IDs: []domain.MessageID{1}}, domain.InvalidRequest},
		{commands.ReturnRequest{Queue: "failed", IDs: []domain.MessageID{0}}, domain.InvalidField},
		{commands.ReturnRequest{Queue: "failed", Filter: &commands.ReturnFilter{}}, domain.InvalidField},
		{commands.ReturnRequest{Queue: "failed", Filter: &commands.ReturnFilter{Reason: "boredom"}}, domain.InvalidField},
		{commands.ReturnRequest{Queue: "failed", Filter: &commands.ReturnFilter{From: "nowhere"}}, domain.ChannelNotFound},
		{commands.ReturnRequest{Queue: "nowhere", All: true}, domain.ChannelNotFound},
		{commands.ReturnRequest{Queue: "ordered", All: true}, domain.InvalidField},
	} {
		_, err := b.Return(ctx, c.req)
		assert.Equal(t, c.code, refusal(t, err).Code, "%+v", c.req)
	}
	const largest = domain.MessageID(1<<63 - 1)
	require.Equal(t, "not_found", b.giveBack(commands.ReturnRequest{IDs: []domain.MessageID{largest}}).Failed[largest].Reason)
}

func TestReturnIsAUseOfItsTarget(t *testing.T) {
	t.Parallel()
	b := withErrorQueue(t, 0, "q")
	b.makeDead("q", "k", "1")
	b.setPolicy("q", commands.PolicyPatch{DeleteAfter: new(time.Hour)})
	exec(t, b.pool, `delete from leat.queue_uses`)
	b.giveBack(commands.ReturnRequest{})
	require.Equal(t, []string{"q"}, texts(t, b.pool,
		`select distinct c.name::text from leat.queue_uses u join leat.channels c on c.id = u.channel_id where u.used_until > now()`))
}
