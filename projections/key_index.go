package projections

import (
	"context"
	"encoding/json"
	"fmt"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/domain"
	"leat/eventstore/supervise"
)

const indexKeysSQL = `-- projections.indexKeys
select leat_core.index_keys() or leat_core.find_wide_runs()`

// maxIndexStepsPerCall limits one call of IndexKeys to a few seconds, so that a backfill pauses regularly.
const maxIndexStepsPerCall = 64

// The condition of the task that calls IndexKeys. Its 1,024 positions are the least that leat_core.index_keys indexes.
var _ = supervise.DeclareWork("key index", `
    exists (select from leat.wide_runs w where w.channel_id = 0)
    or exists (select from leat.log_begin b join leat.key_spans k on k.low < b.first_position and k.pruned_at < b.event)
    or (select s.last_value + 1 from leat.position_seq s)
        - coalesce((select k.high from leat.key_spans k order by k.low desc limit 1), 1) >= 1024`)

// IndexKeys adds committed events that no open transaction can precede to the key index, up to 4 million of them, and
// removes those that retention has dropped. Call it every second. It returns at once while another broker does this, or
// an erasure is changing the log.
func (v *Views) IndexKeys(ctx context.Context) error {
	more := true
	for step := 0; more && step < maxIndexStepsPerCall; step++ {
		if err := v.pool.QueryRow(ctx, indexKeysSQL).Scan(&more); err != nil {
			return fmt.Errorf("update the key index: %w", err)
		}
	}
	return nil
}

// keyIndexMismatch is a range of log positions for which the key index differs from the log.
type keyIndexMismatch struct {
	Low       domain.Position
	Log, View json.RawMessage
}

const (
	// Lock before taking the snapshot, because a snapshot alone does not stop retention from dropping partitions.
	lockLogSQL = `-- projections.lockLog
lock table only leat.events in access share mode`

	keyIndexMismatchesSQL = `-- projections.keyIndexMismatches
select w.low, w.log, w.view from leat_core.verify_key_index() w limit $1`

	discardKeyIndexSpansSQL = `-- projections.discardKeyIndexSpans
select leat_core.discard_key_spans($1)`
)

// keyIndexMismatches returns the first parts of the key index that differ from the log.
func (v *Views) keyIndexMismatches(ctx context.Context, limit int) (wrong []keyIndexMismatch, err error) {
	err = pgx.BeginFunc(ctx, v.pool, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, lockLogSQL); err != nil {
			return err
		}
		rows, _ := tx.Query(ctx, keyIndexMismatchesSQL, limit)
		wrong, err = pgx.CollectRows(rows, pgx.RowToStructByPos[keyIndexMismatch])
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("verify the key index: %w", err)
	}
	return wrong, nil
}

// repairKeyIndex discards the index from its first wrong range of positions on. Searches scan that part until IndexKeys
// has caught up.
func (v *Views) repairKeyIndex(ctx context.Context) error {
	wrong, err := v.keyIndexMismatches(ctx, 1)
	if err != nil {
		return err
	}
	var low *domain.Position
	if len(wrong) > 0 {
		low = &wrong[0].Low
		v.logger.Warn("the key index differs from the log, and is built anew", "view", string(wrong[0].View))
	}
	if _, err := v.pool.Exec(ctx, discardKeyIndexSpansSQL, low); err != nil {
		return fmt.Errorf("repair the key index: %w", err)
	}
	return nil
}
