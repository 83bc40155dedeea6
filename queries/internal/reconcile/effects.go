package reconcile

import (
	"context"
	"math"
	"slices"

	"leat/eventstore/domain"
	"leat/queries/internal/history"
	"leat/queries/internal/stmt"
)

// EffectCounts counts the messages that name given messages as their cause. It leaves out corrections, which repeat the
// causes of the dead letters that they replace.
type EffectCounts struct {
	ByChannel map[string]int64 // by the channel to which they were published; an effect counts for each of its given causes
	Behind    string           // why the newest effects are missing: "transaction", "projection" or ""

	db        *history.Database
	bounds    Bounds
	effectLog *liveEffectLog
}

// CountEffects returns empty counts.
func CountEffects(db *history.Database, bounds Bounds) *EffectCounts {
	return &EffectCounts{ByChannel: map[string]int64{}, db: db, bounds: bounds}
}

// Add counts the effects of more messages, as far as they existed at the first call. It sorts ids.
func (c *EffectCounts) Add(ctx context.Context, ids []domain.MessageID) (err error) {
	if len(ids) == 0 {
		return nil
	}
	if c.effectLog == nil {
		err = c.openEffectLog(ctx)
	}
	slices.Sort(ids)
	if err == nil {
		err = c.add(ctx, ids)
	}
	return stmt.Wrap(err, "count the effects of messages")
}

func (c *EffectCounts) openEffectLog(ctx context.Context) (err error) {
	var h horizon
	if _, h.Seen, _, err = c.db.HeadAndTime(ctx); err != nil {
		return err
	}
	end := h.Seen
	if err := clampToCausesIndex(ctx, c.db, c.bounds, &h); err != nil {
		return err
	}
	begin, err := c.db.Begin(ctx)
	if err != nil {
		return err
	}
	if h.Seen < end {
		if c.Behind, err = c.db.CausesLagReason(ctx); err != nil {
			return err
		}
	}
	c.effectLog, err = newLiveEffectLog(ctx, c.db, c.bounds, history.Range{Low: begin, High: h.Seen}, h.Seen)
	return err
}

// effectCountsSQL counts the events at the sorted positions $3 by channel, each as often as $3 has it. Its conditions
// are those of arrivalsAtSQL.
const effectCountsSQL = `-- queries.effectCounts
select e.channel_id, sum(width_bucket(e.position, $3::bigint[]) - width_bucket(e.position - 1, $3::bigint[]))
from leat.events e
where e.position = any ((select $3::bigint[])::bigint[])
  and (e.position between $1 and $2 or e.position < 0)
  and not e.data ? 'corrects'
group by e.channel_id`

func (c *EffectCounts) add(ctx context.Context, ids []domain.MessageID) error {
	claims, err := c.effectLog.causalPairs(ctx, ids, math.MaxInt32)
	if err != nil || len(claims) == 0 {
		return err
	}
	effects := make([]int64, len(claims))
	for i, claim := range claims {
		effects[i] = int64(claim.effect)
	}
	slices.Sort(effects)
	var (
		id domain.ChannelID
		n  int64
	)
	counts := map[domain.ChannelID]int64{}
	for _, p := range c.effectLog.partitionRanges {
		first, _ := slices.BinarySearch(effects, int64(p.Low))
		end, _ := slices.BinarySearch(effects, int64(p.High+1))
		if first == end {
			continue
		}
		if err := c.effectLog.forEachRow(ctx, []any{&id, &n}, func() { counts[id] += n }, effectCountsSQL, effects[first], effects[end-1], effects[first:end]); err != nil {
			return err
		}
	}
	for id, n := range counts {
		channel, err := c.effectLog.channelOf(ctx, &arrival{channelID: id})
		if err != nil {
			return err
		}
		c.ByChannel[channel.name] += n
	}
	return nil
}
