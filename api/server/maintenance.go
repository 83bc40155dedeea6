package server

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"leat/eventstore/pgsession"
	"leat/eventstore/supervise"
)

// task is a maintenance task with a constant pause between its runs.
type task struct {
	name     string
	interval time.Duration
	run      func(context.Context) error
}

// maintenanceTasks returns the tasks of this broker. commands.Sweeper has more of them. All brokers of a
// database have the same tasks, and do not disturb each other. docs/reference/tasks.md describes each task.
func (b *broker) maintenanceTasks(config Config) []task {
	tasks := []task{
		{"idle check", idleTasksCheckInterval, b.findIdleTasks},
		{"partitions", 10 * time.Second, b.store.Maintain},
		{"restores", time.Second, func(ctx context.Context) error { return b.store.NoticeRestore(ctx, false) }},
		{"durability", 5 * time.Second, pgsession.FollowDurability(b.pool)},
		{"frozen sessions", 3 * time.Second, (&stalledSessionReaper{pool: b.pool, logger: b.logger, timeout: pgsession.IdleTimeout}).check},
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
		{"default exchanges", time.Second, b.amqp.StoreCounts},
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
		tasks = append(tasks, task{"archive filters", b.archiver.pollInterval, func(ctx context.Context) error {
			return opaqueArchiveError(b.archiver.follower.Merge(ctx))
		}})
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

const (
	idleTasksCheckInterval = time.Second // no longer than the interval of any task with a condition, so that their work is looked for as often
	idleTasksTTL           = idleTasksCheckInterval + 250*time.Millisecond
)

// idleTasksStatement returns a statement that names the tasks whose conditions (see supervise.DeclareWork) are false. Its
// first row only locks two tables in the order in which an upgrade locks them.
func idleTasksStatement() string {
	rows := []string{"('', not exists (select from leat.channels, leat.views_alive where false))"}
	conditions := supervise.DeclaredWork()
	for _, task := range slices.Sorted(maps.Keys(conditions)) {
		rows = append(rows, fmt.Sprintf("('%s', %s)", task, conditions[task]))
	}
	return `-- server.idleTasks
select array_agg(t.name) from (values ` + strings.Join(rows, ",\n") + `) t (name, has_work) where not t.has_work`
}

// findIdleTasks asks in one statement what many tasks would each ask in a transaction of their own. It reads tables instead
// of relying on notifications, so it also finds the work that SQL callers and other brokers have made.
func (b *broker) findIdleTasks(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second) // the connection may hang without an error
	defer cancel()
	var idle []string
	err := b.pool.QueryRow(ctx, idleTasksStatement()).Scan(&idle)
	b.setIdleTasks(idle)
	return err
}
