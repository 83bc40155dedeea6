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
		made, _, err := c.server.Commands.DeclareChannel(ctx, "leat", commands.ChannelSpec{
			Name: c.prefix + name + exchangeSuffix, Kind: commands.Exchange, Type: kind, AMQP: attributes{Durable: true}.json(),
		})
		return declaredOf(made), err
	}
	return found, refuse(notFound, "no exchange '%s' in vhost '%s'", name, c.vhost)
}

func declaredOf(c commands.Channel) commands.Declared {
	return commands.Declared{ID: c.ID, Name: c.Name, Kind: c.Kind, Type: c.Type, AMQP: c.AMQP}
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
		if err := a.differs(attributesOf(found.AMQP), what); err != nil {
			return err
		}
		return c.restoreAlternate(ctx, found)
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
	_, created, err := c.server.Commands.DeclareChannel(ctx, c.actor, commands.ChannelSpec{
		Name: name, Kind: commands.Exchange, Type: m.Type, AMQP: a.json(),
	})
	if err == nil && !created { // another client was faster, perhaps with other arguments
		return c.makeExchange(ctx, m, a)
	}
	return err
}

// restoreAlternate links an existing exchange to its alternate exchange. The link is missing if the alternate exchange
// was declared without AMQP, or if an earlier release was interrupted between the two steps.
func (c *connection) restoreAlternate(ctx context.Context, exchange commands.Declared) error {
	alternate := attributesOf(exchange.AMQP).Fallback
	if allowed := alternate != "" && c.allow(access.Configure, exchange.Name) == nil && c.allow(access.Configure, alternate) == nil; !allowed {
		return nil
	}
	_, err := c.server.Commands.Change(ctx, c.actor, commands.DeclareLink{
		SourceID: exchange.ID, Spec: commands.LinkSpec{Source: exchange.Name, Target: alternate, Match: commands.Match{Type: commands.MatchUnmatched}},
	})
	if isCode(err, eventstore.ChannelNotFound) || isCode(err, eventstore.LinkCycle) {
		return nil
	}
	return err
}

// binding is a link that a client describes.
type binding struct {
	source commands.Declared
	target eventstore.ChannelID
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
	b.target, b.spec = target.ID, commands.LinkSpec{Source: b.source.Name, Target: target.Name}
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
			_, err = c.server.Commands.Change(ctx, c.actor, commands.DeclareLink{Spec: b.spec, SourceID: b.source.ID, TargetID: b.target})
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
		err = c.patiently(func(ctx context.Context) error { return c.server.Commands.DeleteLink(ctx, c.actor, id) })
		if err != nil && !isCode(err, eventstore.LinkNotFound) {
			return err
		}
		return c.endExchange(b.source)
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
