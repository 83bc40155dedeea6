package amqp

import (
	"context"
	"crypto/rand"
	"math"
	"reflect"
	"strings"

	"leat/api/amqp/internal/codec"
	"leat/commands"
	"leat/commands/rabbitmq"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
)

func deepEqual(a, b any) bool { return reflect.DeepEqual(a, b) }

// queueNameOrDefault returns the queue that a method names, or the one that the channel has declared last.
func (ch *channel) queueNameOrDefault(name string) (string, error) {
	if name != "" {
		return name, nil
	}
	if ch.lastDeclaredQueue == "" {
		return "", newFault(notFound, "no previously declared queue")
	}
	return ch.lastDeclaredQueue, nil
}

// findQueue finds a queue or stream that this connection may use.
func (ch *channel) findQueue(ctx context.Context, name string) (found commands.Declared, err error) {
	c := ch.connection
	found, err = c.resolve(ctx, c.queueAddress(name))
	if err == nil && found.Orphan {
		// Delete an exclusive queue whose owner's broker is gone. If that broker comes back first, the deletion fails
		// and the queue stays locked.
		if err := c.deleteChannel(found.Name, commands.Precondition{ID: found.ID, Idle: true}); err == nil {
			return ch.findQueue(ctx, name)
		} else if !hasCode(err, domain.ChannelInUse) {
			return found, err
		}
	}
	if err == nil && parseAttributes(found.AMQP).Exclusive && !c.trackIfOwnExclusive(found) {
		return found, newFault(resourceLocked, "cannot obtain exclusive access to locked queue '%s' in vhost '%s'", name, c.vhost)
	}
	return found, err
}

// trackIfOwnExclusive reports whether this connection declared an exclusive queue, and if so registers the queue for deletion when
// the connection closes. It reads the owner from the queue's stored attributes, because the database's response to the
// declaration may have been lost.
func (c *connection) trackIfOwnExclusive(queue commands.Declared) bool {
	a := parseAttributes(queue.AMQP)
	if a.Connection != c.id {
		return false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.exclusiveQueues[queue.Name] = exclusiveQueue{queue.ID, a.Arguments}
	return true
}

// exclusiveQueue is a queue that ends with its connection.
type exclusiveQueue struct {
	id        domain.ChannelID
	arguments map[string]any
}

// keepExclusiveAlive marks an exclusive queue as used, so that it lives as long as the connection. A queue with x-expires is
// left alone, because only the client's own use may keep it alive. Once such a queue has expired, the connection stops
// tracking it.
func (c *connection) keepExclusiveAlive(channel string, queue exclusiveQueue) error {
	d := rabbitmq.Declaration{Address: c.queueAddress(c.queueName(channel)), Arguments: queue.arguments}
	if d.Arguments["x-expires"] == nil && c.server.Access.VHost(c.vhost).Definition(d)["expires"] == nil {
		return c.server.Commands.Touch(c.workCtx, channel, 0)
	}
	_, err := c.server.Commands.Declared(c.workCtx, channel)
	if hasCode(err, domain.ChannelNotFound) {
		c.untrackExclusiveQueue(channel, queue.id)
	}
	return err
}

func (c *connection) untrackExclusiveQueue(channel string, id domain.ChannelID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.exclusiveQueues[channel].id == id {
		delete(c.exclusiveQueues, channel)
	}
}

func (ch *channel) declareQueue(m *codec.QueueDeclare) error {
	name := m.Queue
	if name == "" {
		if m.Passive {
			name = ch.lastDeclaredQueue
		} else {
			name = "amq.gen-" + rand.Text()
		}
	}
	c := ch.connection
	resp := &codec.QueueDeclareOK{Queue: name}
	if name == directReplyQueue || strings.HasPrefix(name, directReplyQueue+".") {
		if err := c.checkReplyAddress(name); err != nil {
			return err
		}
		resp.ConsumerCount = 1
		return ch.reply(m.NoWait, resp)
	}
	err := c.retryWhileUnavailable(func(ctx context.Context) error {
		// Mark the queue as used first, so that it cannot expire between the lookup and the response.
		found, err := c.resolve(ctx, c.queueAddress(name))
		if err == nil {
			err = c.server.Commands.Touch(ctx, found.Name, 0)
		}
		switch {
		case err != nil && !isFault(err, notFound) && !hasCode(err, domain.ChannelNotFound):
		case m.Passive:
			found, err = ch.findQueue(ctx, name)
		default:
			found, err = ch.ensureQueue(ctx, name, m)
		}
		if err != nil {
			return err
		}
		if resp.MessageCount, err = c.queueDepth(found.Name); err != nil {
			return err
		}
		consumers, err := c.server.Commands.Consumers(ctx, found.Name)
		if hasCode(err, domain.ChannelNotFound) {
			return nil // the queue was declared, but a very short x-expires has already deleted it
		}
		resp.ConsumerCount = uint32(consumers)
		return err
	})
	if err != nil {
		return err
	}
	ch.lastDeclaredQueue = name
	return ch.reply(m.NoWait, resp)
}

// checkReplyAddress checks that the client behind a direct reply-to address is still waiting. RPC servers test this by
// declaring the address.
func (c *connection) checkReplyAddress(address string) error {
	if address == directReplyQueue {
		return nil
	}
	return c.retryWhileUnavailable(func(ctx context.Context) error {
		found, err := c.resolve(ctx, c.queueAddress(address))
		if err == nil && found.Orphan {
			return newFault(notFound, "no %s", c.queueAddress(address))
		}
		return err
	})
}

// ensureQueue declares a queue, unless it exists and is the same.
func (ch *channel) ensureQueue(ctx context.Context, name string, m *codec.QueueDeclare) (commands.Declared, error) {
	c := ch.connection
	found, err := ch.findQueue(ctx, name)
	if err != nil && !isFault(err, notFound) {
		return found, err
	}
	d := c.queueDeclaration(name, m, found)
	if err == nil {
		declared := parseAttributes(found.AMQP)
		c.warnAboutArguments(found.Name, d.attributes.redeclarationWarnings(declared))
		return found, d.attributes.checkEquivalent(declared, d.Address)
	}
	if strings.HasPrefix(m.Queue, "amq.") {
		return found, newFault(accessRefused, "queue name '%s' contains reserved prefix 'amq.*'", name)
	}
	if err := c.authorizeDeclaration(ctx, d); err != nil {
		return found, err
	}
	if _, _, invalid := rabbitmq.Queue(c.vhost, d.Arguments); invalid != nil {
		return found, newFault(preconditionFailed, "invalid arg '%s' for %s: %s", invalid.Name, d.Address, invalid.Rule)
	}
	made, created, err := c.createQueueOrExchange(ctx, c.actor, d)
	if err == nil && !created {
		return ch.ensureQueue(ctx, name, m)
	}
	c.trackIfOwnExclusive(made)
	return made, err
}

// queueDeclaration adds the default queue type of the virtual host, unless the queue exists with another type.
func (c *connection) queueDeclaration(name string, m *codec.QueueDeclare, found commands.Declared) declaration {
	d := declaration{channelName: found.Name, vhost: c.server.Access.VHost(c.vhost)}
	arguments := m.Arguments
	if kind := d.vhost.QueueType(); kind != "classic" && m.Durable && !m.Exclusive && !m.AutoDelete && arguments.Get("x-queue-type") == nil &&
		(found.ID == 0 || rabbitmq.QueueType(parseAttributes(found.AMQP).Arguments) == kind) {
		arguments = append(codec.Table{{Name: "x-queue-type", Value: kind}}, arguments...)
	}
	d.Declaration = rabbitmq.Declaration{Address: c.queueAddress(name), Arguments: rabbitMQArguments(arguments), AutoDelete: m.AutoDelete, Exclusive: m.Exclusive}
	d.attributes = declareAttributes{Durable: m.Durable, Exclusive: m.Exclusive, AutoDelete: m.AutoDelete, Arguments: comparableArguments(arguments)}
	if m.Exclusive {
		d.attributes.Owner = c.server.ID
		d.attributes.Connection = c.id
	}
	return d
}

// queueDepth counts the messages that a queue could deliver now, or that a stream has.
func (c *connection) queueDepth(channel string) (uint32, error) {
	n, err := c.server.Commands.Ready(c.workCtx, channel)
	return uint32(min(n, math.MaxUint32)), err
}

func (ch *channel) purgeQueue(m *codec.QueuePurge) error {
	c := ch.connection
	name, err := ch.queueNameOrDefault(m.Queue)
	if err != nil {
		return err
	}
	resp := &codec.QueuePurgeOK{}
	err = c.retryWhileUnavailable(func(ctx context.Context) error {
		found, err := ch.findQueue(ctx, name)
		if err == nil {
			err = c.authorizeConsume(found.Name)
		}
		if err != nil {
			return err
		}
		if found.Kind == spec.Stream {
			return newFault(notImplemented, "queue.purge not supported by stream %s", c.queueAddress(name))
		}
		purged, err := c.server.Commands.Purge(ctx, commands.PurgeRequest{Queue: found.Name, Actor: c.actor})
		resp.MessageCount = uint32(min(purged.Removed, math.MaxUint32))
		return err
	})
	if err != nil {
		return err
	}
	return ch.reply(m.NoWait, resp)
}

// consumeReplies implements direct reply-to with an exclusive, auto-delete queue. RabbitMQ uses no queue, and drops
// replies that have no consumer.
func (ch *channel) consumeReplies(m *codec.BasicConsume) error {
	if !m.NoAck {
		return newFault(preconditionFailed, "reply consumer cannot acknowledge")
	}
	if ch.replyQueue != "" {
		return newFault(preconditionFailed, "reply consumer already set")
	}
	name := directReplyQueue + "." + rand.Text()
	last := ch.lastDeclaredQueue
	err := ch.connection.retryWhileUnavailable(func(ctx context.Context) error {
		_, err := ch.ensureQueue(ctx, name, &codec.QueueDeclare{Exclusive: true, AutoDelete: true})
		return err
	})
	if err != nil {
		return err
	}
	ch.replyQueue = name
	ch.lastDeclaredQueue = last
	replies := *m
	replies.Queue = name
	return ch.consume(&replies)
}
