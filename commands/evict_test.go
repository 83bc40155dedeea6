package commands_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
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

// keepOldSnapshot holds a snapshot until the test ends, as pg_dump would.
func keepOldSnapshot(t *testing.T, pool *pgxpool.Pool) {
	t.Helper()
	holder, err := pool.BeginTx(ctx, pgx.TxOptions{IsoLevel: pgx.RepeatableRead})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, holder.Rollback(ctx)) })
	_, err = holder.Exec(ctx, `select`)
	require.NoError(t, err)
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
	keepOldSnapshot(t, pool)
	const publish = `select leat.publish('q', 'x')`
	requireFlatAfter(t, pool, 2, func(thousands int) {
		for range thousands {
			fillSingly(t, pool, "q", 1000, false)
		}
		exec(t, pool, publish)
	}, "", publish)
}

// A message that waits for its next attempt is evicted by its age, like a ready one. One that was delayed on purpose goes after those.
func TestEvictionTakesRetriesByAge(t *testing.T) {
	t.Parallel()
	const size = `"limit_messages": 9, "overflow": "dropOldest"`
	for name, c := range map[string]struct{ policy, then string }{
		"dropOldest":       {policy: size},
		"deadLetterOldest": {policy: `"limit_messages": 9, "overflow": "deadLetterOldest"`},
		"bytes":            {policy: `"limit_bytes": 18, "overflow": "dropOldest"`},
		"keys apart":       {size, `select leat_core.unmix_runs(array(select ctid from leat.queue_runs))`},
		"rebuild":          {size, `select leat_core.lose_views(); select leat_core.rebuild_views()`},
		"checkpoint":       {size, `select leat_core.checkpoint(0); select leat_core.lose_views(); select leat_core.rebuild_views()`},
		"later limit":      {policy: `"limit_messages": 0`},
		"later overflow":   {policy: `"limit_messages": 9`},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := setup(t)
			exec(t, b.pool, `select leat_core.declare_channel('q', 'queue', 'standard', $1, 'test')`, `{"base_delay": "1 hour", `+c.policy+`}`)
			b.publish("q", commands.Message{Payload: []byte("d1"), Delay: time.Hour})
			b.publish("q", commands.Message{Payload: []byte("r1"), RoutingKey: "unpolled"})
			var messages []commands.Message
			for _, payload := range []string{"s1", "a1", "f1", "f2", "f3", "l1"} {
				messages = append(messages, commands.Message{Payload: []byte(payload), RoutingKey: payload, Priority: 5})
			}
			ids := b.publish("q", messages...)
			b.publishTexts("q", "", "r2")
			got := b.poll(commands.PollRequest{Queue: "q", Max: 6})
			b.failFor(0, "q", got[0])
			exec(t, b.pool, `select leat.release('q', array(select receipt from leat.poll('q', 1)), '1 hour')`)
			b.endLeases("q", got[5])
			b.failFor(time.Hour, "q", got[1:5]...)
			b.waitStates("q", "delayed:7 ready:2")
			const alter = `select leat_core.change_waiting((leat_core.live_channel('q')).id, $1, 'message.altered', 'ann', %s)`
			exec(t, b.pool, fmt.Sprintf(alter, `due => now() + interval '2 hours'`), ids[1])
			exec(t, b.pool, fmt.Sprintf(alter, `priority => 1::smallint`), ids[4])
			if c.then != "" {
				exec(t, b.pool, c.then)
			}
			if strings.HasPrefix(name, "later") {
				b.alter(evicting(9))
			}

			want := []string{"d1", "r1", "s1", "a1", "f1", "f2", "f3", "l1", "r2"}
			for n, evicted := range []string{"r1", "f1", "f2", "f3", "l1", "r2", "n0"} {
				payload := fmt.Sprint("n", n)
				b.publishTexts("q", "", payload)
				want = append(slices.DeleteFunc(want, func(p string) bool { return p == evicted }), payload)
				require.Equal(t, want, b.waitingPayloads())
				b.verify()
			}
		})
	}
}

// Nacks that share a statement mark their backoffs too, and the preview of a limit counts in the order of the eviction.
func TestNewLimitEvictsRetriesFirst(t *testing.T) {
	t.Parallel()
	b := setup(t)
	q := b.declare("q", spec.Standard, commands.PolicyPatch{})
	b.publishTexts("q", "", "long failure", "another", "1", "2")
	got := b.poll(commands.PollRequest{Queue: "q", Max: 2})
	exec(t, b.pool, `select leat_core.retry_many(leat_core.live_channel('q'), 'worker', array[r.delivery, r.delivery], r.ids, '{1,2}', '{1 hour,1 hour}', '{null,null}')
		from leat.queue_runs r where r.ids[1] = $1`, got[0].MessageID)
	require.Equal(t, "delayed:2 ready:2", b.states("q"))
	require.Equal(t, 1, counted(t, b.pool, fmt.Sprintf(`select leat_core.beyond_limit(jsonb_populate_record(c, '{"limit_bytes": 9, "overflow": "dropOldest"}'))
		from leat.channels c where c.id = %d`, q.ID)))
	b.alter(commands.PolicyPatch{Limit: commands.LimitPatch{Bytes: new(int64(9)), Overflow: new(commands.DropOldest)}})
	require.Equal(t, []string{"another", "1", "2"}, b.waitingPayloads())
	b.verify()
}

// The lower bound of the backoffs is raised past those that have ended, and a message below it that fails later is still found.
func TestEvictionFindsARetryBelowTheRaisedBound(t *testing.T) {
	t.Parallel()
	b := setup(t)
	q := b.declare("q", spec.Standard, evicting(2))
	b.publishTexts("q", "", "slow", "fast")
	got := b.poll(commands.PollRequest{Queue: "q"})
	b.failFor(time.Hour, "q", got[1])
	failure := b.keepOpen(`select leat.nack('q', $1, 'retry', '1 hour')`, receipts(got[:1]))
	exec(t, b.pool, `select leat_core.raise_first_backoff($1)`, q.ID)
	require.NoError(t, failure.Commit(ctx))
	b.publishTexts("q", "", "1")
	require.Equal(t, []string{"fast", "1"}, b.waitingPayloads())
	exec(t, b.pool, `select leat_core.raise_first_backoff($1)`, q.ID)
	b.publishTexts("q", "", "2")
	require.Equal(t, []string{"1", "2"}, b.waitingPayloads())
	b.verify()
}

func TestVerifyShowsAWrongBoundOfBackoffs(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.Standard, evicting(2))
	b.publishTexts("q", "", "failed")
	failed := b.poll(commands.PollRequest{Queue: "q"})[0]
	b.failFor(time.Hour, "q", failed)
	exec(t, b.pool, `update leat.queue_sizes set first_backoff = first_backoff + 7`)
	require.Equal(t, []string{"7"},
		texts(t, b.pool, `select ((v.view -> 'firstBackoff')::bigint - (v.log -> 'firstBackoff')::bigint)::text from leat_core.verify_views() v`))
	exec(t, b.pool, `select leat_core.mend_sizes()`)
	b.verify()
}

// An eviction reads neither the other retries, nor the messages that were delayed on purpose, nor the backoffs that an old snapshot keeps.
func TestEvictingARetryCostsTheSame_Cost(t *testing.T) { // not parallel: it counts what the database reads
	pool := dbtest.New(t)
	exec(t, pool, `select leat_core.declare_channel('q', 'queue', 'standard', '{"limit_messages": 1, "overflow": "dropOldest"}', 'test')`)
	keepOldSnapshot(t, pool)
	setLimit := func(n int) {
		exec(t, pool, `update leat.channels set limit_messages = $1`, n)
	}
	const publish = `select leat.publish('q', 'x')`
	requireFlatAfter(t, pool, 300, func(n int) {
		setLimit(1_000_000)
		fillSingly(t, pool, "q", n, true)
		for range 2 * n / 100 {
			fillSingly(t, pool, "q", 100, false)
			exec(t, pool, `select leat.nack('q', array(select receipt from leat.poll('q', 1000)), 'retry', '1 hour')`)
		}
		delayed := counted(t, pool, `select count(*) from leat.queue_messages where state = 'delayed' and attempts = 0`)
		setLimit(delayed + n)
		for range 3 {
			exec(t, pool, publish)
		}
		require.Equal(t, n-3, counted(t, pool, `select count(*) from leat.queue_messages where attempts > 0`))
	}, "", publish)
}
