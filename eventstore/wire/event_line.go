package wire

import (
	"bytes"
	"encoding/base64"
	"encoding/json/jsontext"
	"strconv"
	"time"
)

// AppendLine appends the event as one line. A payload that contains line breaks is written in
// base64.
func (e Event) AppendLine(b []byte) []byte {
	if bytes.IndexByte(e.Payload, '\n') >= 0 || bytes.IndexByte(e.Payload, '\r') >= 0 {
		payload := []byte(e.Payload)
		e.Payload = nil
		e.PayloadBase64 = &payload
	}
	return append(e.appendJSON(b), '\n')
}

// appendEvents appends a list of events as a JSON array.
func appendEvents(b []byte, events []Event) []byte {
	b = append(b, '[')
	for i := range events {
		if i > 0 {
			b = append(b, ',')
		}
		b = events[i].appendJSON(b)
	}
	return append(b, ']')
}

// appendJSON writes what Append finds by reflection, which would take a large part of the time of an export.
func (e *Event) appendJSON(b []byte) []byte {
	b = appendNumber(b, `{"position":`, &e.Position)
	b = appendTime(b, `,"at":`, &e.At)
	b = appendText(b, `,"kind":`, &e.Kind)
	b = appendText(b, `,"channel":`, unlessZero(&e.Channel))
	b = appendText(b, `,"actor":`, unlessZero(&e.Actor))
	b = appendNumbers(b, `,"messageIds":[`, e.Messages)
	if len(e.Ranges) > 0 {
		b = MustAppend(append(b, `,"messageRanges":`...), e.Ranges)
	}
	b = appendNumbers(b, `,"originMessageIds":[`, e.Origins)
	b = appendNumber(b, `,"delivery":`, unlessZero(&e.Delivery))
	b = appendNumber(b, `,"offset":`, e.Offset)
	b = appendTime(b, `,"dueAt":`, e.DueAt)
	b = appendTime(b, `,"expiresAt":`, e.ExpiresAt)
	b = appendText(b, `,"routingKey":`, e.RoutingKey)
	b = appendNumber(b, `,"priority":`, e.Priority)
	b = appendRaw(b, `,"payload":`, e.Payload)
	if e.PayloadBase64 != nil {
		b = append(base64.StdEncoding.AppendEncode(append(b, `,"payloadBase64":"`...), *e.PayloadBase64), '"')
	}
	b = appendText(b, `,"contentType":`, unlessZero(&e.ContentType))
	b = appendRaw(b, `,"headers":`, e.Headers)
	b = appendRaw(b, `,"data":`, e.Data)
	return append(b, '}')
}

func unlessZero[T comparable](value *T) *T {
	var zero T
	if *value == zero {
		return nil
	}
	return value
}

// The following functions append a prefix and a value, or nothing if there is no value.

func appendNumber[T ~int | ~int64](b []byte, prefix string, n *T) []byte {
	if n == nil {
		return b
	}
	return strconv.AppendInt(append(b, prefix...), int64(*n), 10)
}

func appendNumbers[T ~int64](b []byte, prefix string, list []T) []byte {
	if len(list) == 0 {
		return b
	}
	for i := range list {
		b = appendNumber(b, prefix, &list[i])
		prefix = ","
	}
	return append(b, ']')
}

func appendTime(b []byte, prefix string, t *time.Time) []byte {
	if t == nil {
		return b
	}
	b = append(append(b, prefix...), '"')
	return append(t.AppendFormat(b, time.RFC3339Nano), '"')
}

func appendText(b []byte, prefix string, text *string) []byte {
	if text != nil {
		b, _ = jsontext.AppendQuote(append(b, prefix...), *text) // invalid UTF-8 is written as U+FFFD
	}
	return b
}

func appendRaw(b []byte, prefix string, value []byte) []byte {
	if len(value) == 0 {
		return b
	}
	return append(append(b, prefix...), value...)
}
