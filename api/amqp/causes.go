package amqp

import (
	"errors"
	"strconv"

	"leat/api"
	"leat/api/access"
	"leat/api/amqp/internal/codec"
	"leat/commands/rabbitmq"
	"leat/eventstore/domain"
)

const (
	// causeTrackingArgument is the consumer argument that turns on cause tracking: deliveries carry their message id in a
	// header, and a transaction that acks exactly one delivery records it as the cause of its publishes. RabbitMQ does
	// neither, so both are off by default.
	causeTrackingArgument = "leat-causes"
	messageIDHeader       = "leat-message-id"
)

// extractLocalCauses removes the headers about causes, and returns the causes that belong to this log. A forwarder copies the
// headers of a delivery from another log, whose causes then stay in the properties as foreign ones.
func extractLocalCauses(p *codec.Properties, own domain.LogID) ([]domain.MessageID, error) {
	text, _ := p.Headers.Get(api.CauseLogHeader).(string)
	named, err := domain.ParseLogID(text)
	if err == nil && (p.Headers.Get(api.CausedByHeader) != nil || p.Headers.Get(messageIDHeader) != nil) {
		p.Headers.Delete(api.CauseLogHeader) // with another value, or without IDs beside it, it is an ordinary header
	}
	ids, err := extractCauseIDs(p)
	if len(ids) == 0 || !own.Foreign(named) {
		return ids, err
	}
	p.Headers.Set(api.ForeignCausesHeader, domain.ForeignCauses{Log: named, MessageIDs: ids}.String())
	return nil, nil
}

// extractCauseIDs removes the causes header and returns its ids. The header is a string, an integer, or an array of either.
func extractCauseIDs(p *codec.Properties) ([]domain.MessageID, error) {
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
			return nil, newFault(preconditionFailed, "invalid header '%s': it must have message ids as text or integers", api.CausedByHeader)
		}
	}
	ids, err := api.ParseCauses(string(text))
	if err != nil {
		return nil, newFault(preconditionFailed, "invalid header '%s': it %v", api.CausedByHeader, err)
	}
	return ids, nil
}

// addCauseHeaders adds headers with the ids of the messages that caused this one and, if the consumer opted in, with its own
// id. Another header names their log.
func (m *outgoingMessage) addCauseHeaders(log domain.LogID) {
	if log != "" && (m.causedBy != nil || m.source.tracksCauses) {
		m.addedHeaders = append(m.addedHeaders, codec.Field{Name: api.CauseLogHeader, Value: string(log)})
	}
	if m.causedBy != nil {
		m.addedHeaders = append(m.addedHeaders, codec.Field{Name: api.CausedByHeader, Value: api.FormatCauses(m.causedBy)})
	}
	if m.source.tracksCauses {
		m.addedHeaders = append(m.addedHeaders, codec.Field{Name: messageIDHeader, Value: int64(m.id)})
	}
}

// causeAuthorizer returns the AllowCause callback, which authorizes the causes that a publish names.
func (c *connection) causeAuthorizer() func(channel string) error {
	guard := c.server.Access
	user := c.currentIdentity()
	if guard.Check(user, access.NameCause, "") == nil {
		return nil
	}
	return func(channel string) error {
		err := guard.Check(user, access.NameCause, channel)
		if !errors.Is(err, &domain.Error{Code: api.Forbidden}) {
			return err
		}
		if channel != "" && guard.Home(channel) == c.vhost && guard.Permits(user, rabbitmq.Read, c.queueAddress(c.queueName(channel))) {
			return nil
		}
		return access.ForeignCause(user)
	}
}

// allAcksTrackCauses reports whether all acks of a transaction come from consumers that opted in to cause tracking.
func allAcksTrackCauses(list []channelSettlement) bool {
	for _, s := range list {
		if s.kind == acked && (!s.source.tracksCauses || !s.isQueueAck()) {
			return false
		}
	}
	return true
}
