package commands_test

import (
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/migrations/dbtest"
)

// begin opens a transaction that ends with the test at the latest.
func begin(t *testing.T, pool *pgxpool.Pool, sql string) pgx.Tx {
	t.Helper()
	tx, err := pool.Begin(ctx)
	require.NoError(t, err)
	t.Cleanup(func() { _ = tx.Rollback(ctx) })
	_, err = tx.Exec(ctx, sql)
	require.NoError(t, err)
	return tx
}

// blocked runs a query that must wait for a lock. It sends the query's error when the lock
// is free.
func blocked(t *testing.T, pool *pgxpool.Pool, sql string) <-chan error {
	t.Helper()
	done := make(chan error, 1)
	go func() {
		_, err := pool.Exec(ctx, sql)
		done <- err
	}()
	require.Eventually(t, func() bool {
		return texts(t, pool, `select count(*)::text from pg_stat_activity
			where datname = current_database() and wait_event_type = 'Lock' and query = '`+sql+`'`)[0] == "1"
	}, forgiving, 5*time.Millisecond, "it does not wait: %s", sql)
	return done
}

// A lane is kept if it empties while a publish to the key is uncommitted. It must also be kept when only part of a
// later delivery is settled.
func TestAPartOfAParkedLaneIsSettled(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", "fifo", commands.PolicyPatch{})
	b.publishTexts("q", "k", "1")
	first := b.receive("q", 1)
	open := begin(t, b.pool, `select leat.publish_batch('q', array['2', '3']::bytea[], array['k', 'k'])`)
	b.ack("q", first...)
	require.NoError(t, open.Commit(ctx))

	both := b.receive("q", 2)
	b.ack("q", both[0])
	b.publishTexts("q", "k", "4")
	require.Empty(t, b.poll(commands.PollRequest{Queue: "q"}), "two deliveries of a key are in flight")
	b.ack("q", both[1])
	require.Equal(t, []string{"4"}, payloads(b.receive("q", 1)))
	b.verify()
}

// A purge that waits for the lock on one lane must not touch lanes created meanwhile. It has not locked them, and
// another transaction may deliver from them.
func TestAPurgeTakesNothingFromLanesItHasNotLocked(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", "fifo", commands.PolicyPatch{})
	b.publishTexts("q", "a", "1")
	held := begin(t, b.pool, `select from leat.lanes for update`)
	purged := blocked(t, b.pool, `select leat_core.purge_queue((leat_core.live_channel($$q$$)).id, null)`)
	b.publishTexts("q", "b", "2")
	require.NoError(t, held.Rollback(ctx))
	require.NoError(t, <-purged)

	require.Equal(t, []string{"2"}, payloads(b.receive("q", 1)))
	b.verify()
}

// Messages of a FIFO key that are published in one batch are delivered in batch order, regardless of their delivery and
// expiry times.
func TestTimesDoNotReorderAKey(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", "fifo", commands.PolicyPatch{})
	_, err := b.pool.Exec(ctx, `select leat.publish_batch('q', array['1', '2', '3', '4']::bytea[], array['k', 'k', 'k', 'k'],
		deliver_ats => array[null, clock_timestamp() - interval '1 h', null, null],
		expires_ats => array[null, null, clock_timestamp() + interval '1 h', null])`)
	require.NoError(t, err)
	first := b.receive("q", 3)
	require.Equal(t, []string{"1", "2", "3"}, payloads(first))
	b.ack("q", first...)
	require.Equal(t, []string{"4"}, payloads(b.receive("q", 1)))
	b.verify()
}

// A publish that began while the views awaited a rebuild may commit while they are being copied into a checkpoint. The
// copy lacks that publish, so the checkpoint must not claim to cover it.
func TestACheckpointMissesNoPublish(t *testing.T) {
	t.Parallel()
	pool := dbtest.New(t)
	texts(t, pool, `select leat_core.declare_channel('q', 'queue', 'standard', '{}', 'me')::text`)
	texts(t, pool, `select leat_core.lose_views()::text`)
	open := begin(t, pool, `select leat.publish('q', '1', deliver_at => clock_timestamp() - interval '1 h')`)
	texts(t, pool, `select leat_core.rebuild_views()::text`)
	held := begin(t, pool, `lock table leat.checkpoints in share mode`)
	copied := blocked(t, pool, `select leat_core.checkpoint(1)`)
	require.NoError(t, open.Commit(ctx))
	require.NoError(t, held.Rollback(ctx))
	require.NoError(t, <-copied)

	require.Equal(t, []string{"1"}, texts(t, pool, `select leat_core.place_unplaced()::text`))
	require.Empty(t, texts(t, pool, `select v::text from leat_core.verify_views() v`))
	texts(t, pool, `select leat_core.lose_views()::text`)
	require.Equal(t, []string{"1"}, texts(t, pool, `select leat_core.rebuild_views()::text`))
}

// A circuit holds a message that was published during a rebuild, and is closed before the sweeper has placed that message.
func TestClosingRecoversAnUnplacedMessage(t *testing.T) {
	t.Parallel()
	pool := dbtest.New(t)
	b, circuit := commands.New(commands.Config{Pool: pool}), commands.CircuitRequest{Queue: "f", RoutingKey: "k"}
	texts(t, pool, `select leat_core.declare_channel('f', 'queue', 'fifo', '{}', 'me')::text`)
	_, err := b.OpenCircuit(ctx, circuit)
	require.NoError(t, err)
	texts(t, pool, `select leat_core.lose_views()::text`)
	open := begin(t, pool, `select leat.publish('f', '1', 'k')`)
	texts(t, pool, `select leat_core.rebuild_views()::text`)
	require.NoError(t, open.Commit(ctx))
	require.Equal(t, []string{"1"}, texts(t, pool, `select count(*)::text from leat.unplaced`))

	_, err = b.CloseCircuit(ctx, circuit, true)
	require.NoError(t, err)
	texts(t, pool, `select leat.publish('f', '2', 'k')::text`)
	require.Equal(t, []string{"1"}, texts(t, pool, `select convert_from(payload, 'UTF8') from leat.poll('f', 1)`))
	require.Empty(t, texts(t, pool, `select v::text from leat_core.verify_views() v`))
}

// A message is published and becomes due after a claim has begun. The log must not show an early delivery.
func TestADeliveryIsNotDatedBeforeItsMessage(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", "standard", commands.PolicyPatch{})
	open := begin(t, b.pool, `lock table leat.views_alive`)
	claimed := blocked(t, b.pool, `select leat_core.claim(id, array[1], null, null, null, null, 1, false) from leat.channels where name = $$q$$`)
	_, err := open.Exec(ctx, `select leat.publish('q', '1', deliver_at => clock_timestamp() + interval '10 ms'); select pg_sleep(0.02), leat.sweep(null)`)
	require.NoError(t, err)
	require.NoError(t, open.Commit(ctx))
	require.NoError(t, <-claimed)
	require.Equal(t, []string{"true"}, texts(t, b.pool, `select (d.at >= greatest(p.at, p.due_at))::text
		from leat.events d join leat.events p on p.position = any (d.message_ids) where d.kind = 'message.delivered'`))
	b.verify()
}

// A queue is force-deleted while a delivery splits one of its multi-message rows. No row may be left behind.
func TestDeleteWaitsForAClaim(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", "standard", commands.PolicyPatch{})
	b.publishTexts("q", "k", "1", "2", "3", "4", "5")
	open := begin(t, b.pool, `select leat.poll('q', 2)`)
	deleted := blocked(t, b.pool, `select leat_core.delete_channel($$q$$, true, null)`)
	require.NoError(t, open.Commit(ctx))
	require.NoError(t, <-deleted)
	require.Equal(t, []string{"0"}, texts(t, b.pool, `select count(*)::text from leat.queue_runs`))
	b.verify()
}
