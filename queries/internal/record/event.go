// Package record has the events and messages that queries return, and the rules by which events change a message. It
// decodes them from rows and from archives, but reads nothing itself.
package record

import (
	"bytes"
	"encoding/json"
	"slices"

	"github.com/jackc/pgx/v5"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/wire"
	"leat/queries/internal/stmt"
)

// Event is an event of the log with the name of its channel.
type Event struct {
	eventstore.Event
	Channel string // "" if the event belongs to no channel
}

// EventColumns are the columns of leat.events e and leat.channels c that ScanEvent reads.
const EventColumns = ColumnsBeforePayload + `e.payload` + ColumnsAfterPayload

// ColumnsBeforePayload begins EventColumns, for a statement that selects the payload conditionally.
const ColumnsBeforePayload = `e.position,
       e.at,
       e.kind::text,
       coalesce(e.channel_id, 0),
       e.delivery,
       e.stream_offset,
       e.due_at,
       e.expires_at,
       e.priority,
       e.routing_key,
       `

// ColumnsAfterPayload ends EventColumns.
const ColumnsAfterPayload = `,
       e.content_type,
       e.headers,
       coalesce(e.actor, ''),
       e.message_ids,
       case
           when e.message_ranges is not null
           then array(select unnest(array[lower(r), upper(r) - 1]) from unnest(e.message_ranges) r)
       end,
       e.origin_ids,
       e.data,
       coalesce(c.name, '')`

// ScanEvent reads EventColumns.
func ScanEvent(row pgx.CollectableRow) (e Event, err error) {
	var ends []domain.MessageID
	err = row.Scan(
		&e.Position, &e.At, &e.Kind, &e.ChannelID, &e.Delivery, &e.Offset, &e.DueAt, &e.ExpiresAt, &e.Priority,
		&e.RoutingKey, &e.Payload, &e.ContentType, &e.Headers, &e.Actor, &e.MessageIDs, &ends, &e.OriginIDs, &e.Data, &e.Channel,
	)
	e.MessageRanges = RangesOf(ends)
	return e, err
}

// RangesOf returns the ranges whose first and last IDs alternate in a list.
func RangesOf(ends []domain.MessageID) (ranges []eventstore.MessageRange) {
	for i := 0; i+1 < len(ends); i += 2 {
		ranges = append(ranges, eventstore.MessageRange{First: ends[i], Last: ends[i+1]})
	}
	return ranges
}

// DecodedEventBytes is roughly the memory of an event without its variable-length fields.
const DecodedEventBytes = 512

// VariableSizeBytes returns the size in bytes of the event's variable-length fields.
func VariableSizeBytes(e *Event) int {
	return len(e.Payload) + len(e.Headers) + len(e.Data) + 8*(len(e.MessageIDs)+len(e.OriginIDs)+2*len(e.MessageRanges))
}

// CloneEvent copies the event, because its memory belongs to the row that was read.
func CloneEvent(e *Event) Event {
	c := *e
	c.Delivery = copyOf(e.Delivery)
	c.Offset = copyOf(e.Offset)
	c.Priority = copyOf(e.Priority)
	c.DueAt = copyOf(e.DueAt)
	c.ExpiresAt = copyOf(e.ExpiresAt)
	c.RoutingKey = copyOf(e.RoutingKey)
	c.ContentType = copyOf(e.ContentType)
	c.Payload = bytes.Clone(e.Payload)
	c.Headers = bytes.Clone(e.Headers)
	c.Data = bytes.Clone(e.Data)
	c.MessageIDs = slices.Clone(e.MessageIDs)
	c.OriginIDs = slices.Clone(e.OriginIDs)
	c.MessageRanges = slices.Clone(e.MessageRanges)
	return c
}

func copyOf[T any](p *T) *T {
	if p == nil {
		return nil
	}
	return new(*p)
}

// OwnPartOf returns an event without the payload, and without what it says about the other messages of its batch, which
// may be those of other people.
func OwnPartOf(e Event) Event {
	e.Payload = nil
	e.MessageIDs = nil
	e.MessageRanges = nil
	e.OriginIDs = nil
	if e.Kind == eventstore.MessageCopied {
		e.Data = nil
		e.Offset = nil
	}
	if e.Kind == eventstore.MessageErased {
		reason, _, _ := FailureOf(e.Data)
		e.Data, _ = json.Marshal(map[string]string{"reason": reason}) // strings cannot fail
	}
	return e
}

// FromWire converts an event from its API format, and removes the defaults that the API has filled in.
func FromWire(w *wire.Event) *Event {
	e := &Event{Channel: w.Channel, Event: eventstore.Event{
		Position: w.Position, At: w.At, Kind: domain.Kind(w.Kind), Offset: w.Offset, DueAt: w.DueAt, ExpiresAt: w.ExpiresAt,
		RoutingKey: w.RoutingKey, Headers: w.Headers, Actor: w.Actor, MessageIDs: w.Messages, OriginIDs: w.Origins, Data: w.Data,
	}}
	published := e.Kind == eventstore.MessagePublished
	if w.Delivery != 0 {
		e.Delivery = new(w.Delivery)
	}
	if w.Priority != nil && (*w.Priority != 0 || !published) {
		e.Priority = new(int16(*w.Priority))
	}
	for _, r := range w.Ranges {
		e.MessageRanges = append(e.MessageRanges, eventstore.MessageRange{First: r[0], Last: r[1]})
	}
	if published {
		e.MessageIDs = nil
		e.Payload = append([]byte{}, w.Bytes()...)
		e.ContentType = stmt.NullIfEmpty(w.ContentType)
		if string(e.Headers) == "{}" {
			e.Headers = nil
		}
		if ErasureEventPosition(e) > 0 {
			e.Payload = nil
		}
	}
	return e
}

// ErasureEventPosition returns the event that has erased a published message, or 0.
func ErasureEventPosition(e *Event) domain.Position {
	var headers struct {
		Erasure domain.Position `json:"leat-erased"`
	}
	if len(e.Payload) > 0 || json.Unmarshal(e.Headers, &headers) != nil || headers.Erasure <= e.Position {
		return 0
	}
	return headers.Erasure
}

// RoutingReason reads from the data of a message.routed event why copies were made.
func RoutingReason(data json.RawMessage) string {
	var d struct {
		Cause string `json:"cause"`
	}
	if len(data) == 0 || json.Unmarshal(data, &d) != nil {
		return ""
	}
	return d.Cause
}

// FailureOf reads from the data of an event why a message has failed or was removed.
func FailureOf(data json.RawMessage) (reason, detail, class string) {
	var d struct {
		Reason     string `json:"reason"`
		Detail     string `json:"detail"`
		ErrorClass string `json:"errorClass"`
	}
	if err := json.Unmarshal(data, &d); err != nil {
		// Another program may have written the event, with data that Leat does not know.
		return "", "", ""
	}
	return d.Reason, d.Detail, d.ErrorClass
}

// ReturnMarks reads from the data of a message.redriven event whether it records a return from an error queue, and whether that was a
// move: a return to a queue that the operator has named.
func ReturnMarks(data json.RawMessage) (isReturn, isMove bool) {
	var d struct {
		Returned bool `json:"returned"`
		Moved    bool `json:"moved"`
	}
	_ = json.Unmarshal(data, &d) // data in an unexpected format counts as absent
	return d.Returned, d.Moved
}

// CorrectionIDOf reads from the data of a message.redriven event which message replaces the dead letter. Without one, it is 0.
func CorrectionIDOf(data json.RawMessage) domain.MessageID {
	var d struct {
		Correction domain.MessageID `json:"correction"`
	}
	if json.Unmarshal(data, &d) != nil {
		return 0
	}
	return d.Correction
}
