package durable

import (
	"bytes"
	"context"
	"encoding/json"
	"encoding/json/jsontext"
	"unicode/utf8"

	"leat/api"
	"leat/api/internal/budget"
	"leat/api/internal/strict"
	"leat/commands"
	"leat/eventstore/domain"
	"leat/eventstore/literal"
)

// maxMessages limits the messages of a request, and of a response. It is higher than in Leat's own API, because the
// protocol's clients form batches by bytes alone.
const maxMessages = 100_000

// messagesOf returns the messages of a request's body. A stream of JSON has one for each element of an array, and all
// other streams have one for each request.
func messagesOf(r *Request, contentType string) ([]commands.Message, error) {
	if len(r.Body) == 0 {
		return nil, nil
	}
	if !isJSON(contentType) {
		return []commands.Message{{Payload: r.Body, ContentType: contentType}}, nil
	}
	refusal := invalidFieldError("", "The body must be JSON, because the stream has the content type %s.", contentType)
	body, err := literal.Text(r.Body)
	if err != nil {
		return nil, refusal
	}
	body = bytes.Trim(body, " \t\r\n")
	count := 0
	switch valid := eachElement(body, func([]byte) { count++ }); {
	case count > maxMessages:
		return nil, domain.NewError(domain.BatchTooLarge, "The request holds more than %d messages. Send several requests.", maxMessages)
	case !valid:
		return nil, refusal
	}
	if err := reserveMemory(r.Context(), count); err != nil {
		return nil, err
	}
	messages := make([]commands.Message, 0, count)
	eachElement(body, func(element []byte) {
		messages = append(messages, commands.Message{Payload: element, ContentType: contentType})
	})
	for i := range messages {
		if api.NewContent(messages[i].Payload, api.ContentJSON, nil).Payload == nil {
			return nil, refusal
		}
	}
	return messages, nil
}

// reserveMemory charges messages to the input budget. Appends take turns, because the protocol's JavaScript producer
// sends five at once, and gives up at the first 503.
func reserveMemory(ctx context.Context, messages int) error {
	account := budget.AccountOf(ctx)
	if account == nil {
		return nil
	}
	return budget.TakeInTurn(ctx, account, budget.Message*int64(messages))
}

// eachElement passes the elements of a JSON array to visit without copying, and any other body as one element. It
// reports whether an array is well-formed. It stops after maxMessages+1 elements, enough to show that there are too many.
func eachElement(body []byte, visit func(element []byte)) (valid bool) {
	if !bytes.HasPrefix(body, []byte("[")) {
		visit(body)
		return true
	}
	from := jsontext.NewDecoder(bytes.NewBuffer(body), strict.Any) // the decoder reads a Buffer in place
	_, err := from.ReadToken()
	for n := 0; err == nil && from.PeekKind() != jsontext.KindEndArray && n <= maxMessages; n++ {
		var value jsontext.Value
		if value, err = from.ReadValue(); err == nil {
			end := int(from.InputOffset())
			visit(body[end-len(value) : end])
		}
	}
	if err == nil {
		_, err = from.ReadToken()
	}
	return err == nil && int(from.InputOffset()) == len(body)
}

// bodyOf encodes messages as a response body: a JSON array, or their concatenated bytes.
func bodyOf(messages []*domain.StreamMessage, contentType string) (b []byte) {
	inArray := isJSON(contentType)
	if inArray {
		b = append(b, '[')
	}
	for i, m := range messages {
		b = appendPayload(b, m, inArray, i == 0)
	}
	if inArray {
		b = append(b, ']')
	}
	return b
}

// appendPayload appends a message to a response body, as an element of a JSON array or as plain bytes.
func appendPayload(b []byte, m *domain.StreamMessage, inArray, isFirst bool) []byte {
	if !inArray {
		return append(b, m.Payload...)
	}
	if !isFirst {
		b = append(b, ',')
	}
	return append(b, payloadAsJSON(m)...)
}

// payloadAsJSON returns a message as JSON. Other clients may have published non-JSON payloads: text becomes a string, binary
// data a base64 string, and an empty or erased payload null.
func payloadAsJSON(m *domain.StreamMessage) []byte {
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
