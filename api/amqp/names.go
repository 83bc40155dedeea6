package amqp

import (
	"context"
	"strings"

	"leat/api/access"
)

// channelOf returns the channel of a target.
func (c *connection) channelOf(ctx context.Context, t target) (string, error) {
	if t.exchange == "" {
		return c.prefix + t.queue, nil
	}
	c.mu.Lock()
	name := c.targets[target{exchange: t.exchange}]
	c.mu.Unlock()
	if name != "" {
		return name, nil
	}
	found, err := c.exchange(ctx, t.exchange)
	if err != nil {
		return "", err
	}
	if attributesOf(found.AMQP).Internal {
		return "", refuse(accessRefused, "cannot publish to internal exchange '%s' in vhost '%s'", t.exchange, c.vhost)
	}
	c.mu.Lock()
	c.targets[target{exchange: t.exchange}] = found.Name
	c.mu.Unlock()
	return found.Name, nil
}

func (c *connection) forgetExchange(name string) { c.forgetTarget(target{exchange: name}) }

// forgetTarget drops the cached channel of a target, and reports whether there was one.
func (c *connection) forgetTarget(t target) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	_, cached := c.targets[t]
	delete(c.targets, t)
	return cached
}

// queueName returns the name by which the client knows the channel of a queue.
func (c *connection) queueName(channel string) string { return strings.TrimPrefix(channel, c.prefix) }

func (c *connection) allowPublish(_ target, channel string) error {
	return c.allow(access.Publish, channel)
}

func (c *connection) allow(need access.Right, channel string) error {
	c.mu.Lock()
	identity := c.identity
	c.mu.Unlock()
	return c.server.Access.Check(identity, need, channel)
}
