package commands_test

import (
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/migrations/dbtest"
)

// G4: messages published while the views awaited a rebuild are delivered before later messages of their key, even if it
// takes several transactions to move them into the queue.
func TestG4UnplacedIsNotOvertaken(t *testing.T) {
	t.Parallel()
	dbtest.NoHostileLimit(t) // a publish ends during a rebuild
	b := setup(t)
	b.stop() // stop the background sweeper, so that the test controls all sweeps
	b.Broker = commands.New(commands.Config{Pool: b.pool})
	queue := b.declare("f", spec.FIFO, commands.PolicyPatch{})
	begin := func(sql string, args ...any) pgx.Tx {
		t.Helper()
		tx, err := b.pool.Begin(ctx)
		require.NoError(t, err)
		t.Cleanup(func() { _ = tx.Rollback(ctx) }) // already closed, unless the test has failed
		_, err = tx.Exec(ctx, sql, args...)
		require.NoError(t, err)
		return tx
	}
	exec(t, b.pool, `select leat_core.lose_views()`)
	early := begin(`select leat.publish('f', '1', 'k')`)
	exec(t, b.pool, `select leat_core.rebuild_views()`)
	require.NoError(t, early.Commit(ctx))

	// A publish holds the key's lock. A sweep finds the staged message, but cannot get the lock to move it into the
	// queue. Then the publish continues.
	publisher := begin(`select pg_advisory_xact_lock(leat_core.lock_class('key'), leat_core.append_lock($1, 'k'))`, queue.ID)
	sweeper := begin(`select leat.sweep(null)`)
	_, err := publisher.Exec(ctx, `select leat.publish('f', '2', 'k')`)
	require.NoError(t, err)
	require.NoError(t, publisher.Commit(ctx))
	got := payloads(b.poll(commands.PollRequest{Queue: "f", Max: 1}))
	require.NotEqual(t, []string{"2"}, got)
	require.NoError(t, sweeper.Commit(ctx))
	exec(t, b.pool, `select leat.sweep(null)`)
	require.Equal(t, []string{"1", "2"}, append(got, payloads(b.poll(commands.PollRequest{Queue: "f"}))...))
	b.verify()
}

// G3: a crash loses neither the latest deliveries nor their log positions, so no receipt is issued twice.
func TestG3NoReceiptTwiceAfterCrash_System(t *testing.T) {
	t.Parallel()
	server := dbtest.Cluster(t, map[string]string{"fsync": "off", "wal_writer_delay": "10s"})
	b := wired(t, server.URL())
	b.declare("q", spec.Standard, commands.PolicyPatch{Lease: new(time.Hour)})
	const messages = 100
	b.publishTexts("q", "", numbered(messages)...)
	var last domain.Position
	for range messages {
		last = max(last, b.receive("q", 1)[0].Receipt.Delivery)
	}
	server.Kill()
	restart(t, server)
	insist(t, b.pool, `select leat_core.need_views()`)
	b.publishTexts("q", "", "new")
	got := b.receive("q", 1)
	got = append(got, b.poll(commands.PollRequest{Queue: "q", Max: messages})...)
	require.Len(t, got, 1, "no claim was lost")
	for _, d := range got {
		require.Greater(t, d.Receipt.Delivery, last)
	}
	b.verify()
}

// G1: messages published while the queue tables await a rebuild are staged, and moved into the queue later. A publish
// to a standard queue that overlaps this move is still stored correctly.
func TestG1PlacedWhileOthersCome(t *testing.T) {
	t.Parallel()
	dbtest.NoHostileLimit(t) // a publish ends during a rebuild
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	exec(t, b.pool, `select leat_core.lose_views()`)
	b.publishTexts("q", "k", "1")
	late, err := b.pool.Begin(ctx)
	require.NoError(t, err)
	_, err = late.Exec(ctx, `select leat.publish('q', '2', 'k')`)
	require.NoError(t, err)
	first, err := b.pool.Begin(ctx)
	require.NoError(t, err)
	locked, err := first.Exec(ctx, `select from leat.unplaced for update`)
	require.NoError(t, err)
	require.EqualValues(t, 1, locked.RowsAffected())
	exec(t, b.pool, `insert into leat.views_alive default values on conflict do nothing`) // now a sweep may enqueue the staged message
	require.Eventually(t, func() bool {                                                   // wait until a sweep, or this call, blocks on the locked row
		go func() { _, _ = b.pool.Exec(ctx, `select leat_core.place_unplaced()`) }()
		return len(texts(t, b.pool, `select 'x' from pg_stat_activity where datname = current_database() and wait_event_type = 'Lock'`)) > 0
	}, timeout, 50*time.Millisecond)
	require.NoError(t, late.Commit(ctx))
	require.NoError(t, first.Rollback(ctx))
	require.Equal(t, []string{"1", "2"}, payloads(b.receive("q", 2)))
	require.Empty(t, texts(t, b.pool, `select l::text from leat.lanes l where l.state <> 3`))
}
