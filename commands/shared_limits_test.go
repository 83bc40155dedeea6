package commands_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/migrations/dbtest"
)

func TestSharedPathsEqualSeparateOnesWithSettings(t *testing.T) {
	t.Parallel()
	compareWithSettings(t, 2)
}

func TestSharedPathsEqualSeparateOnesWithSettings_Long(t *testing.T) {
	t.Parallel()
	l := compareWithSettings(t, dbtest.Rounds(20, 400))
	require.Positive(t, counted(t, l.pool, `select count(*) from leat.events where data ->> 'reason' = 'queue_full'`), "evictions")
}

// compareWithSettings mixes streams with queues whose limits are small, and changes their settings between writes and claims.
func compareWithSettings(t *testing.T, rounds int) *pathLab {
	t.Helper()
	l := newPathLab(t)
	for round := range rounds {
		l.began = l.drawPosition()
		l.changes = nil
		l.channels = nil
		var queues []int
		for n := range 6 {
			mode := l.oneOf("standard", "standard", "standard", "stream")
			l.channels = append(l.channels, l.declareMany(fmt.Sprint("c", round, "-", n, "-"), mode, 1)...)
			if mode == "standard" {
				queues = append(queues, l.channels[n])
				l.alterAtRandom(l.channels[n])
			}
		}
		for step := range 6 {
			if round%2 == 1 && step == 4 {
				l.execute(`select leat_core.lose_views()`)
			}
			groups := l.randomWrites()
			for i := range groups {
				if !slices.Contains(queues, groups[i].channel) {
					groups[i].claimedUpTo = ""
				}
			}
			l.compare(separateWrites(groups), sharedWrite(true, groups))
			l.execute(`select leat_core.rebuild_views() where not exists (select from leat.views_alive)`)
			claims := l.randomClaims(queues)
			l.compare(separateClaims(claims), sharedClaim(claims))
			if len(queues) > 0 {
				l.alterAtRandom(queues[l.r.IntN(len(queues))])
			}
		}
		require.Empty(t, l.strayDedupIDs())
	}
	l.verify()
	require.Greater(t, l.sharedChannels("message.published"), 2*rounds)
	return l
}

func (l *pathLab) alterAtRandom(queue int) {
	patch := fmt.Sprintf(`{"limit_messages": %s, "limit_bytes": %s, "overflow": %q, "message_ttl": %q, "producers": %s}`,
		l.oneOf("0", "1", "4", "8", "1000", "1000"), l.oneOf("0", "0", "12", "10000"), l.oneOf("reject", "dropOldest", "deadLetterOldest"),
		l.oneOf("0", "7 hours"), l.oneOf(`[]`, `[]`, `[]`, `["ann", "bob"]`))
	amqp := l.oneOf("", "", `{}`, `{"arguments": {"x-max-length": 0}}`)
	l.changes = append(l.changes, fmt.Sprint(queue, ": ", patch, amqp))
	l.execute(`select leat_core.alter_channel(c.name, $2, 'test')`+ofChannel, queue, patch)
	l.execute(`update leat.channels set amqp = $2 where id = $1`, queue, nullable(amqp))
}

// newLimitedCrowd gives all queues of a crowd a limit.
func newLimitedCrowd(t *testing.T, policy string) crowd {
	t.Helper()
	c := newCrowd(t, "standard")
	c.execute(`select leat_core.alter_channel(name, $1, 'test') from leat.channels`, policy)
	return c
}

// A queue that refuses its messages, or that an open transaction has locked, takes no other queue off the shared write.
func TestRefusingQueueLeavesItsNeighboursShared(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		policy, change string
		open           bool
		refused        domain.Code
	}{
		"full":      {`{"limit_messages": 1}`, `select leat.publish('c4', 'x')`, false, domain.QueueFull},
		"bytes":     {`{"limit_bytes": 3}`, `select leat.publish('c4', 'xx')`, false, domain.QueueFull},
		"locked":    {`{"limit_messages": 9}`, `select leat.publish('c4', 'x', dedup_id => 'once')`, true, domain.Busy},
		"producers": {`{"message_ttl": "1 hour"}`, `select leat_core.alter_channel('c4', '{"producers": ["ann"]}', 'test')`, false, domain.ProducerRefused},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := newLimitedCrowd(t, test.policy)
			tx := opened(t, c.pool, test.change)
			if !test.open {
				require.NoError(t, tx.Commit(ctx))
			}
			outcomes := c.publishShared(c.toEach("once"))
			if test.open {
				require.NoError(t, tx.Rollback(ctx))
			}
			requireRefused(t, test.refused, outcomes[4])
			c.requireOthersStored(outcomes)
			require.Equal(t, 9, c.sharedChannels("message.published"))
			require.Empty(t, c.strayDedupIDs())
		})
	}
}

// A caller whose snapshot misses what a broker has added must not trust the size that it sees.
func TestOlderSnapshotCannotOverfillAQueue(t *testing.T) {
	t.Parallel()
	for name, fill := range map[string]func(c crowd){
		"shared write": func(c crowd) { c.publishShared(c.toEach("")) },
		"own write":    func(c crowd) { c.publishTexts("c4", "", "x") },
		"link":         func(c crowd) { c.publishTexts("exchange", "", "x") },
	} {
		for waiting := range 2 {
			t.Run(fmt.Sprint(name, " after ", waiting), func(t *testing.T) {
				t.Parallel()
				c := newLimitedCrowd(t, fmt.Sprintf(`{"limit_messages": %d}`, waiting+1))
				c.exchange("exchange", spec.Topic)
				c.link("exchange", "c4", topic("#"))
				for range waiting {
					fill(c)
				}
				tx, err := c.pool.BeginTx(ctx, pgx.TxOptions{IsoLevel: pgx.RepeatableRead})
				require.NoError(t, err)
				defer func() { require.NoError(t, tx.Rollback(ctx)) }()
				_, err = tx.Exec(ctx, `select`)
				require.NoError(t, err)

				fill(c)
				_, err = tx.Exec(ctx, `select leat.publish('c4', 'x')`)
				var failure *pgconn.PgError
				require.ErrorAs(t, err, &failure)
				require.Equal(t, "40001", failure.Code)
			})
		}
	}
}

// A waiting consumer gets a new message at once only if the queue has room for it, although that message would never wait.
func TestDirectDeliveryObeysTheLimit(t *testing.T) {
	t.Parallel()
	for _, shared := range []bool{false, true} {
		b := setup(t)
		queues := b.declareMany("c", "standard", 2)
		b.execute(`select leat_core.alter_channel(name, '{"limit_messages": 1, "message_ttl": "1 hour"}', 'test') from leat.channels`)
		b.publish("c0", commands.Message{Delay: time.Hour})
		groups := columnOf(queues, func(queue int) writeGroup {
			return writeGroup{channel: queue, claimedUpTo: "0", consumer: "worker", messages: []groupMessage{{payload: "x"}}}
		})
		calls := separateWrites(groups)
		if shared {
			calls = sharedWrite(true, groups)
		}
		tx := opened(t, b.pool, `select`)
		results, err := sendCalls(tx, calls)
		require.NoError(t, err)
		require.NoError(t, tx.Commit(ctx))
		require.Contains(t, results[0], "queue_full")
		require.Equal(t, "delayed:1", b.states("c0"))
		require.Equal(t, "in_flight:1", b.states("c1"))
		b.verify()
	}
}

// While an old snapshot keeps all deleted rows of the sizes, a shared write reads none of those from long ago.
func TestSizesCostNothingUnderAnOldSnapshot_Cost(t *testing.T) { // not parallel: it counts what the database reads
	pool := dbtest.New(t)
	exec(t, pool, `select leat_core.declare_channel('c' || n, 'queue', 'standard', '{"limit_messages": 100000}', 'test') from generate_series(1, 3) n`)
	holder, err := pool.BeginTx(ctx, pgx.TxOptions{IsoLevel: pgx.RepeatableRead})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, holder.Rollback(ctx)) })
	_, err = holder.Exec(ctx, `select`)
	require.NoError(t, err)
	const write = `select count(*) from leat_core.write_shared(true, 0, 0, array(select id from leat.channels order by 1), '{1,2,3,4}',
		null, null, null, null, null, '{1,2,3}', '{k,k,k}', '{x,x,x}', null, null, null, null, null)`
	requireFlatAfter(t, pool, 200, func(n int) {
		for range n {
			exec(t, pool, write)
		}
	}, "", write)
	require.Equal(t, 6, counted(t, pool, `select count(*) from leat.queue_sizes`), "a merged row and the last write's for each queue")
}
