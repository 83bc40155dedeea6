package commands_test

import (
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
)

// fallBehindSQL uses up so many log positions that the next publish raises the bound of its queue's size, and that a raised bound
// passes the open transactions.
const fallBehindSQL = `select nextval('leat.position_seq') from generate_series(1, 300)`

// topUp publishes to the queue q until it is full, each time past a raised bound, and returns how many messages it has taken.
func (b broker) topUp() (n int) {
	b.t.Helper()
	for ; n < 20; n++ {
		_, err := b.pool.Exec(ctx, fallBehindSQL)
		require.NoError(b.t, err)
		if b.tryPublish("q", "", 1) == domain.QueueFull {
			break
		}
	}
	return n
}

// The size of a queue counts what a transaction has changed, even if the bound of its rows has passed that transaction meanwhile.
func TestLimitCountsPassedTransactions(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.Standard, limit(5))
	require.Equal(t, 5, b.topUp())
	first := b.keepOpen(`savepoint s; select leat.poll('q', 2)`)
	require.Zero(t, b.topUp())
	require.Equal(t, 1, counted(t, b.pool, `select count(*) from leat.queue_sizes where passed is not null`))
	require.NoError(t, first.Commit(ctx))
	require.Equal(t, 2, b.topUp())

	// A transaction that others have passed finds its own rows too.
	second := b.keepOpen(`select leat.poll('q', 1)`)
	require.Zero(t, b.topUp())
	_, err := second.Exec(ctx, `select leat.publish('q', 'x')`)
	require.NoError(t, err)
	require.NoError(t, second.Commit(ctx))
	require.Zero(t, b.topUp())

	// A restored dump may name a transaction ID that this server has yet to assign.
	third := b.keepOpen(`select leat.poll('q', 1)`)
	require.Zero(t, b.topUp())
	exec(t, b.pool, `update leat.queue_sizes set passed = (select jsonb_object_agg(key::bigint + 1000000, value) from jsonb_each(passed))`)
	require.NoError(t, third.Commit(ctx))
	require.Equal(t, 1, b.topUp())
	b.verify()
}

// A transaction that raises the bound past its own publishes keeps the limit exact: across savepoints, and for what others commit
// meanwhile.
func TestLimitInOneLongTransaction(t *testing.T) {
	t.Parallel()
	const publish = fallBehindSQL + `; select leat.publish('q', 'x');`
	for level, fits := range map[pgx.TxIsoLevel]int{pgx.ReadCommitted: 4, pgx.RepeatableRead: 3} {
		t.Run(string(level), func(t *testing.T) {
			t.Parallel()
			b := setup(t)
			b.declare("q", spec.Standard, limit(5))
			b.publishTexts("q", "", "1")
			b.publishTexts("q", "", "2")
			other := b.keepOpen(`select leat.poll('q', 1)`)
			tx := b.keepOpen(`set transaction isolation level ` + string(level) + `;` + publish + `savepoint s;` + publish + publish + `rollback to s`)
			require.NoError(t, other.Commit(ctx))
			for range fits - 1 {
				_, err := tx.Exec(ctx, publish)
				require.NoError(t, err)
			}
			_, err := tx.Exec(ctx, `savepoint s;`+publish)
			require.ErrorContains(t, err, "LE092")
			_, err = tx.Exec(ctx, `rollback to s`)
			require.NoError(t, err)
			require.NoError(t, tx.Commit(ctx))
			require.Equal(t, 4-fits, b.topUp())
			b.verify()
		})
	}
}

// A transaction that the floor has passed may commit after a poll has read the floor. That poll still gets the oldest message, and
// still counts that transaction's deliveries.
func TestCommitBetweenFloorAndPick(t *testing.T) {
	t.Parallel()
	b := setupOwn(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	b.declare("fair", spec.Standard, commands.PolicyPatch{KeyConcurrency: new(1)})
	b.publishTexts("fair", "k", "1", "2")
	publisher, poller := b.keepOpen(`select leat.publish('q', 'old')`), b.keepOpen(`select leat.poll('fair', 1)`)
	exec(t, b.pool, fallBehindSQL+`; select leat_core.raise_floor(leat_core.live_channel('fair'))`)
	require.Equal(t, []string{"true"}, texts(t, b.pool, `select (f.delivery < s.last_value - 200)::text from leat.queue_floors f, leat.position_seq s`))
	require.NoError(t, poller.Commit(ctx))

	exec(t, b.pool, `select leat_core.raise_floor(leat_core.live_channel('q'));
		alter function leat_core.pick_standard rename to pick_at_once;
		create function leat_core.pick_standard(leat.channels, timestamptz, integer[], text[], bigint[], integer) returns leat.pick[] language sql as $$
			select pg_advisory_xact_lock(1);
			select leat_core.pick_at_once($1, $2, $3, $4, $5, $6)
		$$`)
	_, err := publisher.Exec(ctx, `select leat.publish('q', 'new'), pg_advisory_xact_lock(1)`)
	require.NoError(t, err)
	got := make(chan string)
	go func() {
		var payload string
		assert.NoError(t, b.pool.QueryRow(ctx, `select convert_from(payload, 'UTF8') from leat.poll('q', 1)`).Scan(&payload))
		got <- payload
	}()
	require.Eventually(t, func() bool {
		return counted(t, b.pool, `select count(*) from pg_stat_activity where datname = current_database() and wait_event = 'advisory'`) > 0
	}, timeout, time.Millisecond)
	require.NoError(t, publisher.Commit(ctx))
	require.Equal(t, "old", <-got)
}
