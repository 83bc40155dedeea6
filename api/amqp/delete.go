package amqp

import (
	"context"
	"strings"
	"time"

	"leat/api/amqp/internal/codec"
	"leat/commands"
	"leat/commands/rabbitmq"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/queries"
)

func (ch *channel) deleteQueue(m *codec.QueueDelete) error {
	c := ch.connection
	name, err := ch.queueNameOrDefault(m.Queue)
	if err != nil {
		return err
	}
	var ready uint32
	found, err := c.findForDeletion(func(ctx context.Context) (found commands.Declared, err error) {
		if found, err = ch.findQueue(ctx, name); err == nil {
			ready, err = c.queueDepth(found.Name)
		}
		return found, err
	})
	if err == nil {
		err = c.deleteChannel(found.Name, commands.Precondition{ID: found.ID, Empty: m.IfEmpty, Unused: m.IfUnused})
	}
	if err := c.translateDeleteError(err, "queue", name); err != nil {
		return err
	}
	return ch.reply(m.NoWait, &codec.QueueDeleteOK{MessageCount: ready})
}

// expirySweepTimeout limits the wait for a queue's expired messages to be removed, which could last forever while more keep
// expiring.
const expirySweepTimeout = 5 * time.Second

// awaitExpirySweep waits for the sweep of a queue's expired messages. They must not count for if-empty, and their dead letters
// must not be deleted with the queue.
func (c *connection) awaitExpirySweep(only commands.Precondition) {
	ctx, cancel := context.WithTimeout(c.workCtx, expirySweepTimeout)
	defer cancel()
	for {
		if expiring, err := c.server.Commands.Expiring(ctx, only.ID, only.Empty); err != nil || !expiring {
			return // the deletion itself handles an unavailable database
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(minBackoff):
		}
	}
}

func (ch *channel) deleteExchange(m *codec.ExchangeDelete) error {
	c := ch.connection
	if m.Exchange == "" || strings.HasPrefix(m.Exchange, "amq.") {
		return newFault(accessRefused, "operation not permitted on the exchange '%s'", m.Exchange)
	}
	found, err := c.findForDeletion(func(ctx context.Context) (commands.Declared, error) { return c.findExchange(ctx, m.Exchange) })
	if err == nil {
		c.uncacheExchange(m.Exchange)
		err = c.deleteChannel(found.Name, commands.Precondition{ID: found.ID, Unlinked: m.IfUnused})
	}
	if err := c.translateDeleteError(err, "exchange", m.Exchange); err != nil {
		return err
	}
	return ch.reply(m.NoWait, &codec.ExchangeDeleteOK{})
}

// findForDeletion finds a channel, and checks that the client may delete it.
func (c *connection) findForDeletion(find func(context.Context) (commands.Declared, error)) (found commands.Declared, err error) {
	err = c.retryWhileUnavailable(func(ctx context.Context) error {
		if found, err = find(ctx); err != nil {
			return err
		}
		return c.authorizeChange(rabbitmq.Configure, found)
	})
	return found, err
}

// translateDeleteError translates the error of a deletion. As in RabbitMQ, deleting what does not exist succeeds.
func (c *connection) translateDeleteError(err error, noun, name string) error {
	switch {
	case isFault(err, notFound):
		return nil
	case hasCode(err, domain.ChannelNotEmpty):
		return newFault(preconditionFailed, "%s '%s' in vhost '%s' not empty", noun, name, c.vhost)
	case hasCode(err, domain.ChannelInUse):
		return newFault(preconditionFailed, "%s '%s' in vhost '%s' in use", noun, name, c.vhost)
	default:
		return err
	}
}

// deleteChannel deletes a channel, and then the auto-delete exchanges that lost their last binding. The precondition
// has the channel's id, so a retry never hits a new channel of the same name.
func (c *connection) deleteChannel(name string, only commands.Precondition) error {
	only.Unheld = true // AMQP has no way to force a deletion, or not to
	c.awaitExpirySweep(only)
	var sources []commands.Declared
	err := c.retryWhileUnavailable(func(ctx context.Context) (err error) {
		sources, err = c.bindingSourcesOf(ctx, name)
		return err
	})
	if err == nil {
		err = c.retryWhileUnavailable(func(ctx context.Context) error {
			_, err := c.server.Commands.Change(ctx, c.actor, commands.DeleteChannel{Name: name, Force: true, If: only})
			return err
		})
	}
	if err != nil && !hasCode(err, domain.ChannelNotFound) {
		return err
	}
	c.untrackExclusiveQueue(name, only.ID)
	for _, source := range sources {
		if err := c.autoDeleteExchange(source); err != nil {
			return err
		}
	}
	return nil
}

// bindingSourcesOf returns the channels that are bound to a channel.
func (c *connection) bindingSourcesOf(ctx context.Context, name string) (sources []commands.Declared, err error) {
	links, _, err := c.server.Queries.Links(ctx, queries.LinksFilter{Target: name, Limit: queries.MaxLimit})
	for _, l := range links {
		if l.Match.Type == spec.MatchUnmatched {
			continue // the link to an alternate exchange does not count as a binding
		}
		if source, err := c.server.Commands.Declared(ctx, l.Source); err == nil {
			sources = append(sources, source)
		} else if !hasCode(err, domain.ChannelNotFound) {
			return nil, err
		}
	}
	return sources, err
}

// deleteUnlessUsed deletes a channel, but does not treat it as an error if the channel is still in use. It serves
// automatic deletions.
func (c *connection) deleteUnlessUsed(name string, only commands.Precondition) error {
	if err := c.deleteChannel(name, only); !hasCode(err, domain.ChannelInUse) {
		return err
	}
	return nil
}

// autoDeleteExchange deletes an auto-delete exchange that has no bindings left.
func (c *connection) autoDeleteExchange(found commands.Declared) error {
	if found.Kind != spec.Exchange || !parseAttributes(found.AMQP).AutoDelete {
		return nil
	}
	return c.deleteUnlessUsed(found.Name, commands.Precondition{ID: found.ID, Unlinked: true})
}

// autoDeleteQueue deletes an auto-delete queue that nobody uses any more.
func (c *connection) autoDeleteQueue(name string, id domain.ChannelID) {
	if err := c.deleteUnlessUsed(name, commands.Precondition{ID: id, Unused: true}); err != nil {
		c.server.Logger.Warn("delete an auto-delete queue: it will expire instead", "queue", name, "error", err)
	}
}

// awaitSlotOrCheckQueue waits for room in the prefetch window. The wait is limited, because a consumer that fetches nothing would
// not notice the deletion of its queue.
func (c *consumer) awaitSlotOrCheckQueue() (bool, error) {
	if c.awaitFreeSlots(time.Now().Add(2*time.Second)) > 0 {
		return true, nil
	}
	found, err := c.connection.server.Commands.Declared(c.ctx, c.queueChannelName)
	if hasCode(err, domain.ChannelNotFound) || err == nil && found.ID != c.queueID {
		return false, domain.NewError(domain.ChannelNotFound, "The queue %s was deleted.", c.queueChannelName)
	}
	return false, nil
}

// deleteExclusiveQueues deletes the queues that still belong to the connection.
func (c *connection) deleteExclusiveQueues() {
	c.mu.Lock()
	queues := c.exclusiveQueues
	c.exclusiveQueues = map[string]exclusiveQueue{}
	c.mu.Unlock()
	for name := range queues {
		var found commands.Declared
		err := c.retryWhileUnavailable(func(ctx context.Context) (err error) {
			found, err = c.server.Commands.Declared(ctx, name) // look up by name, because channel ids can be reused after a point-in-time recovery
			return err
		})
		if err == nil && parseAttributes(found.AMQP).Connection == c.id {
			err = c.deleteChannel(name, commands.Precondition{ID: found.ID})
		}
		if err != nil && !hasCode(err, domain.ChannelNotFound) {
			c.server.Logger.Warn("delete an exclusive queue: it will expire instead", "queue", name, "error", err)
		}
	}
}
