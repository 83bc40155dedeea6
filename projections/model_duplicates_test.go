package projections_test

import (
	"context"
	"slices"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"
)

// The producers of brokerPublish. Queues with a list of producers accept only the first.
const (
	listedProducer   = "app"
	unlistedProducer = "stranger"
)

// listedProducers returns all who publish in the model tests, apart from unlistedProducer.
func listedProducers(pool *pgxpool.Pool) []string {
	return []string{listedProducer, "operator", "sql:" + pool.Config().ConnConfig.User}
}

// brokerPublish is a batch of messages with dedup IDs. It is written as a broker does, which gets a status for each message where
// an SQL caller gets an error, and so commits what a refused message has left behind.
type brokerPublish struct {
	channel   string
	keys      []string
	dedupIDs  []string
	producers []string
	requests  []int
}

func (p *brokerPublish) add(key, dedupID, producer string, request int) {
	p.keys, p.dedupIDs = append(p.keys, key), append(p.dedupIDs, dedupID)
	p.producers, p.requests = append(p.producers, producer), append(p.requests, request)
}

// publishResult is the response for one message.
type publishResult struct {
	ID     int64
	Status string
	Logged bool // the log has a message with this ID and the dedup ID
}

const (
	brokerPublishSQL = `
		select w.ids, w.statuses::text[]
		from leat_core.write_messages((leat_core.live_channel($1)).id, false, $2, array(select '1234'::bytea from unnest($2::text[])), $3,
			dedup_ids => $4, requests => $5) w`
	publishResultsSQL = `
		select m.id, coalesce(m.status, 'stored'), exists (
			select from leat.events e
			where e.position = m.id and e.kind = 'message.published' and e.channel_id = (leat_core.live_channel($1)).id
			  and e.data ->> 'dedupId' = m.dedup_id)
		from unnest($2::bigint[], $3::text[], $4::text[]) with ordinality m (id, status, dedup_id, n)
		order by m.n`
)

// write makes one attempt. Whatever the response calls stored or a duplicate has to be in the log.
func (p *brokerPublish) write(t require.TestingT, pool *pgxpool.Pool) []publishResult {
	ctx := context.Background()
	var (
		ids      []int64
		statuses []string
	)
	require.NoError(t, pool.QueryRow(ctx, brokerPublishSQL, p.channel, p.keys, p.producers, p.dedupIDs, p.requests).Scan(&ids, &statuses))
	rows, err := pool.Query(ctx, publishResultsSQL, p.channel, ids, statuses, p.dedupIDs)
	require.NoError(t, err)
	results, err := pgx.CollectRows(rows, pgx.RowToStructByPos[publishResult])
	require.NoError(t, err)
	for i, r := range results {
		if r.Status == "stored" || r.Status == "duplicate" {
			require.True(t, r.Logged, "%s in %s is answered as %s with the ID %d, and is not in the log", p.dedupIDs[i], p.channel, r.Status, r.ID)
		}
	}
	return results
}

// writeDuringRebuild makes an attempt while the views are lost. It then finishes the rebuild as a broker does, which unlike
// leat rebuild does not repair leat.dedup.
func (p *brokerPublish) writeDuringRebuild(t require.TestingT, pool *pgxpool.Pool) []publishResult {
	_, err := pool.Exec(context.Background(), `select leat_core.lose_views()`)
	require.NoError(t, err)
	defer func() { // also after a failure, because later cases use the same database
		_, err := pool.Exec(context.Background(), `select leat_core.rebuild_views()`)
		require.NoError(t, err)
	}()
	return p.write(t, pool)
}

// repeat writes the messages again, all from listedProducer.
func (p *brokerPublish) repeat(t require.TestingT, pool *pgxpool.Pool) []publishResult {
	p.producers = slices.Repeat([]string{listedProducer}, len(p.producers))
	return p.write(t, pool)
}
