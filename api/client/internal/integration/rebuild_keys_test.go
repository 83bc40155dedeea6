package integration_test

import (
	"context"
	"database/sql"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/api/client/pgtx"
	"leat/api/client/projection"
	"leat/api/internal/servertest"
	"leat/api/server"
	"leat/eventstore/domain"
	"leat/migrations/dbtest"
)

const (
	messagesPerKey = 10
	countSQL       = "insert into public.counts values ($1, $2) on conflict (key) do update set n = counts.n + excluded.n"
	deleteCountSQL = "delete from public.counts where key = $1"
)

var countsConfig = projection.Config{Stream: "s", Point: "p", Table: "public.offsets", MaxBatch: 1000}

// projectedCounts returns a read model with the number of messages of each key. The keys are the numbers from 0, and take turns in the stream.
func projectedCounts(t testing.TB, keys int, versioned bool) (*client.Client, *pgxpool.Pool) {
	t.Helper()
	pool := dbtest.New(t)
	leat := connect(t, servertest.Start(t, server.Config{DatabaseURL: dbtest.URL(pool)}).URL)
	_, err := leat.DeclareChannel(t.Context(), "s", api.ChannelSpec{Kind: "stream", Policy: api.PolicyPatch{Versioned: &versioned}})
	require.NoError(t, err)
	messages := make([]api.Message, keys*messagesPerKey)
	for n := range messages {
		messages[n] = api.Message{RoutingKey: fmt.Sprint(n % keys), Payload: []byte(`{"order": 4711, "total": 30}`)}
	}
	for batch := range slices.Chunk(messages, 1000) {
		_, err = leat.PublishBatch(t.Context(), "s", client.Batch{Messages: batch})
		require.NoError(t, err)
	}
	_, err = pool.Exec(t.Context(), "create table public.counts (key text primary key, n integer)")
	require.NoError(t, err)
	require.NoError(t, projection.RunBatches(t.Context(), leat, pool, countsConfig, func(ctx context.Context, tx pgx.Tx, batch []client.Message) error {
		if err := countBatch(ctx, tx, batch); err != nil || int(batch[len(batch)-1].Offset) < len(messages)-1 {
			return err
		}
		return client.ErrStop
	}))
	return leat, pool
}

func countBatch(ctx context.Context, tx pgx.Tx, batch []client.Message) error {
	var keys []string
	for _, m := range batch {
		keys = append(keys, m.RoutingKey)
	}
	_, err := tx.Exec(ctx, `insert into public.counts select k, count(*) from unnest($1::text[]) k group by k
		on conflict (key) do update set n = counts.n + excluded.n`, keys)
	return err
}

// The scenarios that all clients share are in python/tests/test_rebuild_keys.py.
func TestRebuildKeysSQL(t *testing.T) {
	t.Parallel()
	leat, pool := projectedCounts(t, 2, false)
	db := stdlib.OpenDBFromPool(pool)
	defer db.Close()
	deleteRows := func(ctx context.Context, tx *sql.Tx, key string) error {
		_, err := tx.ExecContext(ctx, deleteCountSQL, key)
		return err
	}
	countTwice := func(ctx context.Context, tx *sql.Tx, m client.Message) error {
		_, err := tx.ExecContext(ctx, countSQL, m.RoutingKey, 2)
		return err
	}

	result, err := projection.RebuildKeysSQL(t.Context(), leat, pgtx.SQL(db), countsConfig, []string{"1"}, deleteRows, countTwice)
	require.NoError(t, err)
	require.Equal(t, 1, result.Rebuilt)
	var counts []int
	require.NoError(t, pool.QueryRow(t.Context(), "select array_agg(n order by key) from public.counts").Scan(&counts))
	require.Equal(t, []int{messagesPerKey, 2 * messagesPerKey}, counts)
}

func TestReadPointKeysChecksItsRequest(t *testing.T) {
	t.Parallel()
	leat, _ := projectedCounts(t, 1, false)
	codeOf := func(r domain.PointKeysRequest) domain.Code {
		_, err := leat.ReadPointKeys(t.Context(), "s", "p", r)
		var problem *api.Problem
		require.ErrorAs(t, err, &problem)
		return problem.Code
	}
	page, err := leat.ReadPointKeys(t.Context(), "s", "p", domain.PointKeysRequest{Key: "0"})
	require.NoError(t, err)
	require.Equal(t, domain.InvalidField, codeOf(domain.PointKeysRequest{Cursor: "none"}))
	require.Equal(t, domain.InvalidField, codeOf(domain.PointKeysRequest{Buffered: []domain.Offset{messagesPerKey}}))
	require.Equal(t, domain.KeyTooLong, codeOf(domain.PointKeysRequest{Key: strings.Repeat("k", 256)}))

	_, err = leat.AlterPoint(t.Context(), "s", "p", api.PointPatch{Match: &api.Match{Pattern: new("1")}})
	require.NoError(t, err)
	require.Equal(t, domain.PointMoved, codeOf(domain.PointKeysRequest{Cursor: page.Cursor}))

	require.NoError(t, leat.DeleteChannel(t.Context(), "s", true))
	_, err = leat.DeclareChannel(t.Context(), "s", api.ChannelSpec{Kind: "stream"})
	require.NoError(t, err)
	require.Equal(t, domain.PointNotFound, codeOf(domain.PointKeysRequest{}))
	_, err = leat.DeclarePoint(t.Context(), "s", "p", api.PointSpec{})
	require.NoError(t, err)
	require.Equal(t, domain.EpochChanged, codeOf(domain.PointKeysRequest{Cursor: page.Cursor}))
}

// BenchmarkRebuildKeys rebuilds keys of ten messages each, in streams of two sizes. Run it with -benchtime 1x.
// On a slow machine, a rebuild is cut short after 35 s, and the rate is that of the keys which it reports as rebuilt.
func BenchmarkRebuildKeys(b *testing.B) {
	deleteRows := func(ctx context.Context, tx pgx.Tx, key string) error {
		_, err := tx.Exec(ctx, deleteCountSQL, key)
		return err
	}
	for _, versioned := range []bool{false, true} {
		for _, size := range []int{100_000, 300_000} {
			b.Run(fmt.Sprintf("versioned=%t/messages=%d", versioned, size), func(b *testing.B) {
				leat, pool := projectedCounts(b, size/messagesPerKey, versioned)
				for _, count := range []int{10, 10_000} {
					keys := make([]string, count)
					for n := range keys {
						keys[n] = fmt.Sprint(n * size / messagesPerKey / count)
					}
					b.Run(fmt.Sprint("keys=", count), func(b *testing.B) {
						rebuilt := 0
						for b.Loop() {
							limited, cancel := context.WithTimeout(b.Context(), 35*time.Second)
							result, err := projection.RebuildKeysBatches(limited, leat, pool, countsConfig, keys, deleteRows, countBatch)
							if limited.Err() == nil {
								require.NoError(b, err)
							}
							cancel()
							require.Empty(b, result.Refused)
							rebuilt += result.Rebuilt
						}
						b.ReportMetric(float64(rebuilt)/float64(b.N), "rebuilt/op")
						b.ReportMetric(float64(rebuilt)/b.Elapsed().Seconds(), "keys/s")
					})
				}
			})
		}
	}
}
