package queries

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/domain"
	"leat/queries/internal/stmt"
)

// Totals count the messages of a channel since its declaration, or since the upgrade to release 1.4.0. They are part of the
// projection statistics, but the retention of the log does not lower them.
type Totals struct {
	Published    int64 // including copies
	Delivered    int64
	Acked        int64
	Expired      int64
	Outlived     int64            // dead letters that deadLetterRetention has removed
	DeadLettered map[string]int64 // by reason
	// Processed is a histogram of the time from delivery to ack. Its keys are the buckets' upper bounds: 1, 2.5 or 5
	// times a power of ten.
	Processed         map[time.Duration]int64
	ProcessingSeconds float64 // total time from delivery to ack

	Failed int64 // failed attempts, since the upgrade to release 1.9.0 at the earliest
}

const totalsSQL = `-- queries.Totals
select t.channel_id, t.published, t.delivered, t.acked, t.expired, t.outlived, t.dead_lettered, t.processed, t.processing_seconds, t.failed
from leat.channel_totals t
where t.generation = (select p.generation from leat.projections p where p.name = 'statistics' and p.state = 'live')
  and t.channel_id between coalesce($1::integer, 0) and coalesce($1, 2147483647)`

// Totals returns the counters of one channel, or of all channels for "". Channels without messages are omitted.
func (q *Queries) Totals(ctx context.Context, channel string) (map[domain.ChannelID]Totals, error) {
	id, err := q.optionalChannelID(ctx, channel)
	if err != nil {
		return nil, stmt.Wrap(err, "read totals")
	}
	all := map[domain.ChannelID]Totals{}
	_, err = stmt.Collect(ctx, q.pool, func(row pgx.CollectableRow) (of domain.ChannelID, err error) {
		var t Totals
		err = row.Scan(&of, &t.Published, &t.Delivered, &t.Acked, &t.Expired, &t.Outlived, &t.DeadLettered, &t.Processed, &t.ProcessingSeconds, &t.Failed)
		all[of] = t
		return of, err
	}, totalsSQL, id)
	return all, stmt.Wrap(err, "read totals")
}
