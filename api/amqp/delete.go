package amqp

import (
	"context"
	"strings"
	"time"

	"leat/api/amqp/internal/codec"
	"leat/commands"
	"leat/commands/rabbitmq"
	"leat/eventstore"
	"leat/queries"
)

func (ch *channel) deleteQueue(m *codec.QueueDelete) error {
	c := ch.connection
	name, err := ch.queueOf(m.Queue)
	if err != nil {
		return err
	}
	var ready uint32
	found, err := c.deletable(func(ctx context.Context) (found commands.Declared, err error) {
		if found, err = ch.findQueue(ctx, name); err == nil {
			ready, err = c.depth(found.Name)
		}
		return found, err
	})
	if err == nil {
		err = c.deleteChannel(found.Name, commands.Precondition{ID: found.ID, Empty: m.IfEmpty, Unused: m.IfUnused})
	}
	if err := c.deleteFault(err, "queue", name); err != nil {
		return err
	}
	return ch.reply(m.NoWait, &codec.QueueDeleteOK{MessageCount: ready})
}

// expiryTimeout limits the wait for a queue's expired messages to be removed, which could last forever while more keep
// expiring.
const expiryTimeout = 5 * time.Second

// awaitExpiry waits for the sweep of a queue's expired messages. They must not count for if-empty, and their dead letters
// must not be deleted with the queue.
func (c *connection) awaitExpiry(only commands.Precondition) {
	ctx, cancel := context.WithTimeout(c.workCtx, expiryTimeout)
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
		return refuse(accessRefused, "operation not permitted on the exchange '%s'", m.Exchange)
	}
	found, err := c.deletable(func(ctx context.Context) (commands.Declared, error) { return c.exchange(ctx, m.Exchange) })
	if err == nil {
		c.forgetExchange(m.Exchange)
		err = c.deleteChannel(found.Name, commands.Precondition{ID: found.ID, Unlinked: m.IfUnused})
	}
	if err := c.deleteFault(err, "exchange", m.Exchange); err != nil {
		return err
	}
	return ch.reply(m.NoWait, &codec.ExchangeDeleteOK{})
}

// deletable finds a channel, and checks that the client may delete it.
func (c *connection) deletable(find func(context.Context) (commands.Declared, error)) (found commands.Declared, err error) {
	err = c.retryWhileUnavailable(func(ctx context.Context) error {
		if found, err = find(ctx); err != nil {
			return err
		}
		return c.allowChange(rabbitmq.Configure, found)
	})
	return found, err
}

// deleteFault translates the error of a deletion. As in RabbitMQ, deleting what does not exist succeeds.
func (c *connection) deleteFault(err error, noun, name string) error {
	switch {
	case isFault(err, notFound):
		return nil
	case isCode(err, eventstore.ChannelNotEmpty):
		return refuse(preconditionFailed, "%s '%s' in vhost '%s' not empty", noun, name, c.vhost)
	case isCode(err, eventstore.ChannelInUse):
		return refuse(preconditionFailed, "%s '%s' in vhost '%s' in use", noun, name, c.vhost)
	default:
		return err
	}
}

// deleteChannel deletes a channel, and then the auto-delete exchanges that lost their last binding. The precondition
// has the channel's id, so a retry never hits a new channel of the same name.
func (c *connection) deleteChannel(name string, only commands.Precondition) error {
	c.awaitExpiry(only)
	var sources []commands.Declared
	err := c.retryWhileUnavailable(func(ctx context.Context) (err error) {
		sources, err = c.sourcesOf(ctx, name)
		return err
	})
	if err == nil {
		err = c.retryWhileUnavailable(func(ctx context.Context) error {
			_, err := c.server.Commands.Change(ctx, c.actor, commands.DeleteChannel{Name: name, Force: true, If: only})
			return err
		})
	}
	if err != nil && !isCode(err, eventstore.ChannelNotFound) {
		return err
	}
	c.forgetExclusive(name, only.ID)
	for _, source := range sources {
		if err := c.endExchange(source); err != nil {
			return err
		}
	}
	return nil
}

// sourcesOf returns the channels that are bound to a channel.
func (c *connection) sourcesOf(ctx context.Context, name string) (sources []commands.Declared, err error) {
	links, _, err := c.server.Queries.Links(ctx, queries.LinksFilter{Target: name, Limit: queries.MaxLimit})
	for _, l := range links {
		if l.Match.Type == commands.MatchUnmatched {
			continue // the link to an alternate exchange does not count as a binding
		}
		if source, err := c.server.Commands.Declared(ctx, l.Source); err == nil {
			sources = append(sources, source)
		} else if !isCode(err, eventstore.ChannelNotFound) {
			return nil, err
		}
	}
	return sources, err
}

// deleteUnlessUsed deletes a channel, but does not treat it as an error if the channel is still in use. It serves
// automatic deletions.
func (c *connection) deleteUnlessUsed(name string, only commands.Precondition) error {
	if err := c.deleteChannel(name, only); !isCode(err, eventstore.ChannelInUse) {
		return err
	}
	return nil
}

// endExchange deletes an auto-delete exchange that has no bindings left.
func (c *connection) endExchange(found commands.Declared) error {
	if found.Kind != commands.Exchange || !attributesOf(found.AMQP).AutoDelete {
		return nil
	}
	return c.deleteUnlessUsed(found.Name, commands.Precondition{ID: found.ID, Unlinked: true})
}

// deleteAutoDelete deletes an auto-delete queue that nobody uses any more.
func (c *connection) deleteAutoDelete(name string, id eventstore.ChannelID) {
	if err := c.deleteUnlessUsed(name, commands.Precondition{ID: id, Unused: true}); err != nil {
		c.server.Logger.Warn("delete an auto-delete queue: it will expire instead", "queue", name, "error", err)
	}
}

// awaitRoom waits for room in the prefetch window. The wait is limited, because a consumer that fetches nothing would
// not notice the deletion of its queue.
func (c *consumer) awaitRoom() (bool, error) {
	if c.await(time.Now().Add(2*time.Second)) > 0 {
		return true, nil
	}
	found, err := c.connection.server.Commands.Declared(c.ctx, c.queue)
	if isCode(err, eventstore.ChannelNotFound) || err == nil && found.ID != c.queueID {
		return false, eventstore.NewError(eventstore.ChannelNotFound, "The queue %s was deleted.", c.queue)
	}
	return false, nil
}

// deleteExclusive deletes the queues that still belong to the connection.
func (c *connection) deleteExclusive() {
	c.mu.Lock()
	queues := c.exclusive
	c.exclusive = map[string]exclusiveQueue{}
	c.mu.Unlock()
	for name := range queues {
		var found commands.Declared
		err := c.retryWhileUnavailable(func(ctx context.Context) (err error) {
			found, err = c.server.Commands.Declared(ctx, name) // look up by name, because channel ids can be reused after a point-in-time recovery
			return err
		})
		if err == nil && attributesOf(found.AMQP).Connection == c.id {
			err = c.deleteChannel(name, commands.Precondition{ID: found.ID})
		}
		if err != nil && !isCode(err, eventstore.ChannelNotFound) {
			c.server.Logger.Warn("delete an exclusive queue: it will expire instead", "queue", name, "error", err)
		}
	}
}
