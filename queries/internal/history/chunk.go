package history

import (
	"context"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/readbudget"
	"leat/queries/internal/record"
	"leat/queries/internal/stmt"
)

// How much of the log a LogReader reads by one statement. This bounds its memory, and the
// number of round trips.
const (
	firstChunkRows   = 64 // row limit of the first statement, when the size of the events is not known yet
	maxChunkEvents   = 4096
	targetChunkBytes = 1 << 20  // bytes of payloads and lists that a statement should read
	minEventBytes    = 256      // about what an event without content takes in a response
	maxChunkBytes    = 16 << 20 // bytes after which a statement is aborted
)

// eventsSQL and its variants return nothing if retention has dropped the position in their last parameter.
const eventsSQL = `-- queries.Events
` + selectEventsSQL + `
    select e.*` + fromFilteredEventsSQL + `
    order by e.position
    limit $9
) e` + joinChannelSQL + `
where $13::bigint is null or not exists (select from leat.log_begin b where b.first_position > $13)
order by e.position`

const eventsDescSQL = `-- queries.eventsDesc
` + selectEventsSQL + `
    select e.*` + fromFilteredEventsSQL + `
    order by e.position desc
    limit $9
) e` + joinChannelSQL + `
where $13::bigint is null or not exists (select from leat.log_begin b where b.first_position > $13)
order by e.position desc`

// batchEventsSQL reads the given channels' batch events (those that list message IDs) through the index events_batches;
// see batchWindowEndSQL.
const batchEventsSQL = `-- queries.batchEvents
` + selectEventsSQL + `
    select b.*
    from unnest($5::integer[]) c (id)
    cross join lateral (
        select e.*` + fromBatchEventsSQL + eventFilterSQL + `
        order by e.channel_id, e.position
        limit $9
    ) b
    order by b.position
    limit $9
) e` + joinChannelSQL + `
where $11::bigint is null or not exists (select from leat.log_begin b where b.first_position > $11)
order by e.position`

const batchEventsDescSQL = `-- queries.batchEventsDesc
` + selectEventsSQL + `
    select b.*
    from unnest($5::integer[]) c (id)
    cross join lateral (
        select e.*` + fromBatchEventsSQL + eventFilterSQL + `
        order by e.channel_id desc, e.position desc
        limit $9
    ) b
    order by b.position desc
    limit $9
) e` + joinChannelSQL + `
where $11::bigint is null or not exists (select from leat.log_begin b where b.first_position > $11)
order by e.position desc`

const selectEventsSQL = `select ` + record.ColumnsBeforePayload + `case when $10 then e.payload end` + record.ColumnsAfterPayload + `
from (`

const fromFilteredEventsSQL = `
    from leat.events e
    where e.position between $1 and $2` + eventFilterSQL + `
      and ($5::integer[] is null or e.channel_id = any ($5))
      and ($11::text is null or e.data ->> 'dedupId' = $11)
      and ($12::bigint[] is null or e.position = any ($12))`

const eventFilterSQL = `
      and ($3::timestamptz is null or e.at >= $3)
      and ($4::timestamptz is null or e.at < $4)
      and ($6::text[] is null or e.kind = any ($6::text[]::leat.event_kind[]))
      and ($7::text is null or leat_core.is_actor(e.actor, $7))
      and ($8::text is null or e.routing_key = $8)`

const joinChannelSQL = `
left join leat.channels c on c.id = e.channel_id`

// chunkStats summarizes the events that a LogReader has read with one SQL statement.
type chunkStats struct {
	eventCount, sizeBytes int
	last                  domain.Position
	truncated             bool // the statement was ended early
}

// nextRowLimit returns the row limit for the next statement, given the limit of this one and the bytes that it should read.
func (c chunkStats) nextRowLimit(rows, targetBytes int) int {
	if c.eventCount == 0 {
		return rows
	}
	wanted := c.eventCount * targetBytes / max(c.sizeBytes, 1)
	return max(1, min(wanted, 4*rows, maxChunkEvents))
}

// readChunk calls visit for up to limit events in the reader's current range of positions. If the rows are much larger than
// in earlier reads, it aborts the statement, which closes the connection.
func (r *LogReader) readChunk(ctx context.Context, limit int, visit func(*record.Event)) (c chunkStats, err error) {
	sql := eventsSQL
	switch {
	case r.filter.matchesOnlyBatchEvents() && r.filter.Backwards:
		sql = batchEventsDescSQL
	case r.filter.matchesOnlyBatchEvents():
		sql = batchEventsSQL
	case r.filter.Backwards:
		sql = eventsDescSQL
	}
	f := &r.filter
	// PostgreSQL plans the statement for its parameters each time. A general plan would
	// test each row for all conditions, and would know neither the partition nor the number
	// of rows.
	args := []any{
		pgx.QueryExecModeCacheDescribe, r.scanWindow.Low, r.scanWindow.High, stmt.OptionalTime(f.Since), stmt.OptionalTime(f.Until),
		stmt.Int32s(r.channels), stmt.KindNames(f.Kinds), stmt.NullIfEmpty(f.Actor), f.RoutingKey, limit, !f.WithoutPayload,
	}
	if !f.matchesOnlyBatchEvents() {
		args = append(args, stmt.NullIfEmpty(f.DedupID), r.candidates)
	}
	args = append(args, r.mustBeRetained())
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	rows, err := r.view.db.Pool.Query(ctx, sql, args...)
	if err != nil {
		return c, err
	}
	defer rows.Close()
	defer r.row.forget()
	maxBytes := min(r.maxBytes, max(targetChunkBytes, readbudget.PageBytes(ctx, maxChunkBytes)))
	targets := r.row.scanTargets()
	for rows.Next() {
		if err := rows.Scan(targets...); err != nil {
			return c, err
		}
		e := r.row.event()
		visit(e)
		c.eventCount++
		c.sizeBytes += record.VariableSizeBytes(e)
		c.last = e.Position
		if c.sizeBytes >= maxBytes && c.eventCount < limit {
			c.truncated = true
			cancel()
			return c, nil
		}
	}
	return c, rows.Err()
}

// eventScanner reads rows of record.EventColumns. It uses the same memory for all rows.
type eventScanner struct {
	position, channelID                      int64
	at, dueAt, expiresAt                     pgtype.Timestamptz
	delivery, offset, priority               pgtype.Int8
	kind, key, payload, contentType, headers stmt.BorrowedBytes
	actor, data, channel                     stmt.BorrowedBytes
	messageIDs, messageRanges, originIDs     stmt.ReusableIDArray

	scannedEvent               record.Event
	deliveryValue              domain.Position
	offsetValue                domain.Offset
	priorityValue              int16
	keyValue, contentTypeValue string
	kindCache                  map[string]domain.Kind
}

func (r *eventScanner) scanTargets() []any {
	return []any{
		&r.position, &r.at, &r.kind, &r.channelID, &r.delivery, &r.offset, &r.dueAt, &r.expiresAt, &r.priority,
		&r.key, &r.payload, &r.contentType, &r.headers, &r.actor, &r.messageIDs, &r.messageRanges, &r.originIDs, &r.data, &r.channel,
	}
}

// forget lets go of the driver's buffer, which is as large as the last row.
func (r *eventScanner) forget() {
	*r = eventScanner{messageIDs: r.messageIDs, messageRanges: r.messageRanges, originIDs: r.originIDs, kindCache: r.kindCache}
}

// event returns the row that was read last.
func (r *eventScanner) event() *record.Event {
	e := &r.scannedEvent
	*e = record.Event{
		Event: eventstore.Event{
			Position: domain.Position(r.position), At: r.at.Time, Kind: r.kindOf(), ChannelID: domain.ChannelID(r.channelID),
			Payload: r.payload, Headers: []byte(r.headers), Data: []byte(r.data),
			MessageIDs: r.messageIDs, OriginIDs: r.originIDs,
			Actor: stmt.ReuseString(e.Actor, r.actor),
		},
		Channel: stmt.ReuseString(e.Channel, r.channel),
	}
	if r.delivery.Valid {
		r.deliveryValue = domain.Position(r.delivery.Int64)
		e.Delivery = &r.deliveryValue
	}
	if r.offset.Valid {
		r.offsetValue = domain.Offset(r.offset.Int64)
		e.Offset = &r.offsetValue
	}
	if r.priority.Valid {
		r.priorityValue = int16(r.priority.Int64)
		e.Priority = &r.priorityValue
	}
	if r.dueAt.Valid {
		e.DueAt = &r.dueAt.Time
	}
	if r.expiresAt.Valid {
		e.ExpiresAt = &r.expiresAt.Time
	}
	if r.key != nil {
		r.keyValue = stmt.ReuseString(r.keyValue, r.key)
		e.RoutingKey = &r.keyValue
	}
	if r.contentType != nil {
		r.contentTypeValue = stmt.ReuseString(r.contentTypeValue, r.contentType)
		e.ContentType = &r.contentTypeValue
	}
	for i := 0; i+1 < len(r.messageRanges); i += 2 {
		e.MessageRanges = append(e.MessageRanges, eventstore.MessageRange{First: r.messageRanges[i], Last: r.messageRanges[i+1]})
	}
	return e
}

func (r *eventScanner) kindOf() domain.Kind {
	if kind, ok := r.kindCache[string(r.kind)]; ok {
		return kind
	}
	if r.kindCache == nil {
		r.kindCache = map[string]domain.Kind{}
	}
	kind := domain.Kind(r.kind)
	r.kindCache[string(kind)] = kind
	return kind
}
