package spec

import (
	"cmp"
	"encoding/json"
	"mime"
	"strings"
	"unicode/utf8"

	"github.com/go-json-experiment/json/jsontext"

	"leat/eventstore"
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
	return nil, "", &eventstore.Error{Code: eventstore.InvalidField, Field: field, Message: rule, Index: -1}
}

// IsJSON reports whether a content type stands for JSON: application/json or a +json suffix,
// with or without parameters.
func IsJSON(contentType string) bool {
	if contentType == ContentJSON || contentType == "" {
		return true
	}
	media, _, err := mime.ParseMediaType(contentType)
	return err == nil && (media == ContentJSON || strings.HasSuffix(media, "+json"))
}

// Embeddable reports whether the bytes stay the same inside another JSON document. A decoder
// drops white space around a value, and replaces bytes that are not UTF-8.
func Embeddable(payload []byte, contentType string) bool {
	return IsJSON(contentType) && len(payload) > 0 && !isSpace(payload[0]) && !isSpace(payload[len(payload)-1]) &&
		utf8.Valid(payload) && jsontext.Value(payload).IsValid(jsontext.AllowDuplicateNames(true), jsontext.AllowInvalidUTF8(true))
}

func isSpace(c byte) bool { return c == ' ' || c == '\t' || c == '\r' || c == '\n' }
