package eventstore_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"leat/eventstore"
	"leat/migrations/dbtest"
)

// The log's daily growth rate is estimated from the newest partitions that together cover a day. Older ones do not
// count.
func TestLogSize(t *testing.T) {
	t.Parallel()
	pool := dbtest.New(t)
	dbtest.Partitions(t, pool, 1024)
	store := eventstore.New(pool)
	exec := func(sql string, args ...any) {
		t.Helper()
		_, err := pool.Exec(t.Context(), sql, args...)
		require.NoError(t, err)
	}
	const fill = `insert into leat.events (at, kind, payload)
		select clock_timestamp() - $1::interval, 'message.published', convert_to(repeat(md5(random()::text), $2), 'UTF8') from generate_series(1, 1024)`
	exec(fill, "10 min", 1)
	size, err := store.Size(t.Context())
	require.NoError(t, err)
	require.Positive(t, size.Bytes)
	require.Greater(t, size.Database, size.Bytes)
	require.Zero(t, size.PerDay, "ten minutes say too little")

	exec(`alter table leat.events disable trigger append_only; update leat.events set at = at - interval '10 days'`)
	exec(fill, "2 days", 30)
	exec(fill, "1 hour", 30)
	size, err = store.Size(t.Context())
	require.NoError(t, err)
	var recent int64
	require.NoError(t, pool.QueryRow(t.Context(), `select sum(pg_total_relation_size(p.oid)) from leat.partitions p where p.low > 1`).Scan(&recent))
	require.Less(t, recent, size.Bytes)
	require.InEpsilon(t, recent/2, size.PerDay, 0.01, "these partitions cover two days")
}
