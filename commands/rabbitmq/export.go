package rabbitmq

import (
	"cmp"
	"encoding/json"
	"maps"
	"strings"

	"leat/eventstore/spec"
)

// DeclarationOf returns the declaration of a channel in a virtual host.
func DeclarationOf(vhost, channel string, c spec.ChannelSpec) Declaration {
	a := cmp.Or(c.AMQP, &spec.AMQPSpec{})
	d := Declaration{Address: AddressOf(vhost, channel, c.Kind == spec.Exchange), Arguments: map[string]any{}, AutoDelete: a.AutoDelete}
	maps.Copy(d.Arguments, ParseArguments(a.Arguments))
	if c.Kind == spec.Stream {
		d.Arguments[queueTypeKey] = stream
	}
	return d
}

// Warning describes what is valid in a channel's declaration but probably unintended, including its AMQP arguments, or returns "".
func Warning(c spec.ChannelSpec) string {
	if c.Mode == spec.FIFO && c.Policy.Circuit.Enabled == nil {
		c.Policy.Circuit.Enabled = new(true) // the default, which the policy alone does not show
	}
	warning := c.Warning()
	if c.AMQP == nil {
		return warning
	}
	d := DeclarationOf("/", "", c)
	for _, text := range Warnings(d.Exchange, d.Arguments) {
		warning += " The argument " + text + "."
	}
	return strings.TrimSpace(warning)
}

// ResourceOf describes a channel as a queue or an exchange.
func ResourceOf(vhost, channel string, c spec.ChannelSpec) Resource {
	a := cmp.Or(c.AMQP, &spec.AMQPSpec{})
	d := DeclarationOf(vhost, channel, c)
	r := Resource{Name: d.Name, VHost: vhost, Type: c.Type, Durable: cmp.Or(a.Durable, new(true)), Internal: a.Internal, AutoDelete: a.AutoDelete}
	r.Arguments, _ = json.Marshal(d.Arguments) // cannot fail: the values were decoded from JSON
	if !d.Exchange {
		r.Type = QueueType(d.Arguments)
	} else if d.Arguments[delayedTypeKey] != nil {
		r.Type = delayedExchangeType
	}
	return r
}

// BindingOf describes a link as a binding, if it is one.
func BindingOf(l spec.LinkSpec, from, to Address) (b Binding, ok bool) {
	b = Binding{
		Source: from.Name, VHost: from.VHost, Destination: to.Name, DestinationType: to.resourceKind(),
		RoutingKey: *cmp.Or(l.Match.Pattern, new("")), Arguments: map[string]json.RawMessage{},
	}
	if len(l.Match.Headers) > 0 && json.Unmarshal(l.Match.Headers, &b.Arguments) == nil && b.Arguments != nil {
		withX := ""
		for name := range b.Arguments {
			if strings.HasPrefix(name, "x-") {
				withX = "-with-x"
			}
		}
		b.Arguments["x-match"], _ = json.Marshal(cmp.Or(l.Match.Mode, spec.AllHeaders) + withX) // a string always has a JSON form
	}
	return b, from.Exchange && from.VHost == to.VHost && l.Match.Type != spec.MatchUnmatched && (l.Enabled == nil || *l.Enabled)
}
