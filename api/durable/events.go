package durable

import (
	"bytes"
	"encoding/base64"
	"strings"

	"leat/api"
	"leat/eventstore/domain"
)

// controlEvent is the SSE event that follows each data event.
type controlEvent struct {
	Next     string `json:"streamNextOffset"`
	Cursor   string `json:"streamCursor,omitempty"`
	UpToDate bool   `json:"upToDate,omitempty"`
	Closed   bool   `json:"streamClosed,omitempty"`
}

func appendControlEvent(b []byte, c *controlEvent) []byte {
	if c.Closed {
		c.Cursor = "" // the client will not reconnect
	}
	text, err := api.Marshal(c)
	if err != nil {
		panic(err) // marshaling this struct cannot fail
	}
	return appendEvent(b, "control", text)
}

// isText reports whether SSE events can carry this content type without base64.
func isText(contentType string) bool {
	return isJSON(contentType) || strings.HasPrefix(mediaTypeOf(contentType), "text/")
}

func appendDataEvent(b []byte, messages []*domain.StreamMessage, contentType string) []byte {
	body := bodyOf(messages, contentType)
	if !isText(contentType) {
		body = base64.StdEncoding.AppendEncode(nil, body)
	}
	return appendEvent(b, "data", body)
}

var newlineNormalizer = strings.NewReplacer("\r\n", "\n", "\r", "\n")

// appendEvent writes an event. A line of its data may end with CR, LF or both, and the client gets LF.
func appendEvent(b []byte, kind string, data []byte) []byte {
	b = append(b, "event: "...)
	b = append(b, kind...)
	if bytes.IndexByte(data, '\r') >= 0 {
		data = []byte(newlineNormalizer.Replace(string(data)))
	}
	for line := range bytes.SplitSeq(data, []byte("\n")) {
		b = append(b, "\ndata:"...)
		if bytes.HasPrefix(line, []byte(" ")) {
			b = append(b, ' ') // add a space, because SSE clients strip the first one
		}
		b = append(b, line...)
	}
	return append(b, "\n\n"...)
}
