// Package usage records which channels are in use, so that only idle ones are deleted (commands/auto_delete.sql) or
// pruned (commands/prune.sql).
package usage

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"leat/commands/internal/core"
	"leat/commands/internal/stmt"
)

// Tracker counts the long polls and subscriptions of this broker by channel.
type Tracker struct {
	env              *core.Env
	lastReportFailed bool // the last report failed; only ReportService uses it

	mu               sync.Mutex
	waitersByChannel map[string]int
}

// NewTracker returns a Tracker.
func NewTracker(env *core.Env) *Tracker {
	return &Tracker{env: env, waitersByChannel: map[string]int{}}
}

// Add changes the number of callers that wait on a channel.
func (w *Tracker) Add(channel string, n int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.waitersByChannel[channel] += n
}

// takeUsedChannels returns the channels on which anybody has waited since the last call.
func (w *Tracker) takeUsedChannels() []string {
	w.mu.Lock()
	defer w.mu.Unlock()
	channels := slices.Sorted(maps.Keys(w.waitersByChannel))
	maps.DeleteFunc(w.waitersByChannel, func(_ string, n int) bool { return n == 0 })
	return channels
}

const reportServiceSQL = `-- commands.reportService
select leat_core.report_service($1, $2, $3)`

// ReportService sends a heartbeat that shows that this broker can serve clients. It uses the same pool as client
// requests, so an exhausted pool counts as an outage.
func (w *Tracker) ReportService(ctx context.Context) error {
	err := stmt.Run(ctx, w.env.Pool, stmt.NoRow(AsyncSQL), stmt.NoRow(reportServiceSQL, w.env.Notifier.Broker(), w.takeUsedChannels(), w.lastReportFailed))
	w.lastReportFailed = err != nil
	return err
}

const waitedOnSQL = `-- commands.waitedOn
with others as materialized (
    select b.waited_on, b.served_at, leat_core.is_serving(b) as serving from leat.brokers b where b.id <> $1 and b.until > clock_timestamp()
)
select asked,
    exists (select from others o where o.serving and o.served_at < asked),
    array(select distinct unnest(o.waited_on) from others o)
from coalesce($2::timestamptz, clock_timestamp()) asked`

// reportPollInterval is how often WaitedOn looks for the reports of other brokers.
const reportPollInterval = 50 * time.Millisecond

// WaitedOn returns the channels on which a poll or a subscription waits at any broker, or has within about a second. It awaits
// the next report of each other broker, so that it misses no wait that began before the call.
func (w *Tracker) WaitedOn(ctx context.Context, db stmt.Querier) ([]string, error) {
	var (
		asked    *time.Time
		awaiting bool
		channels []string
	)
	for {
		if err := stmt.QueryRow(ctx, db, waitedOnSQL, []any{w.env.Notifier.Broker(), asked}, &asked, &awaiting, &channels); err != nil {
			return nil, err
		}
		if !awaiting {
			break
		}
		if err := w.env.Pause(ctx, reportPollInterval); err != nil {
			return nil, err
		}
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.AppendSeq(channels, maps.Keys(w.waitersByChannel)), nil
}

// TouchSQL records a use of the channel $1 that lasts for $2.
const TouchSQL = `-- commands.touch
select leat_core.touch(c.id, $2)
from leat.channels c
where c.name = $1 and c.deleted_at is null and c.delete_after > '0'`

// Touch marks a channel as in use for the given duration.
func (w *Tracker) Touch(ctx context.Context, ch core.Channel, lasts time.Duration) error {
	if !ch.Expires {
		return nil
	}
	return stmt.Run(ctx, w.env.Pool, stmt.NoRow(AsyncSQL), stmt.NoRow(TouchSQL, ch.Name, lasts))
}

// AsyncSQL sets asynchronous commit and a short lock timeout, for transactions that may safely be lost in a crash.
const AsyncSQL = `-- commands.async
select set_config('synchronous_commit', 'off', true), set_config('lock_timeout', '2s', true)`
