package migrations

import (
	"context"
	"fmt"
	"sync"
	"time"
)

// progressInterval is how often a step that is still running is logged.
const progressInterval = 2 * time.Second

// step runs a part of the upgrade, and logs its progress if it takes long.
func (u *upgrade) step(ctx context.Context, name string, do func() error) error {
	var reporter sync.WaitGroup
	defer reporter.Wait()
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	reporter.Go(func() {
		for began := time.Now(); ; {
			select {
			case <-ctx.Done():
				return
			case <-time.After(progressInterval):
				u.logger.With(u.indexProgress(ctx)...).Info("upgrade in progress", "step", name, "elapsed", time.Since(began).Round(time.Second))
			}
		}
	})
	if err := do(); err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	return nil
}

const indexProgressSQL = `-- migrations.indexProgress
select format('%s/%s', p.partitions_done, p.partitions_total), format('%s/%s', p.blocks_done, p.blocks_total)
from pg_catalog.pg_stat_progress_create_index p
where p.datname = current_database() and p.relid = to_regclass('leat.events')`

// indexProgress returns log attributes for an index that is being built on the log, if any.
func (u *upgrade) indexProgress(ctx context.Context) []any {
	ctx, cancel := context.WithTimeout(ctx, time.Second) // time out, because the upgrade may be using the pool's only connection
	defer cancel()
	var partitions, blocks string
	if u.pool.QueryRow(ctx, indexProgressSQL).Scan(&partitions, &blocks) != nil {
		return nil
	}
	return []any{"partitions", partitions, "blocks", blocks}
}
