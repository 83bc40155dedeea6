package amqp

import (
	"cmp"
	"strings"

	"leat/api/access"
	"leat/api/internal/entry"
	"leat/commands"
	"leat/commands/rabbitmq"
)

func (c *connection) currentIdentity() access.Identity {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.identity
}

// authorize authorizes an operation if the user has either Leat's right on the channel, or the virtual host permission
// that RabbitMQ would require.
func (c *connection) authorize(need access.Right, channel string, op rabbitmq.Operation, at rabbitmq.Address) error {
	guard, user := c.server.Access, c.currentIdentity()
	if guard.Permits(user, op, at) {
		return nil
	}
	err := guard.Check(user, need, channel)
	switch {
	case err == nil || !guard.Member(user, c.vhost):
		return err
	case !at.Exchange && strings.HasPrefix(at.Name, directReplyQueue+"."): // direct reply-to needs no permission, as it has no queue in RabbitMQ
		return nil
	}
	at.Name = cmp.Or(at.Name, "amq.default")
	return newFault(accessRefused, "%s access to %s refused for user '%s'", op, at, user.User)
}

// authorizeConsume checks that the client may take the messages of a queue.
func (c *connection) authorizeConsume(channel string) error {
	return c.authorize(access.Consume, channel, rabbitmq.Read, c.queueAddress(c.queueName(channel)))
}

func (c *connection) authorizePublish(t publishTarget, channel string) error {
	if channel == missingQueueSentinel { // the queue does not exist, and its lookup has already checked access
		return nil
	}
	return c.authorize(entry.Publish.Target(), channel, rabbitmq.Write, c.exchangeAddress(t.exchange))
}

// authorizeChange authorizes a change to a queue or exchange. It needs Leat's configure right, or RabbitMQ's permission for
// op.
func (c *connection) authorizeChange(op rabbitmq.Operation, found commands.Declared) error {
	return c.authorize(access.Configure, found.Name, op, rabbitmq.AddressOf(c.vhost, found.Name, found.Kind == commands.Exchange))
}

// authorizeBindingEnd authorizes a binding at its source or destination.
func (c *connection) authorizeBindingEnd(op rabbitmq.Operation, end commands.Declared) error {
	return c.authorize(entry.Link.Target(), end.Name, op, rabbitmq.AddressOf(c.vhost, end.Name, end.Kind == commands.Exchange))
}

// checkVHostAccess checks that the user has access to the virtual host.
func (c *connection) checkVHostAccess() error {
	if user := c.currentIdentity(); c.server.Access.Excluded(user, c.vhost) {
		return newFault(notAllowed, "access to vhost '%s' refused for user '%s'", c.vhost, user.User)
	}
	return nil
}
