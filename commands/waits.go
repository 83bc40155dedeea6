package commands

import (
	"context"
	"maps"
	"slices"
	"sync"

	"leat/eventstore"
)

// waits counts the long polls and subscriptions of this broker by channel.
type waits struct {
	mu     sync.Mutex
	counts map[string]int
}

func (w *waits) add(channel string, n int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.counts == nil {
		w.counts = map[string]int{}
	}
	w.counts[channel] += n
}

// take returns the channels on which anybody has waited since the last call.
func (w *waits) take() []string {
	w.mu.Lock()
	defer w.mu.Unlock()
	channels := slices.Collect(maps.Keys(w.counts))
	maps.DeleteFunc(w.counts, func(_ string, n int) bool { return n == 0 })
	return channels
}

// Use keeps a queue or stream from being deleted for its DeleteAfter until release is called. release is idempotent.
func (b *Broker) Use(ctx context.Context, name string) (release func()) {
	if !eventstore.IsName(name) {
		return func() {}
	}
	b.uses.waits.add(name, 1)
	_ = b.Touch(ctx, name, 0) // after a failure, the next report records the use
	return sync.OnceFunc(func() { b.uses.waits.add(name, -1) })
}

const reportServiceSQL = `-- commands.reportService
select leat_core.report_service($1, $2, $3)`

// reportService proves that this broker can serve clients. It uses their pool, so an exhausted pool counts as an outage.
func (b *Broker) reportService(ctx context.Context) error {
	u := &b.uses
	err := run(ctx, b.cfg.Pool, noRow(asyncSQL), noRow(reportServiceSQL, b.cfg.Notifier.Broker(), u.waits.take(), u.interrupted))
	u.interrupted = err != nil
	return err
}
