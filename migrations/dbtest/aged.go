package dbtest

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strconv"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"
)

// AgedPartition is the number of positions in each partition that Age creates. It is the partition size of earlier
// releases.
const AgedPartition = 1 << 23

const prefillChannelsSQL = `
select leat_core.declare_channel(c.name, c.kind, c.mode, c.policy::jsonb, 'test')
from (values
    ('aged-waiting', 'queue', 'standard', '{}'),
    ('aged-fifo', 'queue', 'fifo', '{}'),
    ('aged-done', 'queue', 'fifo', '{}'),
    ('aged-stream', 'stream', 'stream', '{"versioned": true}'),
    ('aged-copies', 'stream', 'stream', '{}')
) c (name, kind, mode, policy)
where not exists (select from leat.channels x where x.name = c.name);
select leat.declare_link('aged-done', 'aged-copies') where not exists (select from leat.links)`

// prefillPartitionSQL fills the partition %[1]d, and moves the sequence to its end.
const prefillPartitionSQL = `
select leat.publish_batch(c, array['%[1]d', '%[1]d'], array['a', 'b'])
from unnest(array['aged-waiting', 'aged-fifo', 'aged-done', 'aged-stream']) c;
select leat.ack('aged-done', array(select p.receipt from leat.poll('aged-done', 2) p));
select setval('leat.position_seq', %[1]d * %[2]d::bigint), leat_core.make_partitions(%[2]d, 2)`

// Age fills the log until it has so many partitions with events, counted from 1. It can be called again with a
// greater number. In each partition, every one of these channels gets two messages with the routing keys a and b,
// whose payload is the number of the partition:
//
//	aged-waiting, aged-fifo  queues; the messages wait
//	aged-done                a FIFO queue; the messages are acked
//	aged-stream              a versioned stream
//	aged-copies              a stream with the copies of aged-done
func Age(t testing.TB, pool *pgxpool.Pool, partitions int) {
	t.Helper()
	require.NoError(t, prefillLog(t.Context(), pool, partitions))
}

func prefillLog(ctx context.Context, pool *pgxpool.Pool, partitions int) error {
	var filled int
	if err := pool.QueryRow(ctx, `select last_value / $1 from leat.position_seq`, AgedPartition).Scan(&filled); err != nil {
		return err
	}
	scripts := []string{prefillChannelsSQL}
	for n := filled + 1; n <= partitions; n++ {
		scripts = append(scripts, fmt.Sprintf(prefillPartitionSQL, n, AgedPartition), `select leat_core.close_partitions()`)
	}
	for _, sql := range scripts {
		if _, err := pool.Exec(ctx, sql); err != nil {
			return err
		}
	}
	return nil
}

// prefillPartitionsEnv names the environment variable that sets how many prefilled log partitions each test database from New starts
// with.
const prefillPartitionsEnv = "LEAT_TEST_AGED"

// prefillTemplate gives a template a long log, for LEAT_TEST_AGED. It deletes the channels that Age declared, so that a test
// finds only its own.
func prefillTemplate(ctx context.Context, pool *pgxpool.Pool) error {
	partitions, err := strconv.Atoi(os.Getenv(prefillPartitionsEnv))
	if err != nil {
		return fmt.Errorf("read %s: %w", prefillPartitionsEnv, err)
	}
	if err := prefillLog(ctx, pool, partitions); err != nil {
		return err
	}
	_, err = pool.Exec(ctx, `select leat.delete_link(id) from leat.links;
		select leat_core.delete_channel(name, true, 'test') from leat.channels`)
	return err
}

// BlockPartition locks the nth partition of an aged log, so that every statement that opens it waits. The lock lasts
// until release is called, or the test ends.
func BlockPartition(t testing.TB, pool *pgxpool.Pool, n int) (release func()) {
	t.Helper()
	conn, err := pgx.ConnectConfig(t.Context(), pool.Config().ConnConfig)
	require.NoError(t, err)
	release = func() { _ = conn.Close(context.Background()) }
	t.Cleanup(release)
	_, err = conn.Exec(t.Context(), fmt.Sprintf(`begin; lock table only leat.events_%d in access exclusive mode`, int64(n-1)*AgedPartition+1))
	require.NoError(t, err)
	return release
}

// Cost is what a statement takes of the database. Unlike time, it does not depend on the machine.
type Cost struct {
	Locks  int // most locks held after any run of the statement, including those taken for planning
	Blocks int // blocks that an execution reads, excluding planning
}

// Measure runs a statement in a new session, until PostgreSQL has tried both custom and generic plans. Each run is
// rolled back, together with the script setup that comes before it.
func Measure(t testing.TB, pool *pgxpool.Pool, setup, sql string, args ...any) (cost Cost) {
	t.Helper()
	requireOwn(t, pool)
	ctx := t.Context()
	conn, err := pgx.ConnectConfig(ctx, pool.Config().ConnConfig)
	require.NoError(t, err)
	defer conn.Close(ctx)
	begin := func() {
		_, err := conn.Exec(ctx, "rollback; begin; "+setup)
		require.NoError(t, err, setup)
	}
	for range 7 {
		var locks int
		begin()
		_, err = conn.Exec(ctx, sql, args...)
		require.NoError(t, err, sql)
		require.NoError(t, conn.QueryRow(ctx, `select count(*) from pg_locks where pid = pg_backend_pid()`).Scan(&locks))
		cost.Locks = max(cost.Locks, locks)
	}
	var plans []struct {
		Plan struct {
			Hit  int `json:"Shared Hit Blocks"`
			Read int `json:"Shared Read Blocks"`
		}
	}
	// Autovacuum may make the session plan again at any time, which also reads blocks. So the cheapest run counts.
	var blocks []int
	for range 3 {
		begin()
		require.NoError(t, conn.QueryRow(ctx, "explain (analyze, buffers, format json) "+sql, args...).Scan(&plans), sql)
		blocks = append(blocks, plans[0].Plan.Hit+plans[0].Plan.Read)
	}
	cost.Blocks = slices.Min(blocks)
	return cost
}

// RequireFlat fails unless a cost stays about the same at ten times the data size. It allows for indexes growing one
// level deeper.
func RequireFlat(t testing.TB, name string, small, large Cost) {
	t.Helper()
	require.LessOrEqual(t, large.Locks, small.Locks+5, "locks of %s", name)
	require.LessOrEqual(t, large.Blocks, 2*small.Blocks+10, "blocks of %s", name)
}
