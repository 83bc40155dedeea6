package spec

import (
	"bytes"
	"cmp"
	"encoding/json"

	"github.com/go-json-experiment/json/jsontext"

	"leat/eventstore/domain"
)

// Default content types of the fields payload and payloadBase64.
const (
	ContentJSON  = "application/json"
	ContentBytes = "application/octet-stream"
)

// Payload returns the bytes and the content type of a message that has either payload or payloadBase64.
// The content type stays "" for the default, JSON.
func Payload(payload json.RawMessage, payloadBase64 []byte, contentType string) ([]byte, string, error) {
	var field, rule string
	switch {
	case payload != nil && payloadBase64 != nil:
		if sameValue(payload, payloadBase64) { // a client that forwards a received message may send both fields
			return payloadBase64, contentType, nil
		}
		field, rule = "payloadBase64", "and payload cannot be given together, unless they have the same JSON"
	case payload != nil:
		return payload, contentType, nil
	case payloadBase64 != nil:
		return payloadBase64, cmp.Or(contentType, ContentBytes), nil
	default:
		field, rule = "payload", "is missing: give payload for JSON, or payloadBase64 for any bytes"
	}
	return nil, "", &domain.Error{Code: domain.InvalidField, Field: field, Message: rule, Index: -1}
}

// sameValue reports whether two texts are the same JSON, even if one has been through a parser that has only floats.
func sameValue(a, b []byte) bool {
	x, y := jsontext.Value(a).Clone(), jsontext.Value(b).Clone()
	duplicates := jsontext.AllowDuplicateNames(true)
	return x.Canonicalize(duplicates) == nil && y.Canonicalize(duplicates) == nil && bytes.Equal(x, y)
}
