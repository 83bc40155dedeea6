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

const previewRemovalSQL = `-- commands.previewRemoval
select r.waiting + r.held, r.held, leat_core.count_in_flight(c.id, $2)
from leat_core.live_channel($1, kind => 'queue') c
cross join lateral leat_core.count_removable(c.id, $2) r`

// PreviewRemoval returns what Cancel would do with a routing key, or Purge if that is nil. It changes nothing.
func (b Broker) PreviewRemoval(ctx context.Context, queue string, routingKey *string) (result Removal, err error) {
	leave, err := b.env.Enter()
	if err != nil {
		return result, err
	}
	defer leave()
	if routingKey != nil {
		_, err = b.checkCancel(ctx, CancelRequest{Queue: queue, RoutingKey: *routingKey})
	} else {
		_, err = b.env.Channels.FindQueue(ctx, b.env.Pool, queue)
	}
	if err == nil {
		err = stmt.QueryRow(ctx, b.env.Pool, previewRemovalSQL, []any{queue, routingKey}, &result.Removed, &result.Held, &result.InFlight)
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
