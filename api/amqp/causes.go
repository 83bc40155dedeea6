package amqp

import (
	"errors"
	"strconv"

	"leat/api"
	"leat/api/access"
	"leat/api/amqp/internal/codec"
	"leat/commands/rabbitmq"
	"leat/eventstore"
)

const (
	// causesArgument is the consumer argument that turns on cause tracking: deliveries carry their message id in a
	// header, and a transaction that acks exactly one delivery records it as the cause of its publishes. RabbitMQ does
	// neither, so both are off by default.
	causesArgument  = "leat-causes"
	messageIDHeader = "leat-message-id"
)

// takeCauses removes the causes header and returns its ids. The header is a string, an integer, or an array of either.
func takeCauses(p *codec.Properties) ([]eventstore.MessageID, error) {
	value := p.Headers.Get(api.CausedByHeader)
	if value == nil {
		return nil, nil
	}
	p.Headers.Delete(api.CausedByHeader)
	items, isList := value.([]any)
	if !isList {
		items = []any{value}
	}
	var text []byte
	for i, item := range items {
		if i > 0 {
			text = append(text, ',')
		}
		if n, ok := integerOf(item); ok {
			text = strconv.AppendInt(text, n, 10)
		} else if s, ok := item.(string); ok {
			text = append(text, s...)
		} else {
			return nil, refuse(preconditionFailed, "invalid header '%s': it must have message ids as text or integers", api.CausedByHeader)
		}
	}
	ids, err := api.ParseCauses(string(text))
	if err != nil {
		return nil, refuse(preconditionFailed, "invalid header '%s': it %v", api.CausedByHeader, err)
	}
	return ids, nil
}

// addCauses adds headers with the ids of the messages that caused this one and, if the consumer opted in, with its own
// id.
func (m *outgoing) addCauses() {
	if m.causedBy != nil {
		m.more = append(m.more, codec.Field{Name: api.CausedByHeader, Value: api.FormatCauses(m.causedBy)})
	}
	if m.from.causes {
		m.more = append(m.more, codec.Field{Name: messageIDHeader, Value: int64(m.id)})
	}
}

// causeGuard returns the AllowCause callback, which authorizes the causes that a publish names.
func (c *connection) causeGuard() func(channel string) error {
	guard, user := c.server.Access, c.user()
	if guard.Check(user, access.NameCause, "") == nil {
		return nil
	}
	return func(channel string) error {
		err := guard.Check(user, access.NameCause, channel)
		if !errors.Is(err, &eventstore.Error{Code: api.Forbidden}) {
			return err
		}
		if channel != "" && guard.Home(channel) == c.vhost && guard.Permits(user, rabbitmq.Read, c.queueAt(c.queueName(channel))) {
			return nil
		}
		return access.ForeignCause(user)
	}
}

// recordsCause reports whether all acks of a transaction come from consumers that opted in to cause tracking.
func recordsCause(list []settled) bool {
	for _, s := range list {
		if s.how == acked && (!s.from.causes || !s.acksInQueue()) {
			return false
		}
	}
	return true
}
