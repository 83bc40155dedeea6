package amqp

import (
	"cmp"
	"context"
	"encoding/json"
	"slices"
	"strings"

	"leat/api/access"
	"leat/api/amqp/internal/codec"
	"leat/commands"
	"leat/commands/rabbitmq"
	"leat/eventstore"
	"leat/queries"
)

// exchange finds an exchange. It may also be one that was declared otherwise than by AMQP.
func (c *connection) exchange(ctx context.Context, name string) (found commands.Declared, err error) {
	for _, channel := range []string{c.prefix + name + exchangeSuffix, c.prefix + name} {
		found, err = c.server.Commands.Declared(ctx, channel)
		if err == nil && found.Kind == commands.Exchange {
			return found, nil
		}
		if err != nil && !isCode(err, eventstore.ChannelNotFound) {
			return found, err
		}
	}
	if kind := rabbitmq.BuiltIn(name); kind != "" {
		if err := c.allow(access.Configure|access.Publish, c.prefix+name+exchangeSuffix); err != nil {
			return found, err
		}
		made, created, err := c.server.Commands.DeclareChannel(ctx, "leat", commands.ChannelSpec{
			Name: c.prefix + name + exchangeSuffix, Kind: commands.Exchange, Type: kind, AMQP: attributes{Durable: true}.json(),
		})
		if created {
			err = c.attach(ctx, made.Name)
		}
		return commands.Declared{Name: made.Name, Kind: made.Kind, Type: made.Type, AMQP: made.AMQP}, err
	}
	return found, refuse(notFound, "no exchange '%s' in vhost '%s'", name, c.vhost)
}

func (ch *channel) declareExchange(m *codec.ExchangeDeclare) error {
	c := ch.connection
	if m.Exchange == "" {
		return refuse(accessRefused, "operation not permitted on the default exchange")
	}
	if m.Passive {
		err := c.patiently(func(ctx context.Context) error { _, err := c.exchange(ctx, m.Exchange); return err })
		if err != nil {
			return err
		}
		return ch.reply(m.NoWait, &codec.ExchangeDeclareOK{})
	}
	a := attributes{Durable: m.Durable, AutoDelete: m.AutoDelete, Internal: m.Internal, Arguments: argumentsOf(m.Arguments)}
	err := c.patiently(func(ctx context.Context) error { return c.makeExchange(ctx, m, a) })
	if err != nil {
		return err
	}
	return ch.reply(m.NoWait, &codec.ExchangeDeclareOK{})
}

// makeExchange declares an exchange, unless it exists and is the same.
func (c *connection) makeExchange(ctx context.Context, m *codec.ExchangeDeclare, a attributes) error {
	if !slices.Contains([]string{commands.Direct, commands.Fanout, commands.Topic, commands.Headers}, m.Type) {
		return refuse(commandInvalid, "unknown exchange type '%s'", m.Type)
	}
	found, err := c.exchange(ctx, m.Exchange)
	if err != nil && !isFault(err, notFound) {
		return err
	}
	if err == nil {
		what := "exchange '" + m.Exchange + "' in vhost '" + c.vhost + "'"
		if found.Type != m.Type {
			return refuse(preconditionFailed, "inequivalent arg 'type' for %s: received '%s' but current is '%s'", what, m.Type, found.Type)
		}
		return a.differs(attributesOf(found.AMQP), what)
	}
	if strings.HasPrefix(m.Exchange, "amq.") {
		return refuse(accessRefused, "exchange name '%s' contains reserved prefix 'amq.*'", m.Exchange)
	}
	name := c.prefix + m.Exchange + exchangeSuffix
	if err := c.allow(access.Configure, name); err != nil {
		return err
	}
	if alternate, ok := a.Arguments["alternate-exchange"].(string); ok {
		a.Fallback = c.prefix + alternate + exchangeSuffix
		if err := c.allow(access.Configure, a.Fallback); err != nil {
			return err
		}
	}
	made, _, err := c.server.Commands.DeclareChannel(ctx, c.actor, commands.ChannelSpec{
		Name: name, Kind: commands.Exchange, Type: m.Type, AMQP: a.json(),
	})
	if err != nil {
		return err
	}
	if a.Fallback != "" {
		err := c.fallBack(ctx, commands.Declared{Name: made.Name, Kind: made.Kind}, a.Fallback)
		if err != nil && !isCode(err, eventstore.ChannelNotFound) {
			return err
		}
	}
	return c.attach(ctx, made.Name)
}

// attach makes a new channel the fallback of those that were declared before it.
func (c *connection) attach(ctx context.Context, channel string) error {
	waiting, err := c.server.Commands.Awaiting(ctx, channel)
	if err != nil {
		return err
	}
	for _, from := range waiting {
		if err := c.fallBack(ctx, from, channel); err != nil && !isCode(err, eventstore.ChannelNotFound) {
			return err
		}
	}
	return nil
}

// fallBack sends the dead letters of a queue to a channel, or what no binding of an exchange takes.
func (c *connection) fallBack(ctx context.Context, from commands.Declared, to string) error {
	if from.Kind == commands.Exchange {
		_, _, err := c.server.Commands.DeclareLink(ctx, c.actor, commands.LinkSpec{
			Source: from.Name, Target: to, Match: commands.Match{Type: commands.MatchUnmatched},
		})
		return err
	}
	_, err := c.server.Commands.AlterChannel(ctx, c.actor, from.Name, commands.PolicyPatch{DeadLetterTo: &to})
	return err
}

func (ch *channel) deleteExchange(m *codec.ExchangeDelete) error {
	c := ch.connection
	if m.Exchange == "" || strings.HasPrefix(m.Exchange, "amq.") {
		return refuse(accessRefused, "operation not permitted on the exchange '%s'", m.Exchange)
	}
	err := c.patiently(func(ctx context.Context) error {
		found, err := c.exchange(ctx, m.Exchange)
		if isFault(err, notFound) {
			return nil
		}
		if err == nil {
			err = c.allow(access.Configure, found.Name)
		}
		if err == nil && m.IfUnused {
			var used bool
			if used, err = c.hasBindings(ctx, found.Name); used {
				err = refuse(preconditionFailed, "exchange '%s' in vhost '%s' in use", m.Exchange, c.vhost)
			}
		}
		if err != nil {
			return err
		}
		c.forgetExchange(m.Exchange)
		return c.deleteChannel(ctx, found.Name)
	})
	if err != nil {
		return err
	}
	return ch.reply(m.NoWait, &codec.ExchangeDeleteOK{})
}

// deleteChannel deletes a channel, and the exchanges that are to go with their last binding.
func (c *connection) deleteChannel(ctx context.Context, name string) error {
	return c.deleteBound(ctx, name, func() (bool, error) {
		err := c.server.Commands.DeleteChannel(ctx, c.actor, name, true)
		return err == nil, err
	})
}

func (c *connection) deleteBound(ctx context.Context, name string, remove func() (bool, error)) error {
	links, _, err := c.server.Queries.Links(ctx, queries.LinksFilter{Target: name, Limit: queries.MaxLimit})
	deleted := false
	if err == nil {
		deleted, err = remove()
	}
	if deleted || isCode(err, eventstore.ChannelNotFound) {
		c.mu.Lock()
		delete(c.exclusive, name) // another connection may declare it now
		c.mu.Unlock()
	}
	if isCode(err, eventstore.ChannelNotFound) || err == nil && !deleted {
		return nil
	}
	if err != nil {
		return err
	}
	for _, l := range links {
		if err := c.endExchange(ctx, l.Source); err != nil {
			return err
		}
	}
	return nil
}

// endExchange deletes an exchange that has lost its last binding, if it was declared so.
func (c *connection) endExchange(ctx context.Context, name string) error {
	found, err := c.server.Commands.Declared(ctx, name)
	if isCode(err, eventstore.ChannelNotFound) {
		return nil
	}
	if err != nil || found.Kind != commands.Exchange || !attributesOf(found.AMQP).AutoDelete {
		return err
	}
	if used, err := c.hasBindings(ctx, name); used || err != nil {
		return err
	}
	return c.deleteChannel(ctx, name)
}

// hasBindings reports whether bindings lead from an exchange. Beside them, one link may lead to its alternate exchange.
func (c *connection) hasBindings(ctx context.Context, exchange string) (bool, error) {
	links, _, err := c.server.Queries.Links(ctx, queries.LinksFilter{Source: exchange, Limit: 2})
	return slices.ContainsFunc(links, func(l queries.Link) bool { return l.Match.Type != commands.MatchUnmatched }), err
}

// binding is a link that a client describes.
type binding struct {
	source commands.Declared
	spec   commands.LinkSpec
}

// binding finds the ends of a binding, which needs rights on both. If its queue is locked, the binding comes with that fault.
func (ch *channel) binding(ctx context.Context, from, to string, toExchange bool, key string, arguments codec.Table) (b binding, err error) {
	c := ch.connection
	if from == "" || toExchange && to == "" {
		return b, refuse(accessRefused, "operation not permitted on the default exchange")
	}
	var target commands.Declared
	if toExchange {
		target, err = c.exchange(ctx, to)
	} else {
		target, err = ch.findQueue(ctx, to)
	}
	var locked error
	if isFault(err, resourceLocked) {
		locked, err = err, nil
	}
	if err == nil {
		b.source, err = c.exchange(ctx, from)
	}
	if err == nil {
		err = c.allow(access.Configure, target.Name)
	}
	if err == nil {
		err = c.allow(access.Configure, b.source.Name)
	}
	if err != nil {
		return b, err
	}
	b.spec = commands.LinkSpec{Source: b.source.Name, Target: target.Name}
	b.spec.Match, err = matchOf(b.source.Type, key, arguments)
	return b, cmp.Or(err, locked)
}

func (ch *channel) bind(from, to string, toExchange bool, key string, arguments codec.Table, noWait bool, answer codec.Method) error {
	to, key, err := ch.bound(to, toExchange, key)
	if err != nil {
		return err
	}
	c := ch.connection
	err = c.patiently(func(ctx context.Context) error {
		b, err := ch.binding(ctx, from, to, toExchange, key, arguments)
		if err == nil {
			_, _, err = c.server.Commands.DeclareLink(ctx, c.actor, b.spec)
		}
		return err
	})
	if err != nil {
		return err
	}
	return ch.reply(noWait, answer)
}

// bound fills in what a client may leave out: the queue, and then also the key.
func (ch *channel) bound(to string, toExchange bool, key string) (string, string, error) {
	if toExchange || to != "" {
		return to, key, nil
	}
	name, err := ch.queueOf(to)
	if key == "" {
		key = name
	}
	return name, key, err
}

func (ch *channel) unbind(from, to string, toExchange bool, key string, arguments codec.Table, noWait bool, answer codec.Method) error {
	to, key, err := ch.bound(to, toExchange, key)
	if err != nil {
		return err
	}
	c := ch.connection
	err = c.patiently(func(ctx context.Context) error {
		b, err := ch.binding(ctx, from, to, toExchange, key, arguments)
		if isFault(err, notFound, preconditionFailed) {
			return nil // there cannot be such a binding
		}
		if err != nil && !isFault(err, resourceLocked) {
			return err
		}
		id, failed := c.link(ctx, b.spec)
		if failed != nil || id == 0 {
			return failed
		}
		if err != nil {
			return err
		}
		if err := c.server.Commands.DeleteLink(ctx, c.actor, id); err != nil && !isCode(err, eventstore.LinkNotFound) {
			return err
		}
		return c.endExchange(ctx, b.source.Name)
	})
	if err != nil {
		return err
	}
	return ch.reply(noWait, answer)
}

// link finds the link of a binding. It returns 0 if there is none.
func (c *connection) link(ctx context.Context, spec commands.LinkSpec) (eventstore.LinkID, error) {
	filter := queries.LinksFilter{Source: spec.Source, Target: spec.Target, Limit: queries.MaxLimit}
	for {
		page, next, err := c.server.Queries.Links(ctx, filter)
		if isCode(err, eventstore.ChannelNotFound) {
			return 0, nil
		}
		for _, l := range page {
			if isSame(l.Match, spec.Match) {
				return l.ID, nil
			}
		}
		if err != nil || next == "" {
			return 0, err
		}
		filter.Cursor = next
	}
}

func isSame(l queries.Match, m commands.Match) bool {
	if l.Type != m.Type || l.Mode != m.Mode || (l.Pattern == nil) != (m.Pattern == nil) || l.Pattern != nil && *l.Pattern != *m.Pattern {
		return false
	}
	var a, b any
	_ = json.Unmarshal(l.Headers, &a) // both are JSON, or empty
	_ = json.Unmarshal(m.Headers, &b)
	return deepEqual(a, b)
}
