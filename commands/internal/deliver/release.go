package deliver

import (
	"context"
	"time"

	"leat/commands/internal/check"
	"leat/commands/internal/core"
	"leat/commands/internal/stmt"
	"leat/eventstore/domain"
)

const releaseSQL = `-- commands.release
select s.statuses, pg_sequence_last_value('leat.position_seq')
from leat_core.settle($1, $2, $3, $6, nullif($4, ''), $5) s`

// releaseAction is an action of leat_core.settle. It decides whether the messages come again as redelivered.
type releaseAction string

const (
	releaseSent   releaseAction = "release" // the consumer may have seen the messages
	releaseUnsent releaseAction = "unsent"  // they have not left the broker
)

// Release implements commands.Broker.Release, and with a delay commands.Broker.Snooze.
func (dl *Deliverer) Release(ctx context.Context, req SettleRequest, delay time.Duration) (SettleResult, error) {
	leave, err := dl.env.Enter()
	if err != nil {
		return SettleResult{}, err
	}
	defer leave()
	return dl.settleByName(ctx, req, func(s settlement) (SettleResult, error) {
		return dl.releaseSettlement(ctx, s, releaseSent, delay)
	})
}

func (dl *Deliverer) releaseSettlement(ctx context.Context, s settlement, action releaseAction, delay time.Duration) (SettleResult, error) {
	var f check.Faults
	f.Between(-1, "delay", delay, 0, check.MaxAhead)
	if err := f.Err(); err != nil {
		return SettleResult{}, err
	}
	dl.rewindScan(s.channel.ID, s.receipts)
	began := time.Now()
	job := &settleJob{queue: s.channel.ID, receipts: s.receipts}
	var result SettleResult
	err := dl.settle(ctx, job, releaseSQL, []any{s.actor, stmt.Interval(delay), string(action)})
	if err == nil {
		result, err = dl.buildSettleResult(ctx, s, job.statuses, job.position, outcomeReleased)
	}
	dl.env.Traces.Settle(ctx, "release", s.channel.Name, began, s.receipts, err)
	if err == nil && result.Settled > 0 {
		dl.rewindScan(s.channel.ID, s.receipts)
		dl.env.Notifier.Committed(s.channel.ID)
		if core.Short(delay) {
			dl.env.Alarm.Set()
		}
	}
	return result, err
}

// rewindScan rewinds the next queue scan to before the released messages, so that they are delivered ahead of newer ones.
// Call it before the release, because a scan may see the messages at once, and again afterwards, in case a scan ran
// concurrently.
func (dl *Deliverer) rewindScan(queue domain.ChannelID, receipts []domain.Receipt) {
	dl.mu.Lock()
	defer dl.mu.Unlock()
	d := dl.dispatchers[queue]
	if d == nil {
		return
	}
	for _, r := range receipts {
		d.lowestReleasedID = min(d.lowestReleasedID, int64(r.Message))
	}
}

// rewindScanToAcks rewinds the next scan to acked messages, if the queue is consumed one message per key. Scans may have moved on
// with other keys meanwhile, and each message of a key that lags would wait for a full scan.
func (dl *Deliverer) rewindScanToAcks(s settlement) {
	dl.mu.Lock()
	d := dl.dispatchers[s.channel.ID]
	follows := d != nil && d.followsAcks
	dl.mu.Unlock()
	if follows {
		dl.rewindScan(s.channel.ID, s.receipts)
	}
}

// Limits for releasing the messages of a consumer that went away, and for retrying that release.
const (
	releaseRetryTimeout  = 5 * time.Second
	releaseRetryInterval = 100 * time.Millisecond
)

// releaseWithRetry releases messages of a consumer that went away. After an error it tries again
// for a while.
func (dl *Deliverer) releaseWithRetry(ch core.Channel, consumer string, action releaseAction, receipts []domain.Receipt) {
	if len(receipts) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(dl.env.Work, releaseRetryTimeout)
	defer cancel()
	dl.rewindScan(ch.ID, receipts)
	for {
		err := dl.releaseWithoutOutcomes(ctx, ch.ID, receipts, consumer, action)
		if err == nil {
			dl.rewindScan(ch.ID, receipts)
			dl.env.Notifier.Committed(ch.ID)
			return
		}
		if core.IsGone(err) {
			return
		}
		wait := time.NewTimer(releaseRetryInterval)
		select {
		case <-wait.C:
			if isTemporary(err) {
				continue
			}
		case <-ctx.Done():
			wait.Stop()
		}
		dl.env.Logger.Warn("release messages of a consumer that went away: they are delivered again when their lease ends",
			"queue", ch.Name, "messages", len(receipts), "error", err)
		return
	}
}

// releaseWithoutOutcomes releases messages, and does not report on each receipt.
func (dl *Deliverer) releaseWithoutOutcomes(
	ctx context.Context, queue domain.ChannelID, receipts []domain.Receipt, actor string, action releaseAction,
) error {
	deliveries, messages := receiptColumns(receipts)
	var (
		statuses []receiptStatus
		position domain.Position
	)
	return stmt.QueryRow(ctx, dl.env.Pool, releaseSQL, []any{queue, deliveries, messages, actor, stmt.Interval(0), string(action)}, &statuses, &position)
}
