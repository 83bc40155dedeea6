package commands_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
)

// together starts calls one by one while a batcher is held, so that they form one batch in this order. It returns their errors.
func together(t *testing.T, hold func() (waiting func() int, release func()), calls ...func() error) []error {
	t.Helper()
	waiting, release := hold()
	errs := make([]error, len(calls))
	var running sync.WaitGroup
	for i, call := range calls {
		running.Go(func() { errs[i] = call() })
		require.Eventually(t, func() bool { return waiting() == i+1 }, timeout, time.Millisecond)
	}
	release()
	running.Wait()
	return errs
}

// commitsBy returns how many database transactions have written the events of the actors that match a pattern.
func (b broker) commitsBy(actors string) (n int) {
	b.t.Helper()
	require.NoError(b.t, b.pool.QueryRow(ctx, `select count(distinct xmin::text) from leat.events where actor ~ $1`, actors).Scan(&n))
	return n
}

// forward returns a transaction that acks a delivery and publishes to channels, with the actor as its payload.
func forward(actor string, d commands.Delivery, m commands.Message, channels ...string) commands.Transaction {
	t := commands.Transaction{Ack: []commands.SettleRequest{{Queue: d.Channel, Actor: actor, Receipts: []string{d.Receipt.String()}}}}
	m.Payload = fmt.Appendf(nil, "%q", actor)
	for _, channel := range channels {
		t.Publish = append(t.Publish, commands.PublishRequest{Channel: channel, Actor: actor, Messages: []commands.Message{m}})
	}
	return t
}

func (b broker) transacting(t commands.Transaction, result *commands.TransactionResult) func() error {
	return func() (err error) {
		*result, err = b.Transact(ctx, t)
		return err
	}
}

// Concurrent transactions share one commit. A refused one leaves no trace, and costs the others nothing. Each keeps its actor,
// its cause and its place in the order.
func TestG3G8TransactionsShareACommitAndFailAlone(t *testing.T) {
	t.Parallel()
	for _, mode := range []string{spec.Standard, spec.FIFO} {
		b := setup(t)
		b.declare("in", mode, commands.PolicyPatch{})
		b.declare("out", mode, commands.PolicyPatch{})
		b.declare("small", spec.Standard, commands.PolicyPatch{Limit: commands.LimitPatch{Messages: new(int64(1))}})
		b.stream("versions", commands.PolicyPatch{Versioned: new(true)})
		b.publishTexts("in", "k", numbered(10)...)
		in := b.receive("in", 10)
		stale := in[9]
		stale.Receipt.Delivery--
		var plain commands.Message
		first, once := commands.Message{RoutingKey: "k", ExpectedVersion: new(int64(0))}, commands.Message{DedupID: "once"}
		cases := []struct {
			commands.Transaction
			code domain.Code
		}{
			{forward("ok0", in[0], plain, "small", "out"), ""},
			{forward("stale", stale, plain, "out"), domain.ReceiptUnknown},
			{forward("ok1", in[1], first, "versions"), ""},
			{forward("version", in[2], first, "versions"), domain.VersionConflict},
			{forward("ok3", in[3], once, "out"), ""},
			{forward("dedup", in[4], once, "out"), domain.DedupConflict},
			{forward("full", in[5], plain, "out", "small"), domain.QueueFull},
			{forward("ok6", in[6], plain, "out"), ""},
			{forward("repeat", in[6], plain, "out"), ""},
		}
		results, calls := make([]commands.TransactionResult, len(cases)), make([]func() error, len(cases))
		for i, c := range cases {
			calls[i] = b.transacting(c.Transaction, &results[i])
		}
		for i, err := range together(t, b.HoldTransactions, calls...) {
			if cases[i].code == "" {
				require.NoError(t, err, i)
			} else {
				require.Equal(t, cases[i].code, refusal(t, err).Code, i)
			}
			require.Equal(t, i == len(cases)-1, results[i].Duplicate, i)
		}
		require.Equal(t, 1, b.commitsBy("^ok"))
		require.Zero(t, b.commitsBy("stale|version|dedup|full|repeat"))
		out := b.receive("out", 3)
		require.Equal(t, []string{`"ok0"`, `"ok3"`, `"ok6"`}, payloads(out))
		require.Equal(t, results[0].Publish[1].Messages[0].MessageID, out[0].MessageID)
		for i, n := range []int{0, 3, 6} {
			require.Equal(t, []domain.MessageID{in[n].MessageID}, out[i].CausedBy)
			require.Equal(t, []string{fmt.Sprint("ok", n), fmt.Sprint("ok", n)}, texts(t, b.pool, `
				select actor from leat.events where position = $1 or kind = 'message.acked' and $2 = any (message_ids)`, out[i].MessageID, in[n].MessageID))
		}
		require.Equal(t, 6, b.ack("in", in...).Settled, "the refused transactions have acked nothing")
		b.verify()
	}
}

// If the database commits a group in spite of a refusal that the broker has read, that transaction fails with an internal
// error. The others have succeeded.
func TestCommittedRefusalIsAnError(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("in", spec.Standard, commands.PolicyPatch{})
	b.declare("small", spec.Standard, commands.PolicyPatch{Limit: commands.LimitPatch{Messages: new(int64(1))}})
	b.stream("s", commands.PolicyPatch{})
	b.publishTexts("in", "", numbered(3)...)
	b.publishTexts("s", "", "0")
	in := b.receive("in", 3)
	in[2].Receipt.Delivery--
	exec(t, b.pool, `select leat.create_point('s', 'p'), leat.commit_point('s', 'p', 0, 0);
		create or replace function leat_core.roll_back_refusals() returns void language sql as ''`)
	repeated := forward("repeated", commands.Delivery{}, commands.Message{}, "s")
	repeated.Ack, repeated.Commit = nil, []commands.PointCommit{{Stream: "s", Point: "p"}}
	var calls []func() error
	for _, tx := range []commands.Transaction{
		forward("ok", in[0], commands.Message{}, "small"), forward("full", in[1], commands.Message{}, "small"), forward("stale", in[2], commands.Message{}, "s"), repeated,
	} {
		calls = append(calls, b.transacting(tx, new(commands.TransactionResult)))
	}
	errs := together(t, b.HoldTransactions, calls...)
	require.NoError(t, errs[0])
	for _, err := range errs[1:] {
		require.ErrorContains(t, err, "PostgreSQL has committed the other parts")
	}
}

// Commits of points share the commit too. One that is out of order, or that repeats another, publishes nothing. The messages
// of one point keep the order of its offsets, whichever way they take.
func TestPointCommitsShareACommit(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.stream("s", commands.PolicyPatch{})
	b.declare("out", spec.Standard, commands.PolicyPatch{})
	b.exchange("via", spec.Fanout)
	b.link("via", "out", spec.Match{})
	ids := b.publish("s", commands.Message{Payload: []byte("0")}, commands.Message{Payload: []byte("1")})
	exec(t, b.pool, `select leat.create_point('s', p) from unnest(array['a', 'b', 'c']) p`)
	results := make([]commands.TransactionResult, 5)
	commit := func(n int, actor, point string, offset domain.Offset) func() error {
		tx := forward(actor, commands.Delivery{}, commands.Message{}, []string{"via", "out"}[offset])
		tx.Ack, tx.Commit = nil, []commands.PointCommit{{Stream: "s", Point: point, Actor: actor, From: offset, Last: domain.StreamPosition{Offset: offset}}}
		return b.transacting(tx, &results[n])
	}
	errs := together(t, b.HoldTransactions, commit(0, "ok0", "b", 0), commit(1, "ok1", "b", 1), commit(2, "ahead", "c", 1), commit(3, "ok2", "a", 0), commit(4, "repeat", "a", 0))
	require.Equal(t, domain.PointMoved, refusal(t, errs[2]).Code)
	require.Equal(t, []error{nil, nil, errs[2], nil, nil}, errs)
	require.True(t, results[4].Duplicate)
	require.Equal(t, 1, b.commitsBy("^ok"))
	require.Zero(t, b.commitsBy("ahead|repeat"))
	out := b.receive("out", 3)
	require.Equal(t, []string{`"ok0"`, `"ok2"`, `"ok1"`}, payloads(out))
	for i, d := range out {
		require.Equal(t, []domain.MessageID{ids[i/2]}, d.CausedBy)
	}
}

// A transaction that waits for a lock, or whose caller has left, does not hold up the others of its group.
func TestBlockedAndCancelledTransactionsLeaveTheirGroup(t *testing.T) {
	t.Parallel()
	b := setup(t)
	for _, queue := range []string{"in", "locked", "out"} {
		b.declare(queue, spec.FIFO, commands.PolicyPatch{})
	}
	b.publishTexts("in", "k", numbered(4)...)
	in := b.receive("in", 4)
	open, err := b.pool.Begin(ctx)
	require.NoError(t, err)
	defer func() { _ = open.Rollback(ctx) }()
	_, err = open.Exec(ctx, `select leat.publish('locked', '1')`)
	require.NoError(t, err)
	start := func(ctx context.Context, tx commands.Transaction) chan error {
		ended := make(chan error, 1)
		go func() { _, err := b.Transact(ctx, tx); ended <- err }()
		return ended
	}
	waiting, release := b.HoldTransactions()
	early, leaveEarly := context.WithCancel(ctx)
	late, leaveLate := context.WithCancel(ctx)
	withdrawn, abandoned := start(early, forward("early", in[0], commands.Message{}, "out")), start(late, forward("late", in[1], commands.Message{}, "out"))
	blocked, free := start(ctx, forward("blocked", in[2], commands.Message{}, "locked")), start(ctx, forward("free", in[3], commands.Message{}, "out"))
	require.Eventually(t, func() bool { return waiting() == 4 }, timeout, time.Millisecond)
	leaveEarly()
	require.ErrorIs(t, <-withdrawn, context.Canceled)
	release()
	require.Eventually(t, func() bool { return waiting() == 0 }, timeout, time.Millisecond)
	leaveLate()
	if err := <-abandoned; err != nil { // its group may have committed before it left
		require.ErrorIs(t, err, context.Canceled)
	}
	require.NoError(t, <-free)
	require.Empty(t, blocked)
	require.NoError(t, open.Commit(ctx))
	require.NoError(t, <-blocked)
	require.ElementsMatch(t, []string{`"late"`, `"free"`}, payloads(b.receive("out", 2)))
	require.Equal(t, 1, b.ack("in", in...).Settled, "only the withdrawn transaction has not acked")
	b.verify()
}
