package tree

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"slices"
	"time"

	"golang.org/x/mod/sumdb/tlog"

	"leat/eventstore/domain"
	"leat/eventstore/wire"
)

// The fields that an erasure may rewrite, in their order in a leaf.
const (
	Payload = iota
	RoutingKey
	Headers
	Data
	ContentType
	FieldCount
)

// FieldNames has the names of the fields in the API.
var FieldNames = [FieldCount]string{"payload", "routingKey", "headers", "data", "contentType"}

// Values are the fields of an event; nil stands for an absent one.
type Values [FieldCount][]byte

// Commitments has a digest for each field; zeros stand for an absent one.
type Commitments [FieldCount]domain.Digest

const (
	leafVersion   = 1
	kindPublished = "message.published"
)

// ValuesOf returns the fields of an event. The defaults that the API fills in count as absent, as
// they are in the database.
func ValuesOf(e *wire.Event) (v Values) {
	if len(e.Bytes()) > 0 {
		v[Payload] = e.Bytes()
	}
	if e.RoutingKey != nil {
		v[RoutingKey] = append([]byte{}, *e.RoutingKey...)
	}
	if len(e.Headers) > 0 && (e.Kind != kindPublished || string(e.Headers) != "{}") {
		v[Headers] = e.Headers
	}
	if len(e.Data) > 0 {
		v[Data] = e.Data
	}
	if e.ContentType != "" && e.ContentType != wire.ContentJSON {
		v[ContentType] = []byte(e.ContentType)
	}
	return v
}

// Commit returns the SHA-256 of the salt followed by the value.
func Commit(salt Salt, value []byte) (d domain.Digest) {
	sum := sha256.New()
	sum.Write(salt[:])
	sum.Write(value)
	sum.Sum(d[:0])
	return d
}

// AppendLeaf appends the leaf of an event. eventstore/evidence/doc.go specifies it; released proofs depend on it.
func AppendLeaf(b []byte, e *wire.Event, c *Commitments) []byte {
	priority := e.Priority
	messages := e.Messages
	if e.Kind == kindPublished {
		if priority != nil && *priority == 0 {
			priority = nil
		}
		if len(messages) == 1 && messages[0] == domain.MessageID(e.Position) {
			messages = nil
		}
	}
	b = appendNumbers(append(b, leafVersion), int64(e.Position), e.At.UnixMicro(), int64(e.Delivery))
	for _, text := range []string{e.Kind, e.Channel, e.Actor} {
		b = append(appendCount(b, len(text)), text...)
	}
	b = appendOptional(appendOptional(b, e.Offset), priority)
	b = appendTime(appendTime(b, e.DueAt), e.ExpiresAt)
	b = appendNumbers(appendCount(b, len(messages)), messages...)
	b = appendNumbers(appendCount(b, len(e.Origins)), e.Origins...)
	b = appendCount(b, len(e.Ranges))
	for _, ends := range e.Ranges {
		b = appendNumbers(b, ends[:]...)
	}
	for i := range c {
		if c[i] == (domain.Digest{}) {
			b = append(b, 0)
		} else {
			b = append(append(b, 1), c[i][:]...)
		}
	}
	return b
}

// leafHash is tlog.RecordHash of the leaf, with a reusable buffer.
func leafHash(buffer *[]byte, e *wire.Event, c *Commitments) tlog.Hash {
	*buffer = AppendLeaf((*buffer)[:0], e, c)
	return tlog.RecordHash(*buffer)
}

func appendCount(b []byte, n int) []byte { return binary.BigEndian.AppendUint32(b, uint32(n)) }

func appendNumbers[T ~int64 | ~int](b []byte, numbers ...T) []byte {
	b = slices.Grow(b, 8*len(numbers))
	for _, n := range numbers {
		b = binary.BigEndian.AppendUint64(b, uint64(n))
	}
	return b
}

func appendOptional[T ~int64 | ~int](b []byte, n *T) []byte {
	if n == nil {
		return append(b, 0)
	}
	return appendNumbers(append(b, 1), *n)
}

func appendTime(b []byte, t *time.Time) []byte {
	if t == nil {
		return append(b, 0)
	}
	return appendNumbers(append(b, 1), t.UnixMicro())
}

// Into sets the payload, routing key, headers, data and content type of an event that lacks them. It is the inverse of
// ValuesOf.
func (v *Values) Into(e *wire.Event) {
	e.Headers = v[Headers]
	e.Data = v[Data]
	e.ContentType = string(v[ContentType])
	if v[RoutingKey] != nil {
		e.RoutingKey = new(string(v[RoutingKey]))
	}
	if e.Kind == kindPublished {
		e.Messages = []domain.MessageID{domain.MessageID(e.Position)}
		e.ContentType = cmp.Or(e.ContentType, wire.ContentJSON)
	}
	if v[Payload] != nil {
		e.Content = wire.NewContent(v[Payload], e.ContentType, e.Headers)
	}
}
