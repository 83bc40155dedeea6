package codec

import (
	"bytes"
	"slices"
	"time"

	"github.com/go-json-experiment/json"
	"github.com/go-json-experiment/json/jsontext"

	"leat/eventstore/domain"
	"leat/eventstore/wire"
)

// lineDecoder decodes events as json.Unmarshal does. Every new file is read back, so it saves the reflection for lines that
// have the members in the order of wire.Event.AppendLine. The JSON library reads all values but plain numbers and strings.
type lineDecoder struct {
	rest    []byte // nil once the line has turned out to be unusual
	input   bytes.Buffer
	decoder jsontext.Decoder
}

func (d *lineDecoder) decode(line []byte) (*wire.Event, error) {
	e := &wire.Event{}
	if d.decodeInOrder(line, e) {
		return e, nil
	}
	*e = wire.Event{}
	return e, json.Unmarshal(line, e, AnyPayload)
}

func (d *lineDecoder) decodeInOrder(line []byte, e *wire.Event) bool {
	d.rest = line
	if !d.skip(`{"position":`) {
		return false
	}
	e.Position = domain.Position(d.number())
	if d.skip(`,"at":`) {
		e.At = d.time()
	}
	e.Kind = d.textMember(`,"kind":`)
	e.Channel = d.textMember(`,"channel":`)
	e.Actor = d.textMember(`,"actor":`)
	e.Messages = d.idsMember(`,"messageIds":[`)
	e.Origins = d.idsMember(`,"originMessageIds":[`)
	if d.skip(`,"delivery":`) {
		e.Delivery = domain.Position(d.number())
	}
	if d.skip(`,"offset":`) {
		e.Offset = new(domain.Offset(d.number()))
	}
	if d.skip(`,"dueAt":`) {
		e.DueAt = new(d.time())
	}
	if d.skip(`,"expiresAt":`) {
		e.ExpiresAt = new(d.time())
	}
	if d.skip(`,"routingKey":`) {
		e.RoutingKey = new(string(d.text()))
	}
	if d.skip(`,"priority":`) {
		e.Priority = new(int(d.number()))
	}
	e.Payload = d.rawMember(`,"payload":`)
	if d.skip(`,"payloadBase64":`) {
		d.finishValue(json.UnmarshalDecode(d.beginValue(), &e.PayloadBase64))
	}
	e.ContentType = d.textMember(`,"contentType":`)
	e.Headers = d.rawMember(`,"headers":`)
	e.Data = d.rawMember(`,"data":`)
	return string(d.rest) == "}"
}

func (d *lineDecoder) skip(prefix string) (found bool) {
	d.rest, found = bytes.CutPrefix(d.rest, []byte(prefix))
	return found
}

func (d *lineDecoder) number() (n int64) {
	const maxDigits = 18 // these cannot overflow
	i := 0
	for ; i < min(len(d.rest), maxDigits) && d.rest[i] >= '0' && d.rest[i] <= '9' && (i == 0 || n > 0); i++ {
		n = 10*n + int64(d.rest[i]-'0')
	}
	d.rest = d.rest[i:]
	if i == 0 {
		d.rest = nil
	}
	return n
}

// text reads a string of printable ASCII without escapes.
func (d *lineDecoder) text() (text []byte) {
	opened := d.skip(`"`)
	text, d.rest, _ = bytes.Cut(d.rest, []byte(`"`))
	if !opened || slices.ContainsFunc(text, func(c byte) bool { return c < ' ' || c > '~' || c == '\\' }) {
		d.rest = nil
	}
	return text
}

func (d *lineDecoder) time() (t time.Time) {
	var canonical [len(time.RFC3339Nano)]byte
	if text := d.text(); t.UnmarshalText(text) != nil || !bytes.Equal(text, t.UTC().AppendFormat(canonical[:0], time.RFC3339Nano)) {
		d.rest = nil
	}
	return t
}

func (d *lineDecoder) textMember(prefix string) string {
	if !d.skip(prefix) {
		return ""
	}
	return string(d.text())
}

func (d *lineDecoder) idsMember(prefix string) (ids []domain.MessageID) {
	for ; d.skip(prefix); prefix = "," {
		ids = append(ids, domain.MessageID(d.number()))
	}
	if ids != nil && !d.skip("]") {
		d.rest = nil
	}
	return ids
}

func (d *lineDecoder) rawMember(prefix string) []byte {
	if !d.skip(prefix) {
		return nil
	}
	value, err := d.beginValue().ReadValue()
	d.finishValue(err)
	return bytes.Clone(value)
}

// beginValue returns a decoder for the rest of the line. It reads a bytes.Buffer in place.
func (d *lineDecoder) beginValue() *jsontext.Decoder {
	d.input = *bytes.NewBuffer(d.rest)
	d.decoder.Reset(&d.input, AnyPayload)
	return &d.decoder
}

func (d *lineDecoder) finishValue(err error) {
	d.rest = d.rest[d.decoder.InputOffset():]
	if err != nil {
		d.rest = nil
	}
}
