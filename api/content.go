package api

import (
	"bytes"
	"encoding/json"

	"leat/eventstore/wire"
)

// Event is an event of the log.
//
// Fields:
//
//	Position   domain.Position       `json:"position"`
//	At         time.Time             `json:"at"`
//	Kind       string                `json:"kind"`
//	Channel    string                `json:"channel,omitempty"`
//	Actor      string                `json:"actor,omitempty"`
//	Messages   []domain.MessageID    // ids of the event's messages; the id of a published message is the position of its event
//	Ranges     [][2]domain.MessageID // pairs of a first and a last message id, instead of messageIds if there are very many
//	Origins    []domain.MessageID    // origins of the messages, if they differ from messageIds
//	Delivery   domain.Position       `json:"delivery,omitempty"`
//	Offset     *domain.Offset        // offset of the message in a stream; for a batch of copies, offset of the first copy
//	DueAt      *time.Time            // the message is not delivered before this time; for a delivery, the end of the lease
//	ExpiresAt  *time.Time            `json:"expiresAt,omitempty"`
//	RoutingKey *string               `json:"routingKey,omitempty"`
//	Priority   *int                  `json:"priority,omitempty"`
//	Content
//	Data json.RawMessage // further data, which depends on the kind of event
//
// Methods:
//
//	// AppendLine appends the event as one line. A payload that contains line breaks is written in
//	// base64.
//	AppendLine(b []byte) []byte
type Event = wire.Event

// Content is the part of a stored message that its publisher wrote.
//
// Fields:
//
//	Payload       json.RawMessage // the published bytes, if they are a JSON value with a JSON content type
//	PayloadBase64 *[]byte         // the published bytes, if payload is absent or lacks their white space
//	ContentType   string          `json:"contentType,omitempty"`
//	Headers       json.RawMessage `json:"headers,omitempty"`
//
// Methods:
//
//	// Bytes returns the payload as it was published.
//	Bytes() []byte
type Content = wire.Content

// ContentJSON is the content type of a message whose publisher gave none.
const ContentJSON = wire.ContentJSON

// NewContent makes the content of a message. It puts the payload into the field that keeps its
// bytes: Payload for JSON, and PayloadBase64 for all other payloads.
func NewContent(payload []byte, contentType string, headers json.RawMessage) Content {
	return wire.NewContent(payload, contentType, headers)
}

// maxDualEncodedBytes is the largest payload that a response sends in both Payload and PayloadBase64. Larger ones are sent
// once, so that they still fit into a WebSocket frame.
const maxDualEncodedBytes = 1 << 20

// ResponseContent encodes a message's payload and headers for a response. Unlike NewContent, it sets both payload
// fields for JSON of up to 1 MiB with surrounding white space, such as a trailing newline: PayloadBase64 has the exact
// bytes, and Payload the compacted value.
func ResponseContent(payload []byte, contentType string, headers json.RawMessage) Content {
	c := NewContent(payload, contentType, headers)
	if c.Payload == nil && len(bytes.TrimSpace(payload)) < len(payload) && IsJSON(contentType) {
		c.Payload = compactPayload(payload)
	}
	return c
}

// SingleLineContent returns the content in a form whose JSON has no line breaks. If Payload has any, its bytes move to
// PayloadBase64. Up to 1 MiB, Payload then has the compacted value.
func SingleLineContent(c Content) Content {
	if isSingleLine(c.Payload) {
		return c
	}
	exact := c.Bytes()
	c.PayloadBase64 = &exact
	c.Payload = compactPayload(exact)
	return c
}

// compactPayload returns the value to send beside a payload's exact bytes. It is nil if they are too many, or not JSON.
func compactPayload(payload []byte) json.RawMessage {
	var value bytes.Buffer
	if len(payload) > maxDualEncodedBytes || json.Compact(&value, payload) != nil {
		return nil
	}
	return NewContent(value.Bytes(), ContentJSON, nil).Payload
}

// IsJSON reports whether a content type stands for JSON: application/json or a +json suffix,
// with or without parameters.
func IsJSON(contentType string) bool { return wire.IsJSON(contentType) }

// Marshal returns the JSON of a type of this package. Payloads keep their bytes.
func Marshal(v any) ([]byte, error) { return Append(nil, v) }

// Append appends the JSON encoding of v, a type of this package, to b. Payloads are preserved byte for byte.
func Append(b []byte, v any) ([]byte, error) { return wire.Append(b, v) }
