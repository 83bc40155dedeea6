package client

import (
	"bytes"
	"encoding/base64"
	"encoding/json/v2"
	"net/http"
	"slices"
	"strconv"

	"leat/api"
	"leat/eventstore/domain"
	"leat/eventstore/wire"
)

// decodeMessages decodes a MessagesFrame, the most frequent kind of frame. It has a fast path for the JSON layout that
// the server normally writes, and falls back to encoding/json, which takes three times as long. The returned messages
// share memory with data.
func decodeMessages(data []byte) (api.MessagesFrame, error) {
	s := fastJSONScanner{rest: data}
	if frame, ok := s.readMessagesFrame(); ok {
		return frame, nil
	}
	return decodeFrame[api.MessagesFrame](data)
}

// decodeKeyPage is decodeMessages for the page of a key, with which each command on an entity begins.
func decodeKeyPage(data []byte) (api.KeyPage, error) {
	s := fastJSONScanner{rest: data}
	if page, ok := s.readKeyPage(); ok {
		return page, nil
	}
	var page api.KeyPage
	err := json.Unmarshal(data, &page, wire.Any)
	return page, err
}

// maxPreallocation limits the memory that a response's Content-Length can reserve.
const maxPreallocation = 8 << 20

// decodeResponse decodes the JSON body of a response into reply.
func decodeResponse(response *http.Response, reply any) error {
	page, ok := reply.(*api.KeyPage)
	if !ok {
		return json.UnmarshalRead(response.Body, reply, wire.Any)
	}
	body := bytes.NewBuffer(make([]byte, 0, min(response.ContentLength, maxPreallocation)+bytes.MinRead))
	_, err := body.ReadFrom(response.Body)
	if err == nil {
		*page, err = decodeKeyPage(body.Bytes())
	}
	return err
}

// fastJSONScanner is a fast parser for JSON with a fixed, known layout. It fails on any other layout.
type fastJSONScanner struct{ rest []byte }

func (s *fastJSONScanner) readMessagesFrame() (frame api.MessagesFrame, ok bool) {
	frame.Type = api.FrameMessages
	if frame.Messages, ok = s.readMessages(`{"type":"messages","messages":[`); !ok {
		return frame, false
	}
	next, ok := s.readNumber(`,"next":`)
	frame.Next = domain.Offset(next)
	return frame, ok && string(s.rest) == `}`
}

// readKeyPage reads the page of a key that has no gaps.
func (s *fastJSONScanner) readKeyPage() (page api.KeyPage, ok bool) {
	if page.Version, ok = s.readNumber(`{"version":`); ok {
		page.First, ok = s.readNumber(`,"first":`)
	}
	if ok {
		page.Messages, ok = s.readMessages(`,"messages":[`)
	}
	if ok && s.skipLiteral(`,"next":`) {
		page.Next, ok = s.readNumber("")
	}
	if ok && s.skipLiteral(`,"basis":`) {
		var basis []byte
		basis, ok = s.readString(`"`)
		page.Basis = string(basis)
		page.SnapshotValid = s.skipLiteral(`,"snapshotValid":true`)
	}
	return page, ok && string(s.rest) == "}\n"
}

func (s *fastJSONScanner) readMessages(before string) (list []api.StreamMessage, ok bool) {
	if !s.skipLiteral(before) {
		return nil, false
	}
	list = []api.StreamMessage{}
	began := len(s.rest)
	for n := 0; !s.skipLiteral(`]`); n++ {
		if n > 0 && !s.skipLiteral(`,`) {
			return nil, false
		}
		if n == 1 { // estimate the count from the first message's size
			list = slices.Grow(list, len(s.rest)/(began-len(s.rest))+1)
		}
		if list = append(list, api.StreamMessage{}); !s.readMessage(&list[n]) {
			return nil, false
		}
	}
	return list, true
}

func (s *fastJSONScanner) readMessage(m *api.StreamMessage) bool {
	first := `{"offset":`
	if lease, ok := s.readString(`{"lease":"`); ok {
		if m.Lease.UnmarshalText(lease) != nil {
			return false
		}
		first = `,"offset":`
	}
	offset, ok1 := s.readNumber(first)
	id, ok2 := s.readNumber(`,"messageId":`)
	origin, ok3 := s.readNumber(`,"originMessageId":`)
	key, ok4 := s.readString(`,"routingKey":"`)
	if !ok1 || !ok2 || !ok3 || !ok4 {
		return false
	}
	m.Offset = domain.Offset(offset)
	m.MessageID = domain.MessageID(id)
	m.OriginMessageID = domain.MessageID(origin)
	m.RoutingKey = string(key)
	if s.skipLiteral(`,"payload":`) {
		if m.Payload, ok1 = s.readRawValue(); !ok1 {
			return false
		}
	}
	if text, ok := s.readString(`,"payloadBase64":"`); ok {
		payload, err := base64.StdEncoding.AppendDecode([]byte{}, text)
		if err != nil {
			return false
		}
		m.PayloadBase64 = &payload
	}
	if contentType, ok := s.readString(`,"contentType":"`); ok {
		m.ContentType = internContentType(contentType)
	}
	if s.skipLiteral(`,"headers":`) {
		if m.Headers, ok1 = s.readRawValue(); !ok1 {
			return false
		}
	}
	at, ok := s.readString(`,"publishedAt":"`)
	if ok && bytes.HasPrefix(s.rest, []byte(`,"v`)) {
		m.Version, ok = s.readNumber(`,"version":`)
	}
	if ok && bytes.HasPrefix(s.rest, []byte(",")) {
		m.CausedBy, ok = s.readCauseIDs()
	}
	if !ok || !s.skipLiteral(`}`) {
		return false
	}
	return m.PublishedAt.UnmarshalText(at) == nil
}

func (s *fastJSONScanner) readCauseIDs() (ids []domain.MessageID, ok bool) {
	for before := `,"causedBy":[`; ; before = `,` {
		id, ok := s.readNumber(before)
		if !ok {
			return nil, false
		}
		ids = append(ids, domain.MessageID(id))
		if s.skipLiteral(`]`) {
			return ids, true
		}
	}
}

// internContentType converts a content type to a string, without allocating in the most common case, JSON.
func internContentType(text []byte) string {
	if string(text) == api.ContentJSON {
		return api.ContentJSON
	}
	return string(text)
}

func (s *fastJSONScanner) skipLiteral(text string) bool {
	if len(s.rest) < len(text) || string(s.rest[:len(text)]) != text {
		return false
	}
	s.rest = s.rest[len(text):]
	return true
}

func (s *fastJSONScanner) readNumber(before string) (int64, bool) {
	if !s.skipLiteral(before) {
		return 0, false
	}
	n := 0
	for n < len(s.rest) && (s.rest[n] == '-' || (s.rest[n] >= '0' && s.rest[n] <= '9')) {
		n++
	}
	number, err := strconv.ParseInt(string(s.rest[:n]), 10, 64)
	s.rest = s.rest[n:]
	return number, err == nil
}

// readString reads a string without escapes, after its opening quote.
func (s *fastJSONScanner) readString(before string) ([]byte, bool) {
	if !s.skipLiteral(before) {
		return nil, false
	}
	end := bytes.IndexByte(s.rest, '"')
	if end < 0 || bytes.IndexByte(s.rest[:end], '\\') >= 0 {
		return nil, false
	}
	text := s.rest[:end]
	s.rest = s.rest[end+1:]
	return text, true
}

// readRawValue reads any JSON value. It does not validate the value, because the server has done
// so.
func (s *fastJSONScanner) readRawValue() ([]byte, bool) {
	depth := 0
	for i := 0; i < len(s.rest); i++ {
		switch s.rest[i] {
		case '"':
			end := closingQuoteIndex(s.rest[i+1:])
			if end < 0 {
				return nil, false
			}
			i += 1 + end
		case '{', '[':
			depth++
			continue
		case '}', ']':
			depth--
		case ',':
			if depth == 0 { // end of a number or literal
				return s.readBytes(i)
			}
			continue
		default:
			continue
		}
		if depth == 0 {
			return s.readBytes(i + 1)
		}
		if depth < 0 {
			return s.readBytes(i)
		}
	}
	return nil, false
}

func (s *fastJSONScanner) readBytes(n int) ([]byte, bool) {
	value := s.rest[:n:n]
	s.rest = s.rest[n:]
	return value, n > 0
}

// closingQuoteIndex returns the index of the closing quote, or -1.
func closingQuoteIndex(text []byte) int {
	for from := 0; ; {
		end := bytes.IndexByte(text[from:], '"')
		if end < 0 {
			return -1
		}
		end += from
		escapes := 0
		for escapes < end && text[end-1-escapes] == '\\' {
			escapes++
		}
		if escapes%2 == 0 {
			return end
		}
		from = end + 1
	}
}
