package async

import (
	"maps"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/domain"
)

// channelTotals is what a batch adds to a row of leat.channel_totals.
type channelTotals struct {
	Channel           domain.ChannelID        `json:"channel_id"`
	Published         int64                   `json:"published"`
	Delivered         int64                   `json:"delivered"`
	Acked             int64                   `json:"acked"`
	Failed            int64                   `json:"failed"`
	Expired           int64                   `json:"expired"`
	Outlived          int64                   `json:"outlived"`
	DeadLettered      map[string]int64        `json:"dead_lettered"`
	Processed         map[time.Duration]int64 `json:"processed"`
	ProcessingSeconds float64                 `json:"processing_seconds"`
}

// totalsByChannel holds a batch's increments by channel.
type totalsByChannel map[domain.ChannelID]*channelTotals

func (all totalsByChannel) forChannel(channel domain.ChannelID) *channelTotals {
	if all[channel] == nil {
		all[channel] = &channelTotals{Channel: channel, DeadLettered: map[string]int64{}, Processed: map[time.Duration]int64{}}
	}
	return all[channel]
}

// addEvent adds an event to the total that corresponds to a per-minute counter.
func (all totalsByChannel) addEvent(c counterIndex, h *nonPublishEvent) {
	if failed := h.failedAttempts(); failed > 0 {
		all.forChannel(h.Channel).Failed += failed
	}
	switch n := h.messageCount(); {
	case c == countCopied:
		all.forChannel(h.Channel).Published += n
	case c == countDelivered:
		all.forChannel(h.Channel).Delivered += n
	case c == countAcked:
		all.forChannel(h.Channel).Acked += n
	case c == countExpired:
		all.forChannel(h.Channel).Expired += n
	case c == countDeadLettered:
		all.forChannel(h.Channel).DeadLettered[h.Reason] += n
	case c == countPurged && h.Reason == "retention":
		all.forChannel(h.Channel).Outlived += n
	}
}

// recordProcessingTime counts the time from a delivery to its ack. A clock may go back a little, so a negative time counts as 0.
func (t *channelTotals) recordProcessingTime(took time.Duration) {
	t.Processed[bucketUpperBound(took)]++
	t.ProcessingSeconds += max(took, 0).Seconds()
}

// bucketUpperBound rounds up to 1, 2.5 or 5 times a power of ten, from 1 ms on. Readers can use any of these as buckets.
func bucketUpperBound(d time.Duration) time.Duration {
	power := time.Millisecond
	for ; power < time.Second*1e8; power *= 10 {
		for _, bound := range [...]time.Duration{power, power * 5 / 2, power * 5} {
			if d <= bound {
				return bound
			}
		}
	}
	return power
}

const saveTotalsSQL = `-- async.saveTotals
insert into leat.channel_totals as t (generation, channel_id, published, delivered, acked, failed, expired, outlived, processing_seconds,
    dead_lettered, processed)
select $1, u.channel_id, u.published, u.delivered, u.acked, u.failed, u.expired, u.outlived, u.processing_seconds, u.dead_lettered, u.processed
from jsonb_populate_recordset(null::leat.channel_totals, $2) u
on conflict (generation, channel_id) do update
set published = t.published + excluded.published,
    delivered = t.delivered + excluded.delivered,
    acked = t.acked + excluded.acked,
    failed = t.failed + excluded.failed,
    expired = t.expired + excluded.expired,
    outlived = t.outlived + excluded.outlived,
    processing_seconds = t.processing_seconds + excluded.processing_seconds,
    dead_lettered = t.dead_lettered || (
        select coalesce(jsonb_object_agg(e.key, e.value::bigint + coalesce((t.dead_lettered -> e.key)::bigint, 0)), '{}')
        from jsonb_each(excluded.dead_lettered) e),
    processed = t.processed || (
        select coalesce(jsonb_object_agg(e.key, e.value::bigint + coalesce((t.processed -> e.key)::bigint, 0)), '{}')
        from jsonb_each(excluded.processed) e)`

func (all totalsByChannel) save(queries *pgx.Batch, generation int) {
	if len(all) > 0 {
		queries.Queue(saveTotalsSQL, generation, slices.Collect(maps.Values(all)))
	}
}
