package client

import (
	"bytes"
	"encoding/json"
	"encoding/json/jsontext"
	jsonv2 "encoding/json/v2"
	"errors"
	"fmt"
	"io"
	"unicode/utf8"

	"leat/api"
	"leat/eventstore/wire"
)

// stringPayloadHeader marks a payload that was a string, although its content type is not JSON.
const stringPayloadHeader = "leat-text"

// Encode returns a message with a value as its payload. A []byte is stored as it is, and so is a string if the
// content type is not JSON. Anything else becomes JSON, as with encoding/json, except that HTML is not escaped, and
// invalid UTF-8 is an error. An empty content type is the default.
func Encode(value any, contentType string) (api.Message, error) {
	m := api.Message{ContentType: contentType}
	if data, ok := value.([]byte); ok {
		m.PayloadBase64 = append([]byte{}, data...) // never nil, which would mean a missing payload
		return m, nil
	}
	if text, ok := value.(string); ok && !api.IsJSON(contentType) {
		if !utf8.ValidString(text) {
			return api.Message{}, errors.New("encode payload: the text is not UTF-8")
		}
		m.PayloadBase64 = append([]byte{}, text...)
		m.Headers = []byte(`{"` + stringPayloadHeader + `":true}`)
		return m, nil
	}
	data, err := jsonv2.Marshal(value, payloadOptions)
	if err != nil {
		return api.Message{}, fmt.Errorf("encode payload: %w", err)
	}
	m.Payload = data
	return m, nil
}

// payloadOptions are those of encoding/json, which Decode uses, with the two exceptions that Encode names.
var payloadOptions = jsonv2.JoinOptions(json.DefaultOptionsV1(), jsontext.EscapeForHTML(false), jsontext.AllowInvalidUTF8(false))

// Decode unmarshals a message's payload into the given pointer, reversing Encode. A *[]byte receives the raw payload. A
// *any receives a string, bytes, or a JSON value whose numbers are json.Number. If a handler returns Decode's error,
// the failure gets the error class PayloadError. To make the message a dead letter without retries, pass the error to
// DeadLetter, as [Typed] does for you:
//
//	var order Order
//	if err := client.Decode(d.Content, &order); err != nil {
//		return client.DeadLetter(err)
//	}
func Decode(content api.Content, into any) error {
	raw := content.Bytes()
	text := bytes.TrimPrefix(raw, []byte("\uFEFF"))
	isJSON := api.IsJSON(content.ContentType)
	switch target := into.(type) {
	case *[]byte:
		*target = raw
		return nil
	case *string:
		if !isJSON && utf8.Valid(raw) {
			*target = string(raw)
			return nil
		}
	case *any:
		if !isJSON || !wire.Valid(text) {
			*target = raw
			if headerOf(content, stringPayloadHeader) != nil && utf8.Valid(raw) {
				*target = string(raw)
			}
			return nil
		}
	}
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.UseNumber()
	err := decoder.Decode(into)
	if _, end := decoder.Token(); err == nil && !errors.Is(end, io.EOF) {
		err = errors.New("more follows after the JSON value")
	}
	if err != nil {
		return WithClass(payloadErrorClass, fmt.Errorf("decode payload: %w", err))
	}
	return nil
}

const payloadErrorClass = "PayloadError"

// isPayloadError reports whether err comes from Decode.
func isPayloadError(err error) bool { return toNackError(err).Class == payloadErrorClass }

// headerOf returns a header of a message, or nil.
func headerOf(content api.Content, name string) (value any) {
	var headers map[string]json.RawMessage
	if json.Unmarshal(content.Headers, &headers) != nil || json.Unmarshal(headers[name], &value) != nil {
		return nil
	}
	return value
}

// withHeaders returns a copy of a JSON object of headers, with the additional headers merged in.
func withHeaders(given json.RawMessage, more map[string]string) (json.RawMessage, error) {
	var own map[string]json.RawMessage
	if len(given) > 0 {
		if err := json.Unmarshal(given, &own); err != nil {
			return nil, fmt.Errorf("headers are not a JSON object: %w", err)
		}
	}
	all := map[string]any{}
	for name, value := range own {
		all[name] = value
	}
	for name, value := range more {
		all[name] = value
	}
	return json.Marshal(all)
}
