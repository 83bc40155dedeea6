package amqp

import (
	"cmp"
	"context"

	"leat/api/access"
	"leat/api/internal/entry"
	"leat/commands"
	"leat/commands/rabbitmq"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
)

// declaration is a queue or an exchange that does not exist yet.
type declaration struct {
	rabbitmq.Declaration
	attributes   declareAttributes
	channelName  string
	exchangeType string
	vhost        rabbitmq.VHost
}

// authorizeDeclaration checks the rights to declare a queue or exchange, and to route its messages to its dead-letter or
// alternate exchange.
func (c *connection) authorizeDeclaration(ctx context.Context, d declaration) error {
	to := rabbitmq.VHost{}.Translate(d.Declaration).Fallback
	if err := c.authorize(access.Configure, d.channelName, rabbitmq.Configure, d.Address); err != nil {
		return err
	}
	if to.Name != "" || !d.Exchange && rabbitmq.DeadLettersByKey(d.Arguments) {
		if err := c.authorize(entry.ReadSource, d.channelName, rabbitmq.Read, d.Address); err != nil {
			return err
		}
	}
	if to.Name == "" {
		return nil
	}
	fallback, err := c.resolve(ctx, to)
	if err != nil && !isFault(err, notFound) {
		return err
	}
	if !to.Exchange {
		to = c.exchangeAddress("")
	}
	return cmp.Or(c.authorize(access.Configure, d.channelName, rabbitmq.Read, d.Address), c.authorize(entry.DeadLetter.Target(), fallback.Name, rabbitmq.Write, to))
}

// createQueueOrExchange declares a channel under the policies of the virtual host. If another client took the name or changed the
// policies meanwhile, created is false, and the caller starts over.
func (c *connection) createQueueOrExchange(ctx context.Context, actor string, d declaration) (made commands.Declared, created bool, err error) {
	c.declareMu.Lock()
	defer c.declareMu.Unlock()
	if c.evicted.Load() {
		return made, false, errEvicted
	}
	t := d.vhost.Translate(d.Declaration)
	a := d.attributes
	a.PolicyArguments = append([]byte(nil), t.PolicyArguments...)
	a.Keyed = d.exchangeType == spec.Headers
	a.VHost = c.vhost
	if t.Fallback.Name != "" {
		fallback, err := c.server.Commands.Resolve(ctx, t.Fallback)
		if err != nil && !hasCode(err, domain.ChannelNotFound) {
			return made, false, err
		}
		a.Fallback = fallback.Name
	}
	changed, err := c.server.Commands.Change(ctx, actor, commands.RequireVHost{Name: c.vhost, Revision: d.vhost.Revision}, commands.DeclareChannel{
		Spec: commands.ChannelSpec{Name: d.channelName, Kind: t.Kind, Type: d.exchangeType, Policy: commands.PolicyPatchOf(t.Settings), AMQP: a.json()},
	})
	switch {
	case err == nil && changed[1].Created:
		c.warnAboutArguments(d.channelName, rabbitmq.Warnings(d.Exchange, d.Arguments))
		return channelToDeclared(changed[1].Channel), true, nil
	case hasCode(err, domain.Busy) && c.server.Access.Refresh(ctx) == nil && c.server.Access.VHost(c.vhost).Revision != d.vhost.Revision:
		return made, false, nil
	case err != nil && !hasCode(err, domain.ChannelConflict):
		return made, false, err
	}
	if now, err := c.resolve(ctx, d.Address); isFault(err, notFound) && now.Name == d.channelName && d.channelName == d.Qualified() {
		return made, false, newFault(preconditionFailed, "cannot declare %s: the channel name '%s' is taken", d.Address, d.channelName)
	}
	return made, false, nil
}
