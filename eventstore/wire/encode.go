package wire

import (
	"bytes"
	"encoding/base64"
	stdjson "encoding/json"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"slices"
	"sync"
)

// Append appends the JSON of v to b. Raw values keep their bytes, and maps are sorted by key.
func Append(b []byte, v any) ([]byte, error) {
	e := encoders.Get().(*encoder) // the pool has only encoders
	defer func() {
		clear(e.raws) // or the pool would keep the payloads in memory
		if e.text.Cap() <= maxPooledBufferBytes {
			encoders.Put(e)
		}
	}()
	e.text.Reset()
	e.raws = e.raws[:0]
	if err := json.MarshalWrite(&e.text, v, e.options); err != nil {
		return nil, err
	}
	text := e.text.Bytes()
	size := len(text)
	for _, r := range e.raws {
		size += r.size()
	}
	b = slices.Grow(b, size)
	begin := 0
	for _, r := range e.raws {
		b = r.appendTo(append(b, text[begin:r.placeholderOffset]...))
		begin = r.placeholderOffset + len("null")
	}
	return append(b, text[begin:]...), nil
}

// MustAppend appends the JSON of v to b, and panics on error. Use it only for types that can always be encoded.
func MustAppend(b []byte, v any) []byte {
	b, err := Append(b, v)
	if err != nil {
		panic(err)
	}
	return b
}

// encoder writes null in place of each raw value, and replaces the nulls at the end. The JSON
// library would drop the white space in raw values. Lists of events take the same way, because appendEvents is faster,
// and so do binary payloads, which would otherwise be copied through two more buffers.
type encoder struct {
	text    bytes.Buffer
	raws    []rawValue
	options json.Options
}

// rawValue is JSON text, bytes to write in base64, or else a list of events.
type rawValue struct {
	placeholderOffset int // byte offset of the raw value's null placeholder in the output
	value             []byte
	binary            []byte
	events            []Event
}

// size returns about how many bytes appendTo writes.
func (r *rawValue) size() int {
	size := len(r.value) + base64.StdEncoding.EncodedLen(len(r.binary)) + typicalEventBytes*len(r.events)
	for i := range r.events {
		e := &r.events[i]
		size += len(e.Payload) + len(e.Headers) + len(e.Data)
		if e.PayloadBase64 != nil {
			size += base64.StdEncoding.EncodedLen(len(*e.PayloadBase64))
		}
	}
	return size
}

func (r *rawValue) appendTo(b []byte) []byte {
	switch {
	case len(r.value) > 0:
		return append(b, r.value...)
	case len(r.binary) > 0:
		return append(base64.StdEncoding.AppendEncode(append(b, '"'), r.binary), '"')
	default:
		return appendEvents(b, r.events)
	}
}

// typicalEventBytes sizes the output, so that it rarely has to grow.
const typicalEventBytes = 256

// maxPooledBufferBytes is the capacity of the largest buffer that returns to the pool.
const maxPooledBufferBytes = 512 << 10

var encoders = sync.Pool{New: func() any {
	e := &encoder{}
	raw := func(to *jsontext.Encoder, value stdjson.RawMessage) error {
		err := to.WriteToken(jsontext.Null)
		if len(value) > 0 {
			e.raws = append(e.raws, rawValue{placeholderOffset: int(to.OutputOffset()) - len("null"), value: value})
		}
		return err
	}
	binary := func(to *jsontext.Encoder, value []byte) error {
		if len(value) == 0 {
			return to.WriteToken(jsontext.String(""))
		}
		err := to.WriteToken(jsontext.Null)
		e.raws = append(e.raws, rawValue{placeholderOffset: int(to.OutputOffset()) - len("null"), binary: value})
		return err
	}
	events := func(to *jsontext.Encoder, list []Event) error {
		err := to.WriteToken(jsontext.Null)
		e.raws = append(e.raws, rawValue{placeholderOffset: int(to.OutputOffset()) - len("null"), events: list})
		return err
	}
	e.options = json.JoinOptions(
		jsontext.AllowInvalidUTF8(true), // invalid UTF-8 is written as U+FFFD instead of causing an error
		stdjson.OmitEmptyWithLegacySemantics(true),
		json.Deterministic(true),
		json.WithMarshalers(json.JoinMarshalers(json.MarshalToFunc(raw), json.MarshalToFunc(binary), json.MarshalToFunc(events))),
	)
	return e
}}
