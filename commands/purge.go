package commands

import (
	"context"

	"leat/commands/internal/check"
	"leat/commands/internal/core"
	"leat/commands/internal/stmt"
	"leat/eventstore/domain"
)

// PurgeRequest names the queue whose waiting messages are removed.
type PurgeRequest struct {
	Queue string
	Actor string
	ToID  domain.MessageID // later messages stay; 0 is no bound
}

const purgeSQL = `-- commands.purge
select removed, leat_core.count_in_flight($1, null), leat_core.last_purge($1, removed)
from leat_core.purge_queue($1, nullif($2, ''), nullif($3::bigint, 0)) removed`

// Purge removes a queue's ready and delayed messages, and those that its circuits hold. Messages in flight and other dead
// letters stay.
func (b Broker) Purge(ctx context.Context, req PurgeRequest) (Removal, error) {
	leave, err := b.env.Enter()
	if err != nil {
		return Removal{}, err
	}
	defer leave()
	result, err := b.purge(ctx, req)
	if core.IsGone(err) {
		b.env.Channels.Forget(req.Queue)
		result, err = b.purge(ctx, req)
	}
	return result, err
}

const previewRemovalSQL = `-- commands.previewRemoval
select r.waiting + r.held, r.held, leat_core.count_in_flight(c.id, $2), upto
from leat_core.live_channel($1, kind => 'queue') c
cross join least(nullif($3::bigint, 0), pg_sequence_last_value('leat.position_seq')) upto
cross join lateral leat_core.count_removable(c.id, $2, upto) r`

// PreviewRemoval returns what Cancel would do with a routing key, or Purge if that is nil. It changes nothing.
func (b Broker) PreviewRemoval(ctx context.Context, req PurgeRequest, routingKey *string) (result Removal, err error) {
	leave, err := b.env.Enter()
	if err != nil {
		return result, err
	}
	defer leave()
	if routingKey != nil {
		_, err = b.checkCancel(ctx, CancelRequest{Queue: req.Queue, RoutingKey: *routingKey, ToID: req.ToID})
	} else {
		_, err = b.checkPurge(ctx, req)
	}
	if err == nil {
		err = stmt.QueryRow(ctx, b.env.Pool, previewRemovalSQL, []any{req.Queue, routingKey, req.ToID},
			&result.Removed, &result.Held, &result.InFlight, &result.ToID)
	}
	return result, err
}

func (b Broker) purge(ctx context.Context, req PurgeRequest) (result Removal, err error) {
	queue, err := b.checkPurge(ctx, req)
	if err == nil {
		err = stmt.QueryRow(ctx, b.env.Pool, purgeSQL, []any{queue, req.Actor, req.ToID}, &result.Removed, &result.InFlight, &result.Event)
	}
	return result, err
}

// checkPurge validates a request, and returns its queue.
func (b Broker) checkPurge(ctx context.Context, req PurgeRequest) (domain.ChannelID, error) {
	var f check.Faults
	f.Label("actor", req.Actor)
	checkToID(&f, "toId", req.ToID)
	if err := f.Err(); err != nil {
		return 0, err
	}
	ch, err := b.env.Channels.FindQueue(ctx, b.env.Pool, req.Queue)
	return ch.ID, err
}

func checkToID(f *check.Faults, field string, id domain.MessageID) {
	if id < 0 {
		f.Invalid(-1, field, "must be greater than 0")
	}
}
