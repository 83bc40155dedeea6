package api

import (
	"bytes"
	"fmt"

	"leat/eventstore/domain"
	"leat/eventstore/wire"
)

// emptyHeadersJSON is the JSON of a message's headers if it has none.
var emptyHeadersJSON = []byte(`{}`)

// StreamMessageOf makes the JSON type of a message.
func StreamMessageOf(m *domain.StreamMessage) StreamMessage {
	headers := m.Headers
	if headers == nil {
		headers = emptyHeadersJSON
	}
	return StreamMessage{
		Offset:          m.Offset,
		MessageID:       m.MessageID,
		OriginMessageID: m.OriginMessageID,
		RoutingKey:      m.RoutingKey,
		Content:         ResponseContent(m.Payload, m.ContentType, headers),
		Version:         m.Version,
		PublishedAt:     m.PublishedAt.UTC(),
		CausedBy:        m.CausedBy,
	}
}

// EncodeStreamMessage returns the JSON of a message. It is the encoder to pass to domain.StreamMessage.Encoded.
func EncodeStreamMessage(m *domain.StreamMessage) []byte {
	message := StreamMessageOf(m)
	return wire.MustAppend(nil, &message)
}

// appendWithLease appends the JSON of a message with the lease as its first member.
func appendWithLease(b []byte, lease domain.Lease, message []byte) []byte {
	b = fmt.Appendf(b, `{"lease":"%v",`, lease)
	return append(b, message[1:]...)
}

// AppendStreamLine appends the JSON of a message without line breaks; see SingleLineContent. Without a group, the
// lease is zero.
func AppendStreamLine(b []byte, m *domain.StreamMessage, lease domain.Lease) []byte {
	encoded := m.Encoded(EncodeStreamMessage)
	if !isSingleLine(encoded) {
		message := StreamMessageOf(m)
		message.Content = SingleLineContent(message.Content)
		encoded = wire.MustAppend(nil, &message)
	}
	if lease != (domain.Lease{}) {
		return appendWithLease(b, lease, encoded)
	}
	return append(b, encoded...)
}

// isSingleLine reports whether a JSON text has no line breaks.
func isSingleLine(value []byte) bool {
	return bytes.IndexByte(value, '\n') < 0 && bytes.IndexByte(value, '\r') < 0
}
