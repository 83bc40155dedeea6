package eventstore

import (
	"encoding/binary"
	"time"

	"leat/eventstore/domain"
	"leat/eventstore/wire"
)

// postgresEpoch is 2000-01-01, in Unix microseconds.
const postgresEpoch = 946_684_800_000_000

// rowEvent decodes a database row of canonicalColumns into the API's form of an event. Each decode overwrites the
// previous result, which also aliases the row's bytes.
type rowEvent struct {
	wire.Event
	channel domain.ChannelID

	offset           domain.Offset
	priority         int
	dueAt, expiresAt time.Time
	routingKey       string
	payload          []byte
}

func (e *rowEvent) decode(row [][]byte, names map[domain.ChannelID]string) *wire.Event {
	e.Position = domain.Position(decodeInteger(row[positionColumn]))
	e.Delivery = domain.Position(decodeInteger(row[deliveryColumn]))
	e.At = timeOf(row[atColumn])
	e.channel = domain.ChannelID(decodeInteger(row[channelColumn]))
	e.Channel = names[e.channel]
	setIfChanged(&e.Kind, row[kindColumn])
	setIfChanged(&e.Actor, row[actorColumn])
	setIfChanged(&e.ContentType, row[contentTypeColumn])
	setIfChanged(&e.routingKey, row[routingKeyColumn])
	e.offset = domain.Offset(decodeInteger(row[offsetColumn]))
	e.priority = int(decodeInteger(row[priorityColumn]))
	e.dueAt = timeOf(row[dueAtColumn])
	e.expiresAt = timeOf(row[expiresAtColumn])
	e.Offset = unlessNull(row[offsetColumn], &e.offset)
	e.Priority = unlessNull(row[priorityColumn], &e.priority)
	e.DueAt = unlessNull(row[dueAtColumn], &e.dueAt)
	e.ExpiresAt = unlessNull(row[expiresAtColumn], &e.expiresAt)
	e.RoutingKey = unlessNull(row[routingKeyColumn], &e.routingKey)
	e.Messages = appendIDs(e.Messages[:0], row[messagesColumn])
	e.Origins = appendIDs(e.Origins[:0], row[originsColumn])
	e.Ranges = appendRanges(e.Ranges[:0], row[eventRangesColumnIndex])
	e.Headers = jsonbText(row[headersColumn])
	e.Data = jsonbText(row[dataColumn])
	e.payload = row[payloadColumn]
	e.PayloadBase64 = &e.payload
	return &e.Event
}

// appendLine appends a row as GET /v1/events returns it, with the defaults that the log omits.
func (e *rowEvent) appendLine(lines []byte, row [][]byte, names map[domain.ChannelID]string) []byte {
	event := *e.decode(row, names)
	if event.Kind != string(MessagePublished) {
		event.Content = wire.Content{Headers: event.Headers}
		return event.AppendLine(lines)
	}
	if row[contentTypeColumn] == nil {
		event.ContentType = wire.ContentJSON
	}
	if row[headersColumn] == nil {
		event.Headers = []byte("{}")
	}
	event.Priority = &e.priority
	event.Messages = []domain.MessageID{domain.MessageID(event.Position)}
	event.Content = wire.NewContent(e.payload, event.ContentType, event.Headers)
	return event.AppendLine(lines)
}

// decodeInteger decodes an integer of any width. Null is 0.
func decodeInteger(value []byte) int64 {
	switch len(value) {
	case 2:
		return int64(int16(binary.BigEndian.Uint16(value)))
	case 4:
		return int64(int32(binary.BigEndian.Uint32(value)))
	case 8:
		return int64(binary.BigEndian.Uint64(value))
	}
	return 0
}

func timeOf(value []byte) time.Time {
	return time.UnixMicro(decodeInteger(value) + postgresEpoch).UTC()
}

func setIfChanged(text *string, value []byte) {
	if *text != string(value) { // skip the allocation if the previous event had the same text, as most do
		*text = string(value)
	}
}

func unlessNull[T any](value []byte, decoded *T) *T {
	if value == nil {
		return nil
	}
	return decoded
}

// cutValue splits off a value that begins with its length.
func cutValue(b []byte) (value, rest []byte) {
	size := 4 + max(decodeInteger(b[:4]), 0)
	return b[4:size], b[size:]
}

// appendIDs decodes a bigint[]: dimensions, a flag, the type, two numbers for each dimension, and the elements.
func appendIDs(ids []domain.MessageID, array []byte) []domain.MessageID {
	if array == nil {
		return ids
	}
	for rest := array[12+8*decodeInteger(array[:4]):]; len(rest) > 0; {
		var id []byte
		id, rest = cutValue(rest)
		ids = append(ids, domain.MessageID(decodeInteger(id)))
	}
	return ids
}

// appendRanges decodes an int8multirange: the count, and for each range its flags and finite bounds.
func appendRanges(ranges [][2]domain.MessageID, multirange []byte) [][2]domain.MessageID {
	for rest := multirange[min(4, len(multirange)):]; len(rest) > 0; {
		var one []byte
		one, rest = cutValue(rest)
		bounds := [2]domain.MessageID{}
		for i, left := 0, one[1:]; len(left) > 0; i++ {
			var bound []byte
			bound, left = cutValue(left)
			bounds[i] = domain.MessageID(decodeInteger(bound)) - domain.MessageID(i) // the upper bound is exclusive
		}
		ranges = append(ranges, bounds)
	}
	return ranges
}
