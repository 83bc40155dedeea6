package pubsub

import (
	"encoding/json"
	"fmt"

	"github.com/ThreeDotsLabs/watermill/message"

	"leat/api"
)

// UUIDHeader is the header for the UUID of a message. Other Watermill adapters use the same
// name.
const UUIDHeader = "_watermill_message_uuid"

// Marshaler converts a Watermill message to a Leat message.
type Marshaler interface {
	Marshal(topic string, msg *message.Message) (api.Message, error)
}

// Unmarshaler converts a Leat message to a Watermill message. After an error, a message of
// a queue becomes a dead letter, and a subscription to a stream ends.
type Unmarshaler interface {
	Unmarshal(received Received) (*message.Message, error)
}

// DefaultMarshaler keeps the UUID, metadata and payload. The metadata become headers with
// the same names, and the UUID becomes UUIDHeader. If another client has published a
// message, its UUID is Leat's message id, and header values that are not strings become
// JSON text. The marshaler supports the delays of Watermill's delay component, and moves the
// causes between CausedByHeader and CausedBy.
type DefaultMarshaler struct {
	// RoutingKey returns the routing key of a message, up to 255 bytes. FIFO queues and
	// groups of streams keep the order of each key, and links match it. Default: no key.
	RoutingKey func(topic string, msg *message.Message) (string, error)
	// ContentType is the content type of all payloads. Default: application/json for JSON,
	// and application/octet-stream for other payloads.
	ContentType string
	// Deduplicate uses the UUID as dedupId. Then the application can safely repeat a Publish
	// that has failed. Within the channel's dedupWindow, a topic accepts each UUID only
	// once, unless PoisonQueue or the requeuer has changed the metadata. With the publisher's
	// AutoCause, that also holds for a handler's later retries. Default: false.
	Deduplicate bool
}

// Marshal returns the Leat message.
func (m DefaultMarshaler) Marshal(topic string, msg *message.Message) (api.Message, error) {
	headers, err := headersOf(msg)
	if err != nil {
		return api.Message{}, err
	}
	out := api.Message{Headers: headers}
	if out.CausedBy, err = causesOf(msg.Metadata); err != nil {
		return api.Message{}, err
	}
	m.setPayload(&out, msg.Payload)
	if m.RoutingKey != nil {
		if out.RoutingKey, err = m.RoutingKey(topic, msg); err != nil {
			return api.Message{}, fmt.Errorf("choose the routing key: %w", err)
		}
	}
	if m.Deduplicate {
		out.DedupID = dedupID(msg, headers)
	}
	return out, setDelay(&out, msg.Metadata)
}

// setPayload stores the payload in out.Payload if it is JSON that can be embedded byte for byte, and otherwise in
// out.PayloadBase64.
func (m DefaultMarshaler) setPayload(out *api.Message, payload []byte) {
	content := api.NewContent(payload, m.ContentType, nil)
	out.ContentType = m.ContentType
	if out.Payload = content.Payload; out.Payload != nil {
		return
	}
	out.PayloadBase64 = payload
	if payload == nil {
		out.PayloadBase64 = []byte{} // nil would mean that there is no payload
	}
}

// Unmarshal returns the Watermill message.
func (DefaultMarshaler) Unmarshal(received Received) (*message.Message, error) {
	msg := message.NewMessage(received.MessageID.String(), received.Bytes())
	defer setCausesMetadata(msg.Metadata, received.CausedBy) // deferred, so that the causes override a header of the same name
	if len(received.Headers) == 0 {
		return msg, nil
	}
	var headers map[string]json.RawMessage
	if err := json.Unmarshal(received.Headers, &headers); err != nil {
		return nil, fmt.Errorf("read headers: %w", err)
	}
	for name, value := range headers {
		var text string
		if json.Unmarshal(value, &text) != nil { // null is ""
			text = string(value)
		}
		if name == UUIDHeader {
			msg.UUID = text
		} else {
			msg.Metadata[name] = text
		}
	}
	restoreBinaryMetadata(msg.Metadata)
	return msg, nil
}
