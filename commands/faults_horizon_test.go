package commands_test

import (
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/spec"
)

// G9: while a session holds an old snapshot, vacuum cannot remove the dead rows of settled messages. Those rows
// must not increase the reads of a publish, a delivery or an ack.
func TestQueueUnderHeldHorizon_Long(t *testing.T) { // not parallel: it counts what the database reads
	periodic(t)
	for name, most := range map[string]int64{spec.Standard: 0, spec.FIFO: 0, "limited": 1000} {
		t.Run(name, func(t *testing.T) {
			b := setupOwn(t)
			b.stop() // a sweeper would also read index entries
			b.Broker = commands.New(commands.Config{Pool: b.pool})
			mode := spec.Standard
			if name == spec.FIFO {
				mode = name
			}
			queue := b.declare("q", mode, limit(most))
			holder, err := b.pool.BeginTx(ctx, pgx.TxOptions{IsoLevel: pgx.RepeatableRead})
			require.NoError(t, err)
			t.Cleanup(func() { require.NoError(t, holder.Rollback(ctx)) })
			_, err = holder.Exec(ctx, `select count(*) from leat.channels`)
			require.NoError(t, err)

			b.publishTexts("q", "k", "x")
			b.ack("q", b.receive("q", 1)...)
			require.Eventually(t, func() bool { return b.SkipFullScans(queue.ID) }, timeout, time.Millisecond)
			first := b.readPerMessage()
			b.readPerMessage()
			// The plans are made again for the present size of the tables.
			_, err = b.pool.Exec(ctx, `analyze leat.queue_runs, leat.lanes`)
			require.NoError(t, err)
			last := b.readPerMessage()
			require.LessOrEqual(t, last, 2*first+5, "index entries for a message, at first %d", first)
		})
	}
}

const heldBatch = 100

// readPerMessage passes messages of one key through the queue, one by one, and returns how many index entries are read
// for each.
func (b broker) readPerMessage() int64 {
	b.t.Helper()
	before := b.indexReads()
	for range heldBatch {
		b.publish("q", commands.Message{RoutingKey: "k"})
		b.ack("q", b.receive("q", 1)...)
	}
	return (b.indexReads() - before) / heldBatch
}

// indexReads returns how many index entries of the queue views and the streams were read.
func (b broker) indexReads() (n int64) {
	b.t.Helper()
	// Close the connections, so that their PostgreSQL sessions flush their index statistics.
	b.pool.Reset()
	require.Eventually(b.t, func() bool {
		var sessions int
		err := b.pool.QueryRow(ctx, `
			select count(*) from pg_stat_activity
			where datname = current_database() and pid <> pg_backend_pid() and state <> 'idle in transaction'`).Scan(&sessions)
		return err == nil && sessions == 0
	}, timeout, timeout/10_000)
	require.NoError(b.t, b.pool.QueryRow(ctx, `
		select sum(idx_tup_read)::bigint from pg_stat_user_indexes
		where schemaname = 'leat' and relname in ('queue_runs', 'lanes', 'streams', 'stream_heads', 'queue_sizes')`).Scan(&n))
	return n
}
