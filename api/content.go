package api

import (
	"encoding/json"

	"leat/eventstore/wire"
)

type (
	// Event is an event of the log.
	Event = wire.Event
	// Content is the part of a stored message that its publisher wrote.
	Content = wire.Content
)

// ContentJSON is the content type of a message whose publisher gave none.
const ContentJSON = wire.ContentJSON

// NewContent makes the content of a message. It puts the payload into the field that keeps its
// bytes: Payload for JSON, and PayloadBase64 for all other payloads.
func NewContent(payload []byte, contentType string, headers json.RawMessage) Content {
	return wire.NewContent(payload, contentType, headers)
}

// IsJSON reports whether a content type stands for JSON: application/json or a +json suffix,
// with or without parameters.
func IsJSON(contentType string) bool { return wire.IsJSON(contentType) }

// Marshal returns the JSON of a type of this package. Payloads keep their bytes.
func Marshal(v any) ([]byte, error) { return Append(nil, v) }

// Append is Marshal that appends to b.
func Append(b []byte, v any) ([]byte, error) { return wire.Append(b, v) }

func mustAppend(b []byte, v any) []byte { return wire.MustAppend(b, v) }
