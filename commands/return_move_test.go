package commands_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/projections/testdata/invariants"
)

// A move takes what a framework has published, and what a deleted queue has forwarded. It keeps their order, and follows no link.
func TestMove(t *testing.T) {
	t.Parallel()
	b := withErrorQueue(t, 0, "gone")
	b.setPolicy("gone", commands.PolicyPatch{DeadLetterKey: new("error")})
	b.declare("new", spec.FIFO, commands.PolicyPatch{})
	b.declare("archive", spec.Standard, commands.PolicyPatch{})
	b.link("new", "archive", spec.Match{})
	b.setPolicy("new", limit(1))
	origins := b.publish("failed",
		commands.Message{RoutingKey: "a", Payload: []byte("1"), Headers: []byte(`{"fault":"timeout"}`)},
		commands.Message{RoutingKey: "b", Payload: []byte("other")})
	b.makeDead("gone", "a", "2")
	b.publishTexts("failed", "a", "3")
	require.NoError(t, b.DeleteChannel(ctx, "test", "gone", true))

	result := b.giveBack(commands.ReturnRequest{To: "new", Filter: &commands.ReturnFilter{RoutingKey: new("a")}})
	require.Equal(t, map[string]int64{"new": 3}, result.Returned)
	require.Empty(t, result.Skipped)
	require.Equal(t, []string{"ready:1", "ready:3", ""}, []string{b.states("failed"), b.states("new"), b.states("archive")})
	require.Equal(t, []string{`operator {"to": "new", "moved": true, "returned": true}`}, texts(t, b.pool,
		`select actor || ' ' || data from leat.events where kind = 'message.redriven' order by position desc limit 1`))
	b.verify()

	moved := b.receive("new", 3)
	require.Equal(t, []string{"1", "2", "3"}, payloads(moved))
	assert.Equal(t, []any{origins[0], "timeout"}, []any{moved[0].OriginMessageID, headers(t, moved[0].Headers)["fault"]})
	assert.Equal(t, "a", moved[1].RoutingKey)
	assert.Contains(t, headers(t, moved[1].Headers), "leat-deaths")

	// A message that was moved can be moved again.
	b.giveBack(commands.ReturnRequest{To: "archive"})
	again, err := b.Return(ctx, commands.ReturnRequest{Queue: "archive", To: "failed", All: true})
	require.NoError(t, err)
	require.Equal(t, map[string]int64{"failed": 1}, again.Returned)
	back := b.receive("failed", 1)[0]
	require.Equal(t, []any{origins[1], "b"}, []any{back.OriginMessageID, back.RoutingKey})
	b.verify()
	checker := invariants.New(0)
	require.NoError(t, checker.Read(ctx, b.pool))
	require.Empty(t, checker.Violations)
}

func TestMoveRunsNothingTwice(t *testing.T) {
	t.Parallel()
	b := withErrorQueue(t, 0, "new")
	for _, source := range []string{"keeps", "gone", "secret"} {
		b.declare(source, spec.Standard, commands.PolicyPatch{DeadLetterTo: new("failed")})
		b.makeDead(source, "k", "1")
	}
	require.NoError(t, b.DeleteChannel(ctx, "test", "gone", true))
	for _, req := range []commands.ReturnRequest{{}, {IDs: b.queuedIDs("failed")}, {Filter: &commands.ReturnFilter{Reason: "rejected"}}} {
		req.To = "new"
		req.Permits = func(queue string) bool { return queue != "secret" }
		require.Equal(t, obstacles{{Reason: "kept", Source: "keeps"}: 1, {Reason: "kept", Source: "gone"}: 1, {Reason: "kept"}: 1}, b.giveBack(req).Skipped)
	}
	require.EqualValues(t, 1, b.giveBack(commands.ReturnRequest{}).Skipped[commands.ReturnObstacle{Reason: "kept", Source: "gone"}])
	require.Empty(t, b.states("new"))
}

func TestMoveChecksItsTarget(t *testing.T) {
	t.Parallel()
	b := withErrorQueue(t, 0, "new")
	b.publishTexts("failed", "k", "1")
	exec(t, b.pool, `select leat_core.declare_channel('stream', 'stream', 'stream', '{}', 'test')`)
	for target, code := range map[string]domain.Code{
		"failed": domain.InvalidField, "nowhere": domain.ChannelNotFound, "stream": eventstore.NoQueue("stream", "stream").Code,
	} {
		_, err := b.Return(ctx, commands.ReturnRequest{Queue: "failed", To: target, All: true})
		assert.Equal(t, code, refusal(t, err).Code, target)
	}

	// The broker has not noticed yet that the target was recreated.
	b.giveBack(commands.ReturnRequest{To: "new", Filter: &commands.ReturnFilter{From: "new"}})
	exec(t, b.pool, `select leat_core.delete_channel('new', true, 'test'); select leat_core.declare_channel('new', 'queue', 'standard', '{}', 'test')`)
	require.Equal(t, map[string]int64{"new": 1}, b.giveBack(commands.ReturnRequest{To: "new"}).Returned)
}

// A filter describes the dead letter, and not its copy in the error queue.
func TestReturnSelectsLikeRecover(t *testing.T) {
	t.Parallel()
	b := withErrorQueue(t, 0, "q", "secret", "new")
	b.setPolicy("q", commands.PolicyPatch{DeadLetterKey: new("error")})
	fail := func(queue, key, detail, class string) {
		b.publishTexts(queue, key, key+detail+class)
		_, err := b.Nack(ctx, commands.NackRequest{
			SettleRequest: settle(queue, b.receive(queue, 1)...), Action: commands.DeadLetterAction, Reason: detail, ErrorClass: class,
		})
		require.NoError(t, err)
	}
	now := func() (at time.Time) {
		require.NoError(t, b.pool.QueryRow(ctx, `select clock_timestamp()`).Scan(&at))
		return at
	}
	fail("q", "early", "", "")
	begin := now()
	fail("q", "k", "no order 17", "")
	fail("q", "k", "no order 18", "")
	fail("q", "k", "slow", "Timeout")
	fail("q", "ann", "slow", "")
	fail("q", "", "keyless", "")
	end := now()
	fail("q", "late", "slow", "")
	for _, c := range []struct {
		filter commands.ReturnFilter
		want   []string
	}{
		{commands.ReturnFilter{RoutingKey: new("error")}, nil},
		{commands.ReturnFilter{Detail: new("no order *")}, []string{"kno order 17", "kno order 18"}},
		{commands.ReturnFilter{Detail: new("slow"), ErrorClass: new("Timeout")}, []string{"kslowTimeout"}},
		{commands.ReturnFilter{RoutingKey: new("ann")}, []string{"annslow"}},
		{commands.ReturnFilter{WithoutKey: true}, []string{"keyless"}},
		{commands.ReturnFilter{DiedAfter: begin, DiedBefore: end}, nil},
		{commands.ReturnFilter{DiedBefore: begin}, []string{"early"}},
		{commands.ReturnFilter{DiedAfter: end}, []string{"lateslow"}},
	} {
		require.EqualValues(t, len(c.want), b.giveBack(commands.ReturnRequest{Filter: &c.filter}).Returned["q"], "%+v", c.filter)
		require.ElementsMatch(t, c.want, payloads(b.poll(commands.PollRequest{Queue: "q"})))
	}

	// The result does not tell whether a text matches that the caller may not read.
	fail("secret", "k", "salary", "")
	for _, to := range []string{"", "new"} {
		for _, guess := range []string{"salary", "other"} {
			req := commands.ReturnRequest{To: to, Filter: &commands.ReturnFilter{Detail: &guess}, Permits: func(string) bool { return false }}
			require.Equal(t, obstacles{{Reason: "forbidden"}: 1}, b.giveBack(req).Skipped)
		}
	}

	b.publishTexts("failed", "k", "earlier")
	between := now()
	b.publishTexts("failed", "k", "later")
	b.giveBack(commands.ReturnRequest{To: "new", Filter: &commands.ReturnFilter{DiedAfter: between}})
	require.Equal(t, []string{"later"}, payloads(b.poll(commands.PollRequest{Queue: "new"})))
}
