package wire

import (
	"bytes"
	"encoding/json"
	"encoding/json/jsontext"
	jsonv2 "encoding/json/v2"
	"mime"
	"slices"
	"strings"
	"unicode/utf8"
)

// ContentJSON is the content type of a message whose publisher gave none.
const ContentJSON = "application/json"

// Content is the part of a stored message that its publisher wrote.
type Content struct {
	Payload       json.RawMessage `json:"payload,omitempty" doc:"the published bytes, if they are a JSON value with a JSON content type"`
	PayloadBase64 *[]byte         `json:"payloadBase64,omitempty" doc:"the published bytes, if payload is absent or lacks their white space"`
	ContentType   string          `json:"contentType,omitempty"`
	Headers       json.RawMessage `json:"headers,omitempty"`
}

// NewContent makes the content of a message. It puts the payload into the field that keeps its
// bytes: Payload for JSON, and PayloadBase64 for all other payloads.
func NewContent(payload []byte, contentType string, headers json.RawMessage) Content {
	c := Content{ContentType: contentType, Headers: headers}
	if IsJSON(contentType) && isEmbeddableJSON(payload) {
		c.Payload = payload
	} else {
		c.PayloadBase64 = &payload
	}
	return c
}

// Bytes returns the payload as it was published.
func (c Content) Bytes() []byte {
	if c.PayloadBase64 != nil {
		return *c.PayloadBase64
	}
	return c.Payload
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

// isEmbeddableJSON reports whether the bytes stay the same inside another JSON document. A decoder
// drops white space around a value, and replaces bytes that are not UTF-8.
func isEmbeddableJSON(payload []byte) bool {
	return len(payload) > 0 && !isSpace(payload[0]) && !isSpace(payload[len(payload)-1]) &&
		Valid(payload) && fitsNestingLimit(payload)
}

// JSON encoders and decoders reject nesting deeper than maxDepth. Of that, envelopeNestingDepth levels are reserved for the
// document that embeds a payload.
const maxDepth, envelopeNestingDepth = 10_000, 16

// fitsNestingLimit reports whether a valid JSON payload can be embedded in a document without exceeding the nesting limit.
func fitsNestingLimit(payload []byte) bool {
	const most = maxDepth - envelopeNestingDepth
	if len(payload) <= 2*most || bytes.Count(payload, []byte("["))+bytes.Count(payload, []byte("{")) <= most {
		return true
	}
	return Valid(slices.Concat(bytes.Repeat([]byte("["), envelopeNestingDepth), payload, bytes.Repeat([]byte("]"), envelopeNestingDepth)))
}

func isSpace(c byte) bool { return c == ' ' || c == '\t' || c == '\r' || c == '\n' }

// Valid reports whether a payload is JSON in UTF-8.
func Valid(data []byte) bool { return utf8.Valid(data) && jsontext.Value(data).IsValid(Any) }

// Any has the options for JSON that is passed on without changes.
var Any = jsonv2.JoinOptions(jsontext.AllowDuplicateNames(true), jsontext.AllowInvalidUTF8(true))
