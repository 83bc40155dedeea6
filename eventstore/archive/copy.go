package archive

import (
	"encoding/binary"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgtype"

	"leat/eventstore"
	"leat/eventstore/wire"
)

const copyEvents = `copy leat.events (position, at, delivery, stream_offset, due_at, expires_at, channel_id, kind, priority, routing_key,
    content_type, actor, headers, message_ids, origin_ids, data, payload, message_ranges) from stdin (format binary)`

// Parts of PostgreSQL's binary COPY format.
const (
	copyHeader     = "PGCOPY\n\xff\r\n\x00\x00\x00\x00\x00\x00\x00\x00\x00"
	copyTrailer    = "\xff\xff"
	copyColumns    = 18
	postgresEpoch  = 946_684_800_000_000 // 2000-01-01, in Unix microseconds
	jsonbVersion   = 1
	lowerInclusive = 2 // flag in PostgreSQL's binary range format
)

// copyRows encodes events as COPY rows for the log. The log's digests distinguish null from empty, so it undoes the
// defaults that the API fills in.
type copyRows struct{ b []byte }

func (r *copyRows) add(e *wire.Event, channel eventstore.ChannelID) {
	published := e.Kind == string(eventstore.MessagePublished)
	erased := isErased(e)
	subject, _, _ := strings.Cut(e.Kind, ".")

	r.b = binary.BigEndian.AppendUint16(r.b, copyColumns)
	r.bigint(true, int64(e.Position))
	r.time(&e.At)
	r.bigint(e.Delivery != 0, int64(e.Delivery))
	r.bigint(e.Offset != nil, int64(orZero(e.Offset)))
	r.time(e.DueAt)
	r.time(e.ExpiresAt)
	if r.field(channel != 0, 4) {
		r.words(int(channel))
	}
	r.text(true, e.Kind)
	if r.field(e.Priority != nil && (*e.Priority != 0 || !published), 2) {
		r.b = binary.BigEndian.AppendUint16(r.b, uint16(*e.Priority))
	}
	r.text(e.RoutingKey != nil, orZero(e.RoutingKey))
	r.text(published && e.ContentType != wire.ContentJSON, e.ContentType)
	r.text(e.Actor != "" || subject == "log" || subject == "projection", e.Actor)
	r.jsonb(len(e.Headers) > 0 && (string(e.Headers) != "{}" || !published), e.Headers)
	r.ids(!published && (len(e.Messages) > 0 || subject == "message" || subject == "log"), e.Messages)
	r.ids(len(e.Origins) > 0, e.Origins)
	r.jsonb(len(e.Data) > 0, e.Data)
	if r.field(published && !erased, len(e.Bytes())) {
		r.b = append(r.b, e.Bytes()...)
	}
	r.ranges(e.Ranges)
}

// field appends the length of a value or a null, and reports whether the value has to follow.
func (r *copyRows) field(present bool, size int) bool {
	if !present {
		size = -1
	}
	r.words(size)
	return present
}

func (r *copyRows) words(words ...int) {
	for _, word := range words {
		r.b = binary.BigEndian.AppendUint32(r.b, uint32(word))
	}
}

func (r *copyRows) bigint(present bool, n int64) {
	if r.field(present, 8) {
		r.b = binary.BigEndian.AppendUint64(r.b, uint64(n))
	}
}

func (r *copyRows) time(t *time.Time) { r.bigint(t != nil, orZero(t).UnixMicro()-postgresEpoch) }

func (r *copyRows) text(present bool, text string) {
	if r.field(present, len(text)) {
		r.b = append(r.b, text...)
	}
}

func (r *copyRows) jsonb(present bool, text []byte) {
	if r.field(present, 1+len(text)) {
		r.b = append(append(r.b, jsonbVersion), text...)
	}
}

func (r *copyRows) ids(present bool, ids []eventstore.MessageID) {
	if present && len(ids) == 0 { // PostgreSQL encodes an empty array without dimensions, and the digests depend on that
		r.words(12, 0, 0, pgtype.Int8OID)
	} else if r.field(present, 20+12*len(ids)) {
		r.words(1, 0, pgtype.Int8OID, len(ids), 1) // dimensions, nulls, type, length, lower bound
		for _, id := range ids {
			r.bigint(true, int64(id))
		}
	}
}

func (r *copyRows) ranges(ranges [][2]eventstore.MessageID) {
	const size = 1 + 2*12 // bytes per range: one flags byte, and two bounds of 12 bytes each
	if r.field(len(ranges) > 0, 4+(4+size)*len(ranges)) {
		r.words(len(ranges))
		for _, ends := range ranges {
			r.words(size)
			r.b = append(r.b, lowerInclusive)
			r.bigint(true, int64(ends[0]))
			r.bigint(true, int64(ends[1])+1)
		}
	}
}
