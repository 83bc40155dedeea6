package durable

import (
	"bytes"
	"encoding/json"
	"unicode/utf8"

	"github.com/go-json-experiment/json/jsontext"

	"leat/api"
	"leat/api/internal/strict"
	"leat/commands"
	"leat/eventstore"
	"leat/eventstore/literal"
)

// messagesOf returns the messages of a body. A stream of JSON has one for each element of an array, and all other
// streams have one for each request.
func messagesOf(body []byte, contentType string) ([]commands.Message, error) {
	if len(body) == 0 {
		return nil, nil
	}
	if !isJSON(contentType) {
		return []commands.Message{{Payload: body, ContentType: contentType}}, nil
	}
	refusal := invalidFieldError("", "The body must be JSON, because the stream has the content type %s.", contentType)
	body = bytes.Trim(literal.Text(body), " \t\r\n")
	elements := []json.RawMessage{body}
	if bytes.HasPrefix(body, []byte("[")) {
		var ok bool
		if elements, ok = elementsOf(body); len(elements) > strict.MaxMessages {
			return nil, strict.ErrTooManyMessages
		} else if !ok {
			return nil, refusal
		}
	}
	messages := make([]commands.Message, len(elements))
	for i, element := range elements {
		if api.NewContent(element, api.ContentJSON, nil).Payload == nil {
			return nil, refusal
		}
		messages[i] = commands.Message{Payload: element, ContentType: contentType}
	}
	return messages, nil
}

// elementsOf splits a JSON array into its elements without copying. It stops after strict.MaxMessages+1 elements,
// enough to show that there are too many.
func elementsOf(array []byte) (elements []json.RawMessage, ok bool) {
	from := jsontext.NewDecoder(bytes.NewReader(array), strict.Any)
	_, err := from.ReadToken()
	for err == nil && from.PeekKind() != jsontext.KindEndArray && len(elements) <= strict.MaxMessages {
		var value jsontext.Value
		if value, err = from.ReadValue(); err == nil {
			end := int(from.InputOffset())
			elements = append(elements, array[end-len(value):end])
		}
	}
	if err == nil {
		_, err = from.ReadToken()
	}
	return elements, err == nil && int(from.InputOffset()) == len(array)
}

// bodyOf encodes messages as a response body: a JSON array, or their concatenated bytes.
func bodyOf(messages []*eventstore.StreamMessage, contentType string) (b []byte) {
	if !isJSON(contentType) {
		for _, m := range messages {
			b = append(b, m.Payload...)
		}
		return b
	}
	b = append(b, '[')
	for i, m := range messages {
		if i > 0 {
			b = append(b, ',')
		}
		b = append(b, payloadAsJSON(m)...)
	}
	return append(b, ']')
}

// payloadAsJSON returns a message as JSON. Other clients may have published non-JSON payloads: text becomes a string, binary
// data a base64 string, and an empty or erased payload null.
func payloadAsJSON(m *eventstore.StreamMessage) []byte {
	var value any
	switch content := api.ResponseContent(m.Payload, m.ContentType, nil); {
	case content.Payload != nil:
		return content.Payload
	case len(m.Payload) == 0:
	case utf8.Valid(m.Payload):
		value = string(m.Payload)
	default:
		value = m.Payload
	}
	text, _ := json.Marshal(value) // marshaling a string cannot fail
	return text
}
