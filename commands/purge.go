package commands

import (
	"context"

	"leat/commands/internal/check"
	"leat/commands/internal/core"
	"leat/commands/internal/stmt"
)

const purgeSQL = `-- commands.purge
select leat_core.purge_queue($1, nullif($2, '')), leat_core.count_in_flight($1, null)`

// Purge removes a queue's ready and delayed messages, and those that its circuits hold. Messages in flight and other dead
// letters stay.
func (b Broker) Purge(ctx context.Context, actor, queue string) (Removal, error) {
	leave, err := b.env.Enter()
	if err != nil {
		return Removal{}, err
	}
	defer leave()
	result, err := b.purge(ctx, actor, queue)
	if core.IsGone(err) {
		b.env.Channels.Forget(queue)
		result, err = b.purge(ctx, actor, queue)
	}
	return result, err
}

func (b Broker) purge(ctx context.Context, actor, queue string) (result Removal, err error) {
	var f check.Faults
	f.Label("actor", actor)
	if err := f.Err(); err != nil {
		return Removal{}, err
	}
	ch, err := b.env.Channels.FindQueue(ctx, b.env.Pool, queue)
	if err != nil {
		return Removal{}, err
	}
	err = stmt.QueryRow(ctx, b.env.Pool, purgeSQL, []any{ch.ID, actor}, &result.Removed, &result.InFlight)
	return result, err
}
