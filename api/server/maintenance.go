package server

import (
	"context"
	"errors"
	"time"

	"leat/eventstore/pgsession"
)

// task is a maintenance task with a constant pause between its runs.
type task struct {
	name  string
	every time.Duration
	run   func(context.Context) error
}

// maintenance returns the tasks of this broker. commands.Sweeper has more of them. All brokers of a
// database have the same tasks, and do not disturb each other. docs/operations/monitoring.md describes each task.
func (b *broker) maintenance(config Config) []task {
	tasks := []task{
		{"partitions", 10 * time.Second, b.store.Maintain},
		{"restores", time.Second, func(ctx context.Context) error { return b.store.NoticeRestore(ctx, false) }},
		{"durability", 5 * time.Second, pgsession.FollowDurability(b.pool)},
		{"frozen sessions", 3 * time.Second, (&frozenSessions{pool: b.pool, logger: b.logger, after: pgsession.IdleTimeout}).check},
		{"disk", b.disk.checkInterval(), b.disk.check},
		{"views", time.Second, b.views.Keep},
		{"checkpoints", time.Minute, func(ctx context.Context) error {
			_, err := b.views.Checkpoint(ctx)
			return err
		}},
		// Work for up to 5 s, then pause for 5 s, so that backfilling snapshots for an old log takes at most half of
		// the time.
		{"snapshots", 5 * time.Second, func(ctx context.Context) error { return b.views.Snapshot(ctx, 5*time.Second) }},
		{"key index", time.Second, b.views.IndexKeys},
		{"sizes", time.Minute, b.views.MendSizes},
	}
	if config.Seal > 0 {
		tasks = append(tasks, task{"seals", min(5*time.Second, config.Seal), func(ctx context.Context) error {
			return b.store.SealAll(ctx, config.Seal)
		}})
	}
	if b.replica != nil {
		tasks = append(tasks, task{"replica", 5 * time.Second, b.replica.Reach})
	}
	if b.archiver != nil {
		tasks = append(tasks, task{"archive", b.archiver.pollInterval, b.archiver.run})
	}
	if config.Retention > 0 {
		tasks = append(tasks, task{"retention", time.Minute, func(ctx context.Context) error {
			var sealing error
			if config.Seal > 0 { // seal (hash-chain) the log first: retention does not drop an unsealed partition
				sealing = b.store.SealAll(ctx, config.Seal)
			}
			_, err := b.retention.Drop(ctx)
			return errors.Join(sealing, err)
		}})
	}
	return tasks
}
