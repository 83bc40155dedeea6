package commands_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
)

func TestPurgeDeadLetters(t *testing.T) {
	t.Parallel()
	modes(t, func(t *testing.T, b broker) {
		a := b.makeDead("q", "a", numbered(5)...)
		b.makeDead("q", "b", "x", "y")
		ready := b.publish("q", commands.Message{RoutingKey: "c", Payload: []byte("1")})[0]
		purge := func(d commands.DeadLetters) commands.DeadLettersResult {
			d.Queue = "q"
			res, err := b.PurgeDeadLetters(ctx, d)
			require.NoError(t, err)
			return res
		}
		res := purge(commands.DeadLetters{IDs: []domain.MessageID{a[1], a[3], ready, a[1]}})
		require.EqualValues(t, 2, res.Done)
		require.Equal(t, map[domain.MessageID]domain.Code{ready: domain.MessageNotDead}, failures(res))
		key := "a"
		require.EqualValues(t, 3, purge(commands.DeadLetters{Filter: &commands.DeadLettersFilter{RoutingKey: &key}}).Done)
		require.EqualValues(t, 2, purge(commands.DeadLetters{All: true}).Done)
		require.Zero(t, purge(commands.DeadLetters{All: true}).Done)
		require.Equal(t, "ready:1", b.states("q"))
		b.verify()
	})
}

func TestDeadLetterRetention(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	b.declare("kept", spec.Standard, commands.PolicyPatch{})
	b.makeDead("q", "k", "1", "2")
	b.makeDead("kept", "k", "3")
	sweep := `select leat_core.sweep_dead(clock_timestamp(), '-infinity', 100)::text`
	require.Equal(t, []string{"0"}, texts(t, b.pool, sweep))
	_, err := b.pool.Exec(ctx, `update leat.channels set dead_letter_retention = '1 hour' where name = 'q'`)
	require.NoError(t, err)
	require.Equal(t, []string{"0"}, texts(t, b.pool, sweep))
	require.Equal(t, []string{"1"}, texts(t, b.pool, `select leat_core.sweep_dead(clock_timestamp() + interval '2 hours', '-infinity', 100)::text`))
	require.Empty(t, b.states("q"))
	require.Equal(t, "dead:1", b.states("kept"))

	// The background sweeper removes dead letters whose retention has expired.
	_, err = b.pool.Exec(ctx, `update leat.channels set dead_letter_retention = '1 s' where name = 'kept'`)
	require.NoError(t, err)
	b.waitStates("kept", "")
	require.Equal(t, []string{`{"reason": "retention"}`, `{"reason": "retention"}`},
		texts(t, b.pool, `select data::text from leat.events where kind = 'message.purged'`))
	b.verify()
}

func TestRecoverRefuses(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	long := make([]domain.MessageID, 1001)
	for i := range long {
		long[i] = 7
	}
	for name, c := range map[string]struct {
		choice commands.DeadLetters
		code   domain.Code
	}{
		"no choice":      {commands.DeadLetters{}, domain.InvalidRequest},
		"two choices":    {commands.DeadLetters{All: true, IDs: []domain.MessageID{1}}, domain.InvalidRequest},
		"no ids":         {commands.DeadLetters{IDs: []domain.MessageID{}}, domain.BatchEmpty},
		"too many ids":   {commands.DeadLetters{IDs: long}, domain.BatchTooLarge},
		"a bad id":       {commands.DeadLetters{IDs: []domain.MessageID{-1}}, domain.InvalidField},
		"unknown reason": {commands.DeadLetters{Filter: &commands.DeadLettersFilter{Reason: "boredom"}}, domain.InvalidField},
		"empty filter":   {commands.DeadLetters{Filter: &commands.DeadLettersFilter{}}, domain.InvalidField},
	} {
		c.choice.Queue = "q"
		_, err := b.Recover(ctx, commands.RecoverRequest{DeadLetters: c.choice})
		require.Equal(t, c.code, refusal(t, err).Code, name)
		_, err = b.PurgeDeadLetters(ctx, c.choice)
		require.Equal(t, c.code, refusal(t, err).Code, name)
	}
	req := everything()
	req.Queue = "nowhere"
	_, err := b.Recover(ctx, req)
	require.Equal(t, domain.ChannelNotFound, refusal(t, err).Code)
	req = everything()
	req.TTL = -time.Second
	_, err = b.Recover(ctx, req)
	require.Equal(t, "ttl", refusal(t, err).Field)
}
