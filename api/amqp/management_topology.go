package amqp

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"encoding/json/jsontext"

	"leat/api"
	"leat/api/access"
	"leat/api/amqp/internal/codec"
	"leat/api/amqp/internal/management"
	"leat/commands"
	"leat/commands/rabbitmq"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
)

// localChannel is an in-process AMQP channel with no socket. The management API changes the topology through it, so the same
// permission checks and rules apply as for AMQP clients. It sends every method with NoWait, because there is nowhere to
// send a reply.
type localChannel struct{ *channel }

func (s *Server) newLocalChannel(ctx context.Context, user access.Identity, actor, vhost string) management.Topology {
	c := &connection{id: rand.Text(), server: s, identity: user, actor: actor, vhost: vhost, workCtx: ctx, failFast: true}
	return localChannel{newChannel(c, 1)}
}

// requireVHost keeps a request from creating the first queue or exchange of a virtual host that a connection could not enter.
// An invalid name and a user without access are left to the later checks, which do not tell whether it exists.
func (d localChannel) requireVHost() error {
	c := d.connection
	if !eventstore.IsName(c.vhost) || c.server.Access.Excluded(c.identity, c.vhost) {
		return nil
	}
	accepted, err := c.isVHostAccepted()
	if err == nil && !accepted {
		return c.unknownVHostFault(notFound)
	}
	return err
}

// find looks up a queue or an exchange.
func (d localChannel) find(at rabbitmq.Address) (commands.Declared, error) {
	c := d.connection
	switch {
	case len(at.Name) > eventstore.MaxLabel || at.Name == "" && !at.Exchange:
		return commands.Declared{}, newFault(preconditionFailed, "a name has 1 to %d bytes", eventstore.MaxLabel)
	case !at.Exchange:
		return d.findQueue(c.workCtx, at.Name)
	case at.Name == "":
		return commands.Declared{}, newFault(accessRefused, "operation not permitted on the default exchange")
	}
	return c.findExchange(c.workCtx, at.Name)
}

// Declare implements management.Topology.
func (d localChannel) Declare(at rabbitmq.Address, r rabbitmq.Resource) (created bool, err error) {
	arguments, err := argumentsFromJSON(r.Arguments)
	if err != nil {
		return false, err
	}
	if err := d.requireVHost(); err != nil {
		return false, toManagementError(err)
	}
	at.Name = rabbitmq.StripName(at.Name) // look up the same name that the declaration will use
	found, err := d.find(at)
	created = isFault(err, notFound)
	if err == nil {
		err = d.connection.authorizeChange(rabbitmq.Configure, found) // unlike over AMQP, the right is required even for a no-op
	}
	if err != nil && !created {
		return false, toManagementError(err)
	}
	var m codec.Method = &codec.QueueDeclare{Queue: at.Name, Durable: *r.Durable, AutoDelete: r.AutoDelete, Arguments: arguments, NoWait: true}
	if at.Exchange {
		m = &codec.ExchangeDeclare{
			Exchange: at.Name, Type: r.Type, Durable: *r.Durable, AutoDelete: r.AutoDelete, Internal: r.Internal, Arguments: arguments, NoWait: true,
		}
	}
	return created, toManagementError(d.handleAfterFlush(m))
}

// Delete implements management.Topology.
func (d localChannel) Delete(at rabbitmq.Address, ifUnused, ifEmpty bool) error {
	if err := d.requireVHost(); err != nil {
		return toManagementError(err)
	}
	at.Name = rabbitmq.StripName(at.Name)
	if _, err := d.find(at); err != nil { // check existence first, because AMQP's delete succeeds for a missing queue or exchange
		return toManagementError(err)
	}
	if at.Exchange {
		return toManagementError(d.handleAfterFlush(&codec.ExchangeDelete{Exchange: at.Name, IfUnused: ifUnused, NoWait: true}))
	}
	return toManagementError(d.handleAfterFlush(&codec.QueueDelete{Queue: at.Name, IfUnused: ifUnused, IfEmpty: ifEmpty, NoWait: true}))
}

// Purge implements management.Topology.
func (d localChannel) Purge(queue string) error {
	return toManagementError(d.handleAfterFlush(&codec.QueuePurge{Queue: queue, NoWait: true}))
}

// Bind implements management.Topology.
func (d localChannel) Bind(b rabbitmq.Binding) (rabbitmq.Binding, error) {
	arguments, err := bindingArguments(b)
	if err != nil {
		return b, err
	}
	if err := d.requireVHost(); err != nil {
		return b, toManagementError(err)
	}
	c := d.connection
	toExchange := b.DestinationType == spec.Exchange
	link, err := d.resolveBinding(c.workCtx, b.Source, b.Destination, toExchange, b.RoutingKey, arguments)
	if err == nil {
		err = d.bind(b.Source, b.Destination, toExchange, b.RoutingKey, arguments, true, nil)
	}
	to := rabbitmq.Address{VHost: c.vhost, Name: b.Destination, Exchange: toExchange}
	stored, _ := rabbitmq.BindingOf(spec.LinkSpec{Match: link.spec.Match}, c.exchangeAddress(b.Source), to)
	return stored, toManagementError(err)
}

// Unbind implements management.Topology.
func (d localChannel) Unbind(b rabbitmq.Binding) error {
	arguments, err := bindingArguments(b)
	if err != nil {
		return err
	}
	if err := d.requireVHost(); err != nil {
		return toManagementError(err)
	}
	return toManagementError(d.unbind(b.Source, b.Destination, b.DestinationType == spec.Exchange, b.RoutingKey, arguments, true, nil))
}

func bindingArguments(b rabbitmq.Binding) (codec.Table, error) {
	text, _ := json.Marshal(b.Arguments) // cannot fail: the arguments came from JSON
	return argumentsFromJSON(text)
}

// argumentsFromJSON converts a JSON object, or null, to an AMQP argument table. It rejects input larger than the maximum
// frame size.
func argumentsFromJSON(text []byte) (codec.Table, error) {
	if len(text) > maxFrameSize {
		return nil, domain.NewError(domain.InvalidRequest, "The arguments have more than %d bytes.", maxFrameSize)
	}
	value, err := fromJSON(jsontext.NewDecoder(bytes.NewReader(text)))
	if err != nil {
		return nil, domain.NewError(domain.InvalidRequest, "The arguments are invalid: %v.", err)
	}
	table, _ := value.(codec.Table)
	return table, nil
}

// toManagementError maps an AMQP error to RabbitMQ's HTTP status: 401, 404, or else 400.
func toManagementError(err error) error {
	f, known := faultOf(err)
	switch {
	case err == nil || !known || isTemporary(err):
		return err
	case f.code == accessRefused:
		return domain.NewError(api.Unauthenticated, "%s", f.text)
	case f.code == notFound:
		return domain.NewError(domain.NotFound, "%s", f.text)
	}
	return domain.NewError(domain.InvalidRequest, "%s", f.text)
}
