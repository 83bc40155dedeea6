package amqp

import (
	"context"
	"math"
	"strings"

	"leat/api/amqp/internal/codec"
	"leat/commands"
	"leat/commands/rabbitmq"
	"leat/eventstore/domain"
)

const (
	missingQueueSentinel = ".."   // stands for a missing queue; no channel can have this name
	maxCachedTargets     = 10_000 // maximum number of publish targets (exchanges and queues) that a connection caches
)

func (c *connection) queueAddress(name string) rabbitmq.Address {
	return rabbitmq.Address{VHost: c.vhost, Name: name}
}

func (c *connection) exchangeAddress(name string) rabbitmq.Address {
	return rabbitmq.Address{VHost: c.vhost, Name: name, Exchange: true}
}

// resolve looks up a queue or exchange that the user may see. If it does not exist, resolve returns a notFound error
// along with the channel name under which to create it. A user who may not see the channel is denied access whether or
// not it exists, so that its existence is not revealed.
func (c *connection) resolve(ctx context.Context, at rabbitmq.Address) (found commands.Declared, err error) {
	found, err = c.server.Commands.Resolve(ctx, at)
	vhost := parseAttributes(found.AMQP).VHost
	if hasCode(err, domain.ChannelNotFound) {
		vhost = c.vhost
		err = newFault(notFound, "no %s", at)
	} else if err != nil {
		return found, err
	}
	if user := c.currentIdentity(); !c.server.Access.SeesFrom(user, c.vhost, vhost, found.Name) {
		return commands.Declared{}, newFault(accessRefused, "access to %s refused for user '%s'", at, user.User)
	}
	return found, err
}

// targetChannelName returns Leat's channel name for the exchange or queue that a message is published to.
func (c *connection) targetChannelName(ctx context.Context, t publishTarget) (name string, err error) {
	if t.exchange != "" {
		t.queue = ""
	}
	c.mu.Lock()
	name = c.channelNameByTarget[t]
	c.mu.Unlock()
	if name != "" {
		return name, nil
	}
	var found commands.Declared
	if t.exchange != "" {
		found, err = c.findExchange(ctx, t.exchange)
	} else if found, err = c.resolve(ctx, c.queueAddress(t.queue)); isFault(err, notFound) {
		return missingQueueSentinel, c.authorizePublish(t, found.Name)
	}
	if err != nil {
		return "", err
	}
	if parseAttributes(found.AMQP).Internal {
		return "", newFault(accessRefused, "cannot publish to internal %s", c.exchangeAddress(t.exchange))
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.channelNameByTarget) >= maxCachedTargets {
		clear(c.channelNameByTarget)
	}
	c.channelNameByTarget[t] = found.Name
	return found.Name, nil
}

func (c *connection) uncacheExchange(name string) { c.uncacheTarget(publishTarget{exchange: name}) }

// uncacheTarget drops the cached channel name of an exchange or queue, and reports whether there was one.
func (c *connection) uncacheTarget(t publishTarget) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	_, cached := c.channelNameByTarget[t]
	delete(c.channelNameByTarget, t)
	return cached
}

// queueName returns the name by which the client knows the channel of a queue.
func (c *connection) queueName(channel string) string {
	return rabbitmq.AddressOf(c.vhost, channel, false).Name
}

// sourceExchangeName returns the name of the exchange through which a queue got a message, or "" for the default exchange.
func (c *connection) sourceExchangeName(channel, queue string) string {
	if channel == queue {
		return ""
	}
	name := rabbitmq.AddressOf(c.vhost, channel, true).Name
	if len(name) > math.MaxUint8 { // with another virtual host's prefix, the name can exceed AMQP's limit of 255 bytes
		return strings.ToValidUTF8(name[:math.MaxUint8], "")
	}
	return name
}

// stripNameLineBreaks removes line breaks from names, in the same methods as RabbitMQ.
func stripNameLineBreaks(m codec.Method) {
	var names []*string
	switch m := m.(type) {
	case *codec.ExchangeDeclare:
		names = []*string{&m.Exchange}
	case *codec.ExchangeDelete:
		names = []*string{&m.Exchange}
	case *codec.ExchangeBind:
		names = []*string{&m.Source, &m.Destination}
	case *codec.ExchangeUnbind:
		names = []*string{&m.Source, &m.Destination}
	case *codec.QueueDeclare:
		names = []*string{&m.Queue}
	case *codec.QueueDelete:
		names = []*string{&m.Queue}
	case *codec.QueueBind:
		names = []*string{&m.Exchange, &m.Queue}
	case *codec.QueueUnbind:
		names = []*string{&m.Exchange, &m.Queue}
	}
	for _, name := range names {
		*name = rabbitmq.StripName(*name)
	}
}
