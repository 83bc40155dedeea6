package amqp

import (
	"cmp"
	"context"
	"encoding/json"
	"strings"

	"leat/api/access"
	"leat/api/amqp/internal/codec"
	"leat/api/internal/entry"
	"leat/commands"
	"leat/commands/rabbitmq"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/queries"
)

// findExchange looks up an exchange, which need not have been declared over AMQP.
func (c *connection) findExchange(ctx context.Context, name string) (found commands.Declared, err error) {
	found, err = c.resolve(ctx, c.exchangeAddress(name))
	if !isFault(err, notFound) || rabbitmq.BuiltIn(name) == "" {
		return found, err
	}
	if guard := c.server.Access; !guard.Member(c.currentIdentity(), c.vhost) {
		if err := guard.Check(c.currentIdentity(), access.Configure|access.Publish, found.Name); err != nil {
			return found, err
		}
	}
	made, created, err := c.createQueueOrExchange(ctx, "leat", c.exchangeDeclaration(name, rabbitmq.BuiltIn(name), declareAttributes{Durable: true}, found))
	if err == nil && !created {
		return c.findExchange(ctx, name)
	}
	return made, err
}

func (c *connection) exchangeDeclaration(name, exchangeType string, a declareAttributes, free commands.Declared) declaration {
	return declaration{
		Declaration: rabbitmq.Declaration{Address: c.exchangeAddress(name), Arguments: a.Arguments},
		attributes:  a, channelName: free.Name, exchangeType: exchangeType, vhost: c.server.Access.VHost(c.vhost),
	}
}

func channelToDeclared(c commands.Channel) commands.Declared {
	return commands.Declared{ID: c.ID, Name: c.Name, Kind: c.Kind, Type: c.Type, AMQP: c.AMQP}
}

func (ch *channel) declareExchange(m *codec.ExchangeDeclare) error {
	c := ch.connection
	if m.Exchange == "" {
		return newFault(accessRefused, "operation not permitted on the default exchange")
	}
	if m.Passive {
		err := c.retryWhileUnavailable(func(ctx context.Context) error { _, err := c.findExchange(ctx, m.Exchange); return err })
		if err != nil {
			return err
		}
		return ch.reply(m.NoWait, &codec.ExchangeDeclareOK{})
	}
	a := declareAttributes{Durable: m.Durable, AutoDelete: m.AutoDelete, Internal: m.Internal, Arguments: comparableArguments(m.Arguments)}
	err := c.retryWhileUnavailable(func(ctx context.Context) error { return c.ensureExchange(ctx, m, a) })
	if err != nil {
		return err
	}
	return ch.reply(m.NoWait, &codec.ExchangeDeclareOK{})
}

// ensureExchange declares an exchange, unless it exists and is the same.
func (c *connection) ensureExchange(ctx context.Context, m *codec.ExchangeDeclare, a declareAttributes) error {
	routing := rabbitmq.ExchangeType(m.Type, a.Arguments)
	if routing == m.Type {
		delete(a.Arguments, "x-delayed-type") // only delayed exchanges may have this argument
	}
	if routing == "" && m.Type == "x-delayed-message" {
		return newFault(preconditionFailed, "Invalid argument, 'x-delayed-type' must be an existing exchange type")
	} else if routing == "" {
		return newFault(preconditionFailed, "unknown exchange type '%s'", m.Type)
	}
	found, err := c.findExchange(ctx, m.Exchange)
	if err != nil && !isFault(err, notFound) {
		return err
	}
	if err == nil {
		what := c.exchangeAddress(m.Exchange)
		if found.Type != routing {
			return newFault(preconditionFailed, "inequivalent arg 'type' for %s: received '%s' but current is '%s'", what, m.Type, found.Type)
		}
		if err := a.checkEquivalent(parseAttributes(found.AMQP), what); err != nil {
			return err
		}
		return c.relinkAlternateExchange(ctx, found)
	}
	if strings.HasPrefix(m.Exchange, "amq.") {
		return newFault(accessRefused, "exchange name '%s' contains reserved prefix 'amq.*'", m.Exchange)
	}
	d := c.exchangeDeclaration(m.Exchange, routing, a, found)
	if err := c.authorizeDeclaration(ctx, d); err != nil {
		return err
	}
	_, created, err := c.createQueueOrExchange(ctx, c.actor, d)
	if err == nil && !created { // another client declared it first, perhaps with other arguments
		return c.ensureExchange(ctx, m, a)
	}
	if created && a.Internal { // clear the caches, where a non-internal exchange of this name may remain
		for _, other := range c.server.listConnections() {
			other.uncacheExchange(m.Exchange)
		}
	}
	return err
}

// relinkAlternateExchange links an existing exchange to its alternate exchange. The link is missing if the alternate exchange
// was not declared over AMQP, or if an earlier Leat release was interrupted between declaring the exchange and linking
// it.
func (c *connection) relinkAlternateExchange(ctx context.Context, exchange commands.Declared) error {
	alternate := parseAttributes(exchange.AMQP).Fallback
	allow := func(need access.Right, channel string) error {
		return c.server.Access.Check(c.currentIdentity(), need, channel)
	}
	if permitted := entry.Link.Check(allow, exchange.Name, alternate) == nil; alternate == "" || !permitted {
		return nil
	}
	_, err := c.server.Commands.Change(ctx, c.actor, commands.DeclareLink{
		SourceID: exchange.ID, Spec: spec.LinkSpec{Source: exchange.Name, Target: alternate, Match: spec.Match{Type: spec.MatchUnmatched}},
	})
	if hasCode(err, domain.ChannelNotFound) || hasCode(err, domain.LinkCycle) {
		return nil
	}
	return err
}

// binding is an AMQP binding, resolved to the parts of a link.
type binding struct {
	source      commands.Declared
	target      domain.ChannelID
	spec        spec.LinkSpec
	legacyMatch spec.Match // the link's match rule as earlier releases stored it, with plain JSON values
}

// resolveBinding resolves the source and destination of a binding, and checks the rights on both. If the queue is exclusive to
// another connection, it returns both the binding and the error.
func (ch *channel) resolveBinding(ctx context.Context, from, to string, toExchange bool, key string, arguments codec.Table) (b binding, err error) {
	c := ch.connection
	if from == "" || toExchange && to == "" {
		return b, newFault(accessRefused, "operation not permitted on the default exchange")
	}
	var target commands.Declared
	if toExchange {
		target, err = c.findExchange(ctx, to)
	} else {
		target, err = ch.findQueue(ctx, to)
	}
	var locked error
	if isFault(err, resourceLocked) {
		locked, err = err, nil
	}
	if err == nil {
		b.source, err = c.findExchange(ctx, from)
	}
	if err == nil {
		err = c.authorizeBindingEnd(rabbitmq.Write, target)
	}
	if err == nil {
		err = c.authorizeBindingEnd(rabbitmq.Read, b.source)
	}
	if err != nil {
		return b, err
	}
	b.target = target.ID
	b.spec = spec.LinkSpec{Source: b.source.Name, Target: target.Name}
	if b.spec.Match, err = bindingMatchRule(b.source, key, normalizeBindingArguments(arguments)); err == nil {
		b.legacyMatch, err = bindingMatchRule(b.source, key, arguments)
	}
	return b, cmp.Or(err, locked)
}

func (ch *channel) bind(from, to string, toExchange bool, key string, arguments codec.Table, noWait bool, resp codec.Method) error {
	to, key, err := ch.applyBindingDefaults(to, toExchange, key)
	if err != nil {
		return err
	}
	c := ch.connection
	err = c.retryWhileUnavailable(func(ctx context.Context) error {
		b, err := ch.resolveBinding(ctx, from, to, toExchange, key, arguments)
		if err != nil {
			return err
		}
		refusal := c.authorize(entry.ReadSource, b.source.Name, rabbitmq.Read, rabbitmq.AddressOf(c.vhost, b.source.Name, true))
		_, err = c.server.Commands.Change(ctx, c.actor, commands.DeclareLink{
			Spec: b.spec, SourceID: b.source.ID, TargetID: b.target, MustExist: refusal != nil,
		})
		if refusal != nil && hasCode(err, domain.ChannelNotFound) {
			return refusal
		}
		return err
	})
	if err != nil {
		return err
	}
	return ch.reply(noWait, resp)
}

// applyBindingDefaults applies AMQP's defaults for an empty queue name and, in that case, an empty routing key.
func (ch *channel) applyBindingDefaults(to string, toExchange bool, key string) (string, string, error) {
	if toExchange || to != "" {
		return to, key, nil
	}
	name, err := ch.queueNameOrDefault(to)
	if key == "" {
		key = name
	}
	return name, key, err
}

func (ch *channel) unbind(from, to string, toExchange bool, key string, arguments codec.Table, noWait bool, resp codec.Method) error {
	to, key, err := ch.applyBindingDefaults(to, toExchange, key)
	if err != nil {
		return err
	}
	c := ch.connection
	err = c.retryWhileUnavailable(func(ctx context.Context) error {
		b, err := ch.resolveBinding(ctx, from, to, toExchange, key, arguments)
		if isFault(err, notFound, preconditionFailed) {
			return nil // such a binding cannot exist, so there is nothing to unbind
		}
		if err != nil && !isFault(err, resourceLocked) {
			return err
		}
		ids, failed := c.linkIDsOfBinding(ctx, b)
		if failed != nil || ids == nil {
			return failed
		}
		if err != nil {
			return err
		}
		for _, id := range ids {
			err = c.retryWhileUnavailable(func(ctx context.Context) error { return c.server.Commands.DeleteLink(ctx, c.actor, id) })
			if err != nil && !hasCode(err, domain.LinkNotFound) {
				return err
			}
		}
		return c.autoDeleteExchange(b.source)
	})
	if err != nil {
		return err
	}
	return ch.reply(noWait, resp)
}

// linkIDsOfBinding finds the Leat links that represent an AMQP binding, including those that earlier releases stored, perhaps
// without the routing key.
func (c *connection) linkIDsOfBinding(ctx context.Context, b binding) (ids []domain.LinkID, err error) {
	filter := queries.LinksFilter{Source: b.spec.Source, Target: b.spec.Target, Limit: queries.MaxLimit}
	earlier := b.legacyMatch
	if b.source.Type == spec.Headers && !parseAttributes(b.source.AMQP).Keyed {
		earlier.Pattern = nil
	}
	for {
		page, next, err := c.server.Queries.Links(ctx, filter)
		if hasCode(err, domain.ChannelNotFound) {
			return nil, nil
		}
		for _, l := range page {
			if sameMatchRule(l.Match, b.spec.Match) || sameMatchRule(l.Match, b.legacyMatch) || sameMatchRule(l.Match, earlier) {
				ids = append(ids, l.ID)
			}
		}
		if err != nil || next == "" {
			return ids, err
		}
		filter.Cursor = next
	}
}

func sameMatchRule(l spec.Match, m spec.Match) bool {
	if l.Type != m.Type || l.Mode != m.Mode || (l.Pattern == nil) != (m.Pattern == nil) || l.Pattern != nil && *l.Pattern != *m.Pattern {
		return false
	}
	var a, b any
	_ = json.Unmarshal(l.Headers, &a) // the error can be ignored: the headers are valid JSON or empty
	_ = json.Unmarshal(m.Headers, &b)
	return deepEqual(a, b)
}
