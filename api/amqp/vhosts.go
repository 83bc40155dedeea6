package amqp

import (
	"context"
	"time"

	"leat/api"
	"leat/api/amqp/internal/codec"
	"leat/eventstore/domain"
)

// vhostLookupTimeout is how long a client waits for the database to say whether its virtual host exists.
const vhostLookupTimeout = 2 * time.Second

// enterVHost checks that the client may connect to its virtual host. Access comes first, so that a user without it cannot
// tell which virtual hosts exist.
func (c *connection) enterVHost() error {
	if user := c.currentIdentity(); c.server.Access.StaysExcluded(c.sessionCtx, user, c.vhost) {
		c.recordDenial(&codec.ConnectionOpen{}, &domain.Error{Code: api.Forbidden})
		return newFault(notAllowed, "access to vhost '%s' refused for user '%s'", c.vhost, user.User)
	}
	switch accepted, err := c.isVHostAccepted(); {
	case err != nil:
		return newFault(connectionForced, "vhost '%s' is not declared, and the database cannot be asked for its queues; connect again", c.vhost)
	case !accepted:
		return c.unknownVHostFault(notAllowed)
	default:
		return nil
	}
}

// isVHostAccepted asks the database, because another broker may just have declared or deleted a virtual host. During an outage,
// the last known declarations decide.
func (c *connection) isVHostAccepted() (bool, error) {
	if c.vhost == "/" {
		return true, nil
	}
	ctx, cancel := context.WithTimeout(c.workCtx, vhostLookupTimeout)
	defer cancel()
	accepted, err := c.server.Commands.AcceptsVHost(ctx, c.vhost)
	if err != nil && !c.server.Access.OmitsVHost(c.vhost) {
		return true, nil
	}
	return accepted, err
}

// unknownVHostFault begins with the words of RabbitMQ. It shortens the name, because a fault's text has at most 255 bytes.
func (c *connection) unknownVHostFault(code uint16) error {
	return newFault(code, "vhost %.80s not found; check its name, or declare it with PUT /api/vhosts/NAME, or under vhosts in a configuration file", c.vhost)
}
