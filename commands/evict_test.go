package commands_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/spec"
	"leat/migrations/dbtest"
)

// keepOpen runs a statement in a transaction that stays open until the test ends it, or ends itself.
func (b broker) keepOpen(sql string, args ...any) pgx.Tx {
	b.t.Helper()
	tx, err := b.pool.Begin(ctx)
	require.NoError(b.t, err)
	b.t.Cleanup(func() { _ = tx.Rollback(ctx) }) // the test may have ended it
	_, err = tx.Exec(ctx, sql, args...)
	require.NoError(b.t, err, sql)
	return tx
}

// waitingPayloads returns the payloads of the ready and delayed messages of the queue q, oldest first.
func (b broker) waitingPayloads() []string {
	b.t.Helper()
	return texts(b.t, b.pool, `select convert_from(e.payload, 'UTF8') from leat.queue_messages m
		join leat.events e on e.position = m.message_id where m.channel = 'q' and m.state in ('ready', 'delayed') order by m.message_id`)
}

func evicting(messages int64) commands.PolicyPatch {
	policy := limit(messages)
	policy.Limit.Overflow = new(commands.DropOldest)
	return policy
}

// A message that a claim has locked is spared, and no newer one is evicted in its place.
func TestEvictionSparesLockedMessages(t *testing.T) {
	t.Parallel()
	for name, full := range map[string]commands.LimitPatch{
		"dropOldest":       {Messages: new(int64(2)), Overflow: new(commands.DropOldest)},
		"deadLetterOldest": {Messages: new(int64(2)), Overflow: new(commands.DeadLetterOldest)},
		"bytes":            {Bytes: new(int64(2)), Overflow: new(commands.DropOldest)},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := setup(t)
			b.declare("q", spec.Standard, commands.PolicyPatch{Limit: full})
			b.publishTexts("q", "", "1", "2")
			claim := b.keepOpen(`select leat.poll('q', 1)`)
			b.publishTexts("q", "", "3")
			b.publishTexts("q", "", "4")
			require.Equal(t, []string{"1", "2", "3", "4"}, b.waitingPayloads())
			b.publishTexts("q", "", "5")
			require.Equal(t, []string{"1", "2", "4", "5"}, b.waitingPayloads(), "only the locked messages exceed the limit")

			require.NoError(t, claim.Commit(ctx))
			b.publishTexts("q", "", "6")
			require.Equal(t, []string{"5", "6"}, b.waitingPayloads(), "the next publish evicts what the claim has left")
			b.verify()
		})
	}
}

func TestEvictionSparesALockedDelayedMessage(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.Standard, evicting(1))
	b.publish("q", commands.Message{Payload: []byte("delayed"), Delay: time.Hour})
	sweep := b.keepOpen(`select from leat.queue_runs for update`)
	b.publishTexts("q", "", "1")
	require.Equal(t, []string{"delayed", "1"}, b.waitingPayloads())
	require.NoError(t, sweep.Rollback(ctx))
	b.publishTexts("q", "", "2")
	require.Equal(t, []string{"2"}, b.waitingPayloads())
	b.verify()
}

// Requests that share a write leave the newest message, as they do one after another.
func TestEvictionKeepsTheLastRequestOfAWrite(t *testing.T) {
	t.Parallel()
	b := setup(t)
	q := b.declare("q", spec.Standard, evicting(1))
	exec(t, b.pool, `select leat_core.write_messages($1, true, '{k,k}', '{ready,delayed}', delays => '{null,1 hour}', requests => '{1,2}')`, q.ID)
	require.Equal(t, []string{"delayed"}, b.waitingPayloads())
}

// A byte limit evicts by age too, where the runs of different priorities overlap and the payloads differ in size.
func TestEvictionByBytesGoesByAge(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{Limit: commands.LimitPatch{Bytes: new(int64(29)), Overflow: new(commands.DropOldest)}})
	var messages []commands.Message
	for n, payload := range numbered(9) {
		messages = append(messages, commands.Message{Payload: []byte(payload), Priority: n % 3})
	}
	b.publish("q", messages...)
	large := fmt.Sprintf("%020d", 0)
	b.publishTexts("q", "", large)
	b.publishTexts("q", "", "1234567")
	require.Equal(t, []string{"7", "8", large, "1234567"}, b.waitingPayloads())
	b.verify()
}

// Each scan from a floor reads the rows that have become ready since. Without a consumer, only evictions can raise it.
func TestEvictionRaisesTheFloorPastEndedDelays(t *testing.T) {
	t.Parallel()
	for _, overflow := range []string{commands.DropOldest, commands.DeadLetterOldest} {
		t.Run(overflow, func(t *testing.T) {
			t.Parallel()
			b := setup(t)
			b.declare("q", spec.Standard, commands.PolicyPatch{Limit: commands.LimitPatch{Messages: new(int64(300)), Overflow: &overflow}})
			exec(t, b.pool, `select leat_core.raise_floor(leat_core.live_channel('q'))`)
			exec(t, b.pool, `select leat.publish_batch('q', array_agg('x'::text), deliver_ats => array_agg(now() + interval '1 hour' + n * interval '1 ms'))
				from generate_series(1, 300) n`)
			exec(t, b.pool, `update leat.queue_runs set due_at = now()`)
			b.sweepUntilPause()
			const returns = `select (leat_core.floor_of((leat_core.live_channel('q')).id)).returns`
			require.Equal(t, 300, counted(t, b.pool, returns))
			b.publishTexts("q", "", "1", "2")
			b.publishTexts("q", "", "3")
			require.Zero(t, counted(t, b.pool, returns))
		})
	}
}

// While an old snapshot keeps the rows of evicted messages, a publish to the full queue reads none of those from long ago.
func TestEvictionsCostNothingUnderAnOldSnapshot_Cost(t *testing.T) { // not parallel: it counts what the database reads
	pool := dbtest.New(t)
	exec(t, pool, `select leat_core.declare_channel('q', 'queue', 'standard', '{"limit_messages": 1000, "overflow": "dropOldest"}', 'test')`)
	holder, err := pool.BeginTx(ctx, pgx.TxOptions{IsoLevel: pgx.RepeatableRead})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, holder.Rollback(ctx)) })
	_, err = holder.Exec(ctx, `select`)
	require.NoError(t, err)
	const publish = `select leat.publish('q', 'x')`
	requireFlatAfter(t, pool, 2, func(thousands int) {
		for range thousands {
			fillSingly(t, pool, "q", 1000, false)
		}
		exec(t, pool, publish)
	}, "", publish)
}
