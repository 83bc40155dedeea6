package spec

import (
	"cmp"
	"encoding/json"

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
		field, rule = "payloadBase64", "and payload cannot be given together"
	case payload != nil:
		return payload, contentType, nil
	case payloadBase64 != nil:
		return payloadBase64, cmp.Or(contentType, ContentBytes), nil
	default:
		field, rule = "payload", "is missing: give payload for JSON, or payloadBase64 for any bytes"
	}
	return nil, "", &domain.Error{Code: domain.InvalidField, Field: field, Message: rule, Index: -1}
}
