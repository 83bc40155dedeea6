package amqp

import (
	"cmp"
	"errors"
	"reflect"
	"strings"

	"leat/api/access"
	"leat/api/amqp/internal/codec"
	"leat/api/internal/entry"
	"leat/commands"
	"leat/commands/rabbitmq"
	"leat/eventstore/spec"
)

func (c *connection) currentIdentity() access.Identity {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.identity
}

// authorize authorizes an operation if the user has either Leat's right on the channel, or the virtual host permission
// that RabbitMQ would require.
func (c *connection) authorize(need access.Right, channel string, op rabbitmq.Operation, at rabbitmq.Address) error {
	guard := c.server.Access
	user := c.currentIdentity()
	if guard.Permits(user, op, at) {
		return nil
	}
	err := guard.Check(user, need, channel)
	switch {
	case err == nil:
		return nil
	case !guard.Member(user, c.vhost):
		return &refusalError{err, err, channel}
	case !at.Exchange && strings.HasPrefix(at.Name, directReplyQueue+"."): // direct reply-to needs no permission, as it has no queue in RabbitMQ
		return nil
	}
	at.Name = cmp.Or(at.Name, "amq.default")
	return &refusalError{newFault(accessRefused, "%s access to %s refused for user '%s'", op, at, user.User), err, channel}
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
	return c.authorize(access.Configure, found.Name, op, rabbitmq.AddressOf(c.vhost, found.Name, found.Kind == spec.Exchange))
}

// authorizeBindingEnd authorizes a binding at its source or destination.
func (c *connection) authorizeBindingEnd(op rabbitmq.Operation, end commands.Declared) error {
	return c.authorize(entry.Link.Target(), end.Name, op, rabbitmq.AddressOf(c.vhost, end.Name, end.Kind == spec.Exchange))
}

// recordDenial records in the event log that a method has failed, if it did so for lack of a right.
func (c *connection) recordDenial(m codec.Method, err error) {
	denied := access.Denied{Route: "AMQP " + reflect.TypeOf(m).Elem().Name()}
	if refused, ok := errors.AsType[*refusalError](err); ok {
		denied.Channel = refused.channel
		err = refused.reason
	}
	c.server.Access.NoteConnection(c.conn, err, c.currentIdentity(), c.actor, denied)
}

// refusalError adds what the event log records of a refusal to the error that the client gets.
type refusalError struct {
	error
	reason  error
	channel string
}

func (e *refusalError) Unwrap() error { return e.error }
