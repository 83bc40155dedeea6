package eventstore_test

import (
	"math/rand/v2"
	"os"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/migrations/dbtest"
)

// BenchmarkProof proves five scattered events of a log of BENCH_EVENTS messages of 200 bytes (default:
// 10 million). It also reports the time of sealing, and the disk of seals and tree relative to the log.
func BenchmarkProof(b *testing.B) {
	events, err := strconv.Atoi(os.Getenv("BENCH_EVENTS"))
	if err != nil {
		events = 10_000_000
	}
	pool := dbtest.New(b)
	store := eventstore.New(pool)
	_, trusted := signing(b, store)
	for done := 0; done < events; done += 1_000_000 {
		require.NoError(b, store.Maintain(b.Context()))
		_, err := pool.Exec(b.Context(), `insert into leat.events (kind, channel_id, actor, routing_key, payload, data)
			select 'message.published', 1, 'test', 'k' || i, convert_to(repeat('x', 200), 'UTF8'),
				case when i % 1000 = 0 then '{"correctedOrigin": 1}'::jsonb end -- mark these as corrections of message 1, so that one proof can cover them all
			from generate_series(1, $1) i`, min(events-done, 1_000_000))
		require.NoError(b, err)
	}
	const sizeSQL = `select sum(pg_total_relation_size(p.oid)) + pg_total_relation_size('leat.tree_segments') from leat.partitions p`
	var before, after float64
	require.NoError(b, pool.QueryRow(b.Context(), sizeSQL).Scan(&before))
	began := time.Now()
	require.NoError(b, store.SealAll(b.Context(), 0))
	sealing := time.Since(began)
	require.NoError(b, pool.QueryRow(b.Context(), sizeSQL).Scan(&after))

	for b.Loop() {
		var req eventstore.ProofRequest
		for range 5 {
			req.Events = append(req.Events, domain.Position(1000*(1+rand.IntN(events/1000))))
		}
		req.MessageID = domain.MessageID(req.Events[0])
		proof, err := store.Prove(b.Context(), req)
		require.NoError(b, err)
		require.False(b, proof.Truncated)
		_, err = proof.Verify(trusted, nil)
		require.NoError(b, err)
	}
	b.ReportMetric(float64(sealing.Nanoseconds())/float64(events), "seal-ns/event")
	b.ReportMetric(100*(after-before)/before, "%disk")
}

// BenchmarkSealCost publishes, polls and acks 200-byte messages in one session, and then seals and signs the log. It
// reports the time for sealing and signing relative to that for the messaging.
func BenchmarkSealCost(b *testing.B) {
	for _, batch := range []int{1, 100} {
		b.Run("batch="+strconv.Itoa(batch), func(b *testing.B) {
			pool := dbtest.New(b)
			store := eventstore.New(pool)
			signing(b, store)
			_, err := pool.Exec(b.Context(), `select leat_core.declare_channel('q', 'queue', 'standard', '{}', 'test')`)
			require.NoError(b, err)
			for b.Loop() {
				for _, sql := range []string{
					`select leat.publish_batch('q', array_fill(convert_to(repeat('x', 200), 'UTF8'), array[$1::integer]))`,
					`select leat.ack('q', array(select receipt from leat.poll('q', $1)))`,
				} {
					_, err := pool.Exec(b.Context(), sql, batch)
					require.NoError(b, err)
				}
			}
			began := time.Now()
			require.NoError(b, store.SealAll(b.Context(), 0))
			b.ReportMetric(100*time.Since(began).Seconds()/b.Elapsed().Seconds(), "%sealing")
		})
	}
}
