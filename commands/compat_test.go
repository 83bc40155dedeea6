package commands_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore"
	"leat/migrations/dbtest"
)

// The Tx commands see the transaction's changes, and take effect only when it commits.
func TestCommandsInTransaction(t *testing.T) {
	t.Parallel()
	pool := dbtest.New(t)
	b := serve(t, pool, commands.Config{})
	b.declare("q", commands.FIFO, commands.PolicyPatch{Lease: new(time.Hour), DeleteAfter: new(time.Hour)})
	b.publishTexts("q", "k", "1", "2", "3")
	succeeds := func(_ any, err error) { require.NoError(t, err) }
	settles := func(result commands.SettleResult, err error) {
		require.NoError(t, err)
		require.Equal(t, 1, result.Settled)
	}
	for _, commit := range []bool{false, true} {
		tx, err := pool.Begin(ctx)
		require.NoError(t, err)
		t.Cleanup(func() { _ = tx.Rollback(ctx) })
		take := func(payload string) commands.SettleRequest {
			got, err := b.PollTx(ctx, tx, commands.PollRequest{Queue: "q", Max: 1})
			require.NoError(t, err)
			require.Equal(t, []string{payload}, payloads(got))
			return settle("q", got...)
		}
		_, created, err := b.DeclareChannelTx(ctx, tx, "me", commands.ChannelSpec{Name: "new", Kind: commands.Queue})
		require.NoError(t, err)
		require.True(t, created)
		succeeds(b.PurgeTx(ctx, tx, "new", "me"))

		held := take("1")
		extended, _, err := b.ExtendTx(ctx, tx, commands.ExtendRequest{SettleRequest: held})
		settles(extended, err)
		settles(b.ReleaseTx(ctx, tx, held))
		settles(b.AckTx(ctx, tx, take("1")))
		settles(b.NackTx(ctx, tx, commands.NackRequest{SettleRequest: take("2"), Action: commands.DeadLetterAction}))
		circuit, dead := commands.CircuitRequest{Queue: "q", RoutingKey: "k"}, commands.DeadLetters{Queue: "q", All: true}
		succeeds(b.CloseCircuitTx(ctx, tx, circuit, false))
		succeeds(b.RecoverTx(ctx, tx, commands.RecoverRequest{DeadLetters: dead}))
		settles(b.AckTx(ctx, tx, take("2")))
		succeeds(b.OpenCircuitTx(ctx, tx, circuit))

		require.Equal(t, "ready:3", b.states("q"))
		if commit {
			require.NoError(t, tx.Commit(ctx))
		} else {
			succeeds(b.PurgeDeadLettersTx(ctx, tx, dead))
			require.NoError(t, tx.Rollback(ctx))
		}
	}
	require.Equal(t, "dead:1", b.states("q"))
	b.verify()
}

func TestRedriveAliases(t *testing.T) {
	t.Parallel()
	pool := dbtest.New(t)
	b := serve(t, pool, commands.Config{})
	declared, defaults := b.declare("q", commands.Standard, commands.PolicyPatch{}).Policy, commands.DefaultPolicy()
	require.Equal(t, declared, defaults)
	b.declare("target", commands.Standard, commands.PolicyPatch{})
	b.publishTexts("q", "", "1", "2", "3")
	exec(t, pool, `select leat.nack('q', array(select receipt from leat.poll('q')), 'deadLetter')`)

	_, err := pool.Exec(ctx, `select leat.redrive_all('q', null)`)
	require.Equal(t, "target", refusal(t, eventstore.FromPg(err)).Field)
	require.Equal(t, []string{"redriven"},
		texts(t, pool, `select result from leat.redrive('q', 'target', array(select min(message_id) from leat.dead_letters))`))
	require.Equal(t, []string{"2"}, texts(t, pool, `select redriven::text from leat.redrive_all('q', 'target')`))
	require.Equal(t, "ready:3", b.states("target"))
}
