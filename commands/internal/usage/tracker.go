// Package usage records which channels are in use, so that only idle ones are deleted (commands/auto_delete.sql).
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
	channels := slices.Collect(maps.Keys(w.waitersByChannel))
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
