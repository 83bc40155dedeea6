package commands

import (
	"context"

	"leat/commands/internal/check"
	"leat/commands/internal/core"
	"leat/commands/internal/stmt"
)

const purgeSQL = `-- commands.purge
select leat_core.purge_queue($1, nullif($2, '')), leat_core.held_warning($1, null)`

// Purge removes a queue's ready and delayed messages, and returns how many there were. Messages in flight and dead
// letters stay.
func (b Broker) Purge(ctx context.Context, actor, queue string) (int64, error) {
	purged, _, err := b.PurgeWithWarning(ctx, actor, queue)
	return purged, err
}

// PurgeWithWarning is Purge, and also returns a warning if messages stay behind circuits.
func (b Broker) PurgeWithWarning(ctx context.Context, actor, queue string) (purged int64, warning string, err error) {
	leave, err := b.env.Enter()
	if err != nil {
		return 0, "", err
	}
	defer leave()
	purged, warning, err = b.purge(ctx, actor, queue)
	if core.IsGone(err) {
		b.env.Channels.Forget(queue)
		purged, warning, err = b.purge(ctx, actor, queue)
	}
	return purged, warning, err
}

func (b Broker) purge(ctx context.Context, actor, queue string) (purged int64, warning string, err error) {
	var f check.Faults
	f.Label("actor", actor)
	if err := f.Err(); err != nil {
		return 0, "", err
	}
	ch, err := b.env.Channels.FindQueue(ctx, b.env.Pool, queue)
	if err != nil {
		return 0, "", err
	}
	err = stmt.QueryRow(ctx, b.env.Pool, purgeSQL, []any{ch.ID, actor}, &purged, &warning)
	return purged, warning, err
}
