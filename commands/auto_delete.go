package commands

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/commands/internal/core"
	"leat/commands/internal/stmt"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/supervise"
)

// Use marks a queue or stream as in use, which suspends its DeleteAfter until release is called. release is idempotent.
func (b Broker) Use(ctx context.Context, name string) (release func()) {
	if !eventstore.IsName(name) {
		return func() {}
	}
	b.usageTracker.Add(name, 1)
	_ = b.Touch(ctx, name, 0) // if this fails, the next heartbeat records the use
	return sync.OnceFunc(func() { b.usageTracker.Add(name, -1) })
}

// Touch marks a queue or stream as in use for the given duration, which postpones its automatic deletion. A channel is
// deleted between 1 and 1.25 times its DeleteAfter after its last use. Consumers, polls, DeclareChannel and publishes
// to a stream count as uses without Touch.
func (b Broker) Touch(ctx context.Context, name string, lasts time.Duration) error {
	ch, err := b.env.Channels.Find(ctx, b.env.Pool, name)
	if err != nil {
		return err
	}
	return b.usageTracker.Touch(ctx, ch, lasts)
}

const (
	// Cheap conditions come first, because this runs every second for all channels that can expire.
	expiredChannelsSQL = `-- commands.expiredQueues
select array(
    select c.name
    from leat.channels c
    where c.deleted_at is null and (c.delete_after > '0' or c.durable_stream ? 'expiresAt') and case
        when (c.durable_stream ->> 'expiresAt')::timestamptz < clock_timestamp() then true
        -- An exclusive AMQP queue whose broker has died expires early, even if its x-expires is long.
        when c.delete_after > '40 s' and c.amqp ? 'owner' and leat_core.broker_is_dead(c.amqp ->> 'owner') then true
        when c.delete_after = '0' or c.declared_at > clock_timestamp() - c.delete_after then false
        when exists (
            select from leat.queue_uses u
            where u.channel_id = c.id and (u.consumers > 0 or u.used_until > clock_timestamp() - c.delete_after)) then false
        else not leat_core.channel_in_use(c, true) end
    limit 500)`
	autoDeleteChannelIDSQL = `-- commands.autoDeleteChannelID
select c.id
from leat.channels c
where c.name = $1 and c.deleted_at is null and c.kind in ('queue', 'stream')`
)

// deleteIfIdle deletes a channel with everything in it, if it has no consumer at any broker and its idle timeout has passed.
func (b Broker) deleteIfIdle(ctx context.Context, name string) error {
	idle := Precondition{Unused: true, Idle: true}
	err := stmt.QueryRow(ctx, b.env.Pool, autoDeleteChannelIDSQL, []any{name}, &idle.ID)
	if err == nil {
		_, err = b.Change(ctx, "leat", DeleteChannel{Name: name, Force: true, If: idle})
	}
	if core.IsGone(err) || errors.Is(err, pgx.ErrNoRows) || errors.Is(err, &domain.Error{Code: domain.ChannelInUse}) {
		return nil
	}
	return err
}

// idleDeletionRetryDelay is the backoff after an error in deleting idle queues. It is long because a deletion blocks declarations.
const idleDeletionRetryDelay = 30 * time.Second

var autoDeleteTask = supervise.DeclareWork("unused queues", `
    exists (select from leat.channels c where c.deleted_at is null and c.delete_after > '0')
    or exists (select from leat.channels c where c.deleted_at is null and c.durable_stream ? 'expiresAt')`)

// deleteIdleChannels deletes the queues and streams whose idle timeout has passed.
func (b Broker) deleteIdleChannels(ctx context.Context) (pause time.Duration, err error) {
	ctx, cancel := context.WithTimeout(ctx, core.BatchTimeout)
	defer cancel()
	var queues []string
	if err := stmt.QueryRow(ctx, b.env.Pool, expiredChannelsSQL, nil, &queues); err != nil {
		return time.Second, err
	}
	var errs []error
	for _, queue := range queues {
		if err := b.deleteIfIdle(ctx, queue); err != nil {
			errs = append(errs, fmt.Errorf("channel %s: %w", queue, err))
		}
	}
	if err := errors.Join(errs...); err != nil {
		return idleDeletionRetryDelay, err
	}
	if len(queues) > 0 {
		return 0, nil // run again at once, because more channels may have expired
	}
	return time.Second, nil
}
