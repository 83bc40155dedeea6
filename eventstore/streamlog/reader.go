// Package streamlog reads the messages of a stream from the log, page by page. Subscriptions that catch up, and requests for a
// page, both use it.
//
// A page finds its rows by (channel_id, stream_offset), and has their content without a second lookup, except that of copies. In
// the active partitions of the log, it uses a cached plan. A page that begins in a closed partition also bounds the position, so
// that PostgreSQL skips the other partitions. This is possible because a stream's append lock gives positions in the order of the
// offsets.
//
// This package is not part of Leat's public API, and may change in any release.
package streamlog

import (
	"context"
	"encoding/json"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"

	"leat/eventstore/domain"
)

const (
	maxPageMessages = 1000

	// initialSearchSpan is the number of positions that a page searches at first. A partition of the
	// log has at least as many, so a page opens at most two partitions.
	initialSearchSpan = 8 << 20
	// maxSearchSpan limits the partitions, and thus the locks, that one page needs for a sparse stream.
	maxSearchSpan = 16 * initialSearchSpan
	// messagesPerSlab is the number of messages that share one allocation. A subscriber that
	// keeps one message keeps the memory of all of them.
	messagesPerSlab = 64
)

// Cursor is a reading position in a stream. Only Read may move it.
type Cursor struct {
	Channel domain.ChannelID
	Next    domain.Offset
	Span    int64 // number of positions that the next page searches, which Read adapts; 0 is a default

	// minRowOffset and position are lower bounds for the first offset and the log position of the event that holds the message
	// at Next. A position of 0 means unknown.
	minRowOffset   domain.Offset
	minRowPosition domain.Position
}

// After tells the cursor which message precedes it. Positions increase with offsets, so Read can resume after that
// message's event without a search. A copy is ignored, because its event may contain further messages.
func (c *Cursor) After(m *domain.StreamMessage) {
	if m != nil && m.Offset == c.Next-1 && m.MessageID == m.OriginMessageID {
		c.minRowOffset = c.Next
		c.minRowPosition = domain.Position(m.MessageID) + 1
	}
}

// Page is the result of one read.
type Page struct {
	Messages []*domain.StreamMessage // consecutive messages, starting at the cursor
	First    *domain.Offset          // the stream's first offset; nil if there are no rows or no stream
	Bytes    int                     // the sum of the messages' Size
	Batches  []Batch                 // the message.copied events that the page's copies come from, in order
}

// Batch is one message.copied event, which holds several messages.
type Batch struct {
	Offset   domain.Offset // offset of the batch's first message
	Position domain.Position
	At       time.Time
}

// Read reads messages from the cursor up to an offset, and moves the cursor. The page ends once its payloads and
// headers reach about the byte limit, and may end earlier. It is empty if the next message's event is not visible yet.
// If the size allows, a batch of copies is read whole, so that its arrays are fetched only once.
func (c *Cursor) Read(ctx context.Context, conn *pgx.Conn, below domain.Offset, bytes int) (p Page, err error) {
	if conn.PgConn().TxStatus() == 'I' { // the planner settings must not leak into a transaction of the caller
		p, err = readActivePartitions(ctx, conn, c, below, bytes)
		if err != nil || len(p.Messages) > 0 {
			return p, err
		}
	}
	if c.minRowPosition != 0 {
		p, err = readSpan(ctx, conn, c, below, bytes)
		if err != nil || len(p.Messages) > 0 {
			return p, err
		}
	}
	// Look up the next message's event by offset, because its log position is unknown or beyond the range just
	// searched.
	found, err := locate(ctx, conn, c.Channel, c.Next)
	if err != nil || !found.found {
		return Page{}, err
	}
	c.minRowOffset = found.offset
	c.minRowPosition = found.position
	return readSpan(ctx, conn, c, below, bytes)
}

// offsetLocation is the row of a stream that contains an offset, or the last row before it.
type offsetLocation struct {
	found    bool
	offset   domain.Offset // offset of the row's first message
	position domain.Position
	at       time.Time
}

// Limit  (cost=1.20..1.24 rows=1)
//
//	->  Merge Append
//	      Sort Key: e.stream_offset DESC
//	      ->  Index Scan Backward using events_1_channel_id_stream_offset_idx on events_1
//	            Index Cond: ((channel_id = $1) AND (stream_offset <= $2))
//	      ->  ... of each active partition
const locateSQL = `-- streamlog.locate
select e.stream_offset,
       e.position,
       e.at
from leat_core.stream_event($1, $2) e`

func locate(ctx context.Context, conn *pgx.Conn, channel domain.ChannelID, n domain.Offset) (found offsetLocation, err error) {
	rows, err := conn.Query(ctx, locateSQL, channel, n)
	if err != nil {
		return offsetLocation{}, err
	}
	_, err = pgx.ForEachRow(rows, []any{&found.offset, &found.position, &found.at}, func() error {
		found.found = true
		return nil
	})
	return found, err
}

// Subquery Scan on p
//
//	Filter: (COALESCE(p.before, '0'::bigint) < $4)
//	->  WindowAgg
//	      ->  Merge Append
//	            Sort Key: e.stream_offset
//	            Subplans Removed: 98
//	            ->  Index Scan using events_1_channel_id_stream_offset_idx on events_1
//	                  Index Cond: ((channel_id = $1) AND (stream_offset >= $2) AND (stream_offset < $3))
//	                  Filter: (("position" >= $5) AND ("position" < $6))
//
// The index finds the rows by their offsets, and the positions exclude partitions.
// PostgreSQL plans the statement each time, which takes less than a millisecond. A generic
// plan would use the positions to find rows, and read all rows in their range.
const pageSQL = `-- streamlog.page` + pageQueryPrefix + `
    from leat.events e
    where e.stream_offset >= $2
      and e.position >= $5
      and e.position < $6` + pageQuerySuffix

// activePageSQL reads from the event that holds the offset $2. It has no rows if that event is in a closed partition.
const activePageSQL = `-- streamlog.activePage` + pageQueryPrefix + `
    from leat_core.active_events() e
    where e.stream_offset >= (
        select a.stream_offset from leat_core.active_events() a
        where a.channel_id = $1 and a.stream_offset <= $2
        order by a.stream_offset desc
        limit 1)` + pageQuerySuffix

// cachedPlanSQL makes the transaction use cached plans with index scans, which stay good while an empty partition fills up.
const cachedPlanSQL = `-- streamlog.cachedPlan
select set_config('plan_cache_mode', 'force_generic_plan', true), set_config('enable_seqscan', 'off', true), set_config('enable_bitmapscan', 'off', true)`

const pageQueryPrefix = `
select p.stream_offset,
       p.position,
       p.at,
       p.routing_key,
       p.content_type,
       p.headers,
       p.payload,
       p.message_ids,
       p.origin_ids,
       p.data -> 'keys',
       p.data -> 'causedBy',
       case when p.data ? 'keyVersion' then array[(p.data ->> 'keyVersion')::bigint]
           when (select c.versioned from leat.channels c where c.id = $1)
           then leat_core.versions_at($1, p.stream_offset, coalesce(cardinality(p.message_ids), 1)) end,
       (select s.first_offset from leat.streams s where s.channel_id = $1)
from (
    select e.stream_offset,
           e.position,
           e.at,
           e.routing_key,
           e.content_type,
           e.headers,
           e.payload,
           e.message_ids,
           e.origin_ids,
           e.data,
           sum(octet_length(e.payload) + coalesce(pg_column_size(e.headers), 0))
               over (order by e.stream_offset rows between unbounded preceding and 1 preceding) as before`

const pageQuerySuffix = `
      and e.channel_id = $1
      and e.stream_offset < $3
) p
where coalesce(p.before, 0) < $4
order by p.stream_offset`

// streamRow is a row of pageSQL.
type streamRow struct {
	offset            domain.Offset
	position          domain.Position
	at                time.Time
	routingKey        pgtype.DriverBytes // this slice and those below are valid until the next row is read
	contentType       pgtype.DriverBytes
	headers           []byte
	payload           pgtype.DriverBytes
	ids               []int64
	origins           []int64
	routingKeysJSON   []byte
	causes            []domain.MessageID
	keyVersions       []int64
	streamFirstOffset *domain.Offset
}

func (r *streamRow) scanTargets() []any {
	return []any{
		&r.offset, &r.position, &r.at, &r.routingKey, &r.contentType, &r.headers, &r.payload, &r.ids, &r.origins, &r.routingKeysJSON, &r.causes,
		&r.keyVersions, &r.streamFirstOffset,
	}
}

// readActivePartitions reads a page that begins in an active partition.
func readActivePartitions(ctx context.Context, conn *pgx.Conn, c *Cursor, below domain.Offset, bytes int) (Page, error) {
	b := pageBuilder{cursor: *c, endOffset: below, maxBytes: bytes}
	batch := &pgx.Batch{}
	batch.Queue(cachedPlanSQL)
	batch.Queue(activePageSQL, c.Channel, c.Next, min(below, c.Next+maxPageMessages), bytes).Query(b.addRows)
	if err := conn.SendBatch(ctx, batch).Close(); err != nil {
		return Page{}, err
	}
	return b.finish(ctx, conn, c)
}

// readSpan reads a page from the positions that follow the cursor's.
func readSpan(ctx context.Context, conn *pgx.Conn, c *Cursor, below domain.Offset, bytes int) (Page, error) {
	if c.Span == 0 {
		c.Span = initialSearchSpan
	}
	b := pageBuilder{cursor: *c, endOffset: below, maxBytes: bytes}
	rows, _ := conn.Query(ctx, pageSQL, pgx.QueryExecModeCacheDescribe,
		c.Channel, c.minRowOffset, min(below, c.Next+maxPageMessages), bytes, c.minRowPosition, int64(c.minRowPosition)+c.Span)
	if err := b.addRows(rows); err != nil {
		return Page{}, err
	}
	p, err := b.finish(ctx, conn, c)
	if n := len(p.Messages); n > 0 {
		c.adjustSearchSpan(c.Next < below && n < maxPageMessages && p.Bytes < bytes/2)
	}
	return p, err
}

// adjustSearchSpan widens the range of positions that the next page searches while the stream's messages are sparse.
func (c *Cursor) adjustSearchSpan(rare bool) {
	if rare {
		c.Span = min(4*c.Span, maxSearchSpan)
	} else {
		c.Span = max(c.Span/4, initialSearchSpan)
	}
}

// pageBuilder makes messages from rows.
type pageBuilder struct {
	cursor        Cursor // points after the last message added to the page
	endOffset     domain.Offset
	maxBytes      int // size limit for the page's payloads and headers
	row           streamRow
	page          Page
	slab          []domain.StreamMessage
	pendingCopies []pendingCopy // messages of the page without their content
	stringCache   stringCache
}

// pendingCopy is a message whose payload is in the row of the original message.
type pendingCopy struct {
	index         int     // the message's index in the page
	headerOverlay *string // the copy's own headers, as JSON
}

// finish reads the content of the page's copies, and moves c past the page.
func (b *pageBuilder) finish(ctx context.Context, conn *pgx.Conn, c *Cursor) (Page, error) {
	if len(b.pendingCopies) > 0 {
		if err := b.fetchContent(ctx, conn); err != nil {
			return Page{}, err
		}
	}
	if len(b.page.Messages) > 0 {
		*c = b.cursor
	}
	return b.page, nil
}

func (b *pageBuilder) addRows(rows pgx.Rows) error {
	_, err := pgx.ForEachRow(rows, b.row.scanTargets(), b.addRow)
	return err
}

// addRow adds the messages of the current event row to the page.
func (b *pageBuilder) addRow() error {
	r := &b.row
	b.page.First = r.streamFirstOffset
	switch {
	case r.ids != nil:
		return b.addCopiedMessages()
	case r.offset == b.cursor.Next && r.offset < b.endOffset:
		m := b.appendMessage(r.offset, domain.MessageID(r.position))
		m.OriginMessageID = m.MessageID
		m.RoutingKey = b.stringCache.key(r.routingKey)
		m.ContentType = b.stringCache.contentType(r.contentType)
		m.Headers = r.headers
		m.CausedBy, r.causes = r.causes, nil
		m.Payload = append(make([]byte, 0, len(r.payload)), r.payload...)
		b.page.Bytes += m.Size()
		b.cursor.minRowOffset = b.cursor.Next
		b.cursor.minRowPosition = r.position + 1
	}
	return nil // skip a row before the cursor, or one that would leave a gap in the offsets
}

// addCopiedMessages adds the messages of a row of copies to the page.
func (b *pageBuilder) addCopiedMessages() error {
	r := &b.row
	var overlay *string
	if r.headers != nil {
		overlay = new(string(r.headers))
	}
	var keys []string
	if r.routingKeysJSON != nil {
		if err := json.Unmarshal(r.routingKeysJSON, &keys); err != nil {
			return err
		}
	}
	end := r.offset + domain.Offset(len(r.ids))
	if r.offset > b.cursor.Next || end <= b.cursor.Next {
		return nil
	}
	b.page.Batches = append(b.page.Batches, Batch{r.offset, r.position, r.at})
	for b.cursor.Next < min(end, b.endOffset) {
		i := int(b.cursor.Next - r.offset)
		m := b.appendMessage(b.cursor.Next, domain.MessageID(r.ids[i]))
		m.OriginMessageID = m.MessageID
		if i < len(r.origins) {
			m.OriginMessageID = domain.MessageID(r.origins[i])
		}
		m.RoutingKey = b.stringCache.key(r.routingKey)
		if i < len(keys) {
			m.RoutingKey = keys[i]
		}
		b.pendingCopies = append(b.pendingCopies, pendingCopy{index: len(b.page.Messages) - 1, headerOverlay: overlay})
		b.cursor.minRowOffset = r.offset
		b.cursor.minRowPosition = r.position
	}
	return nil
}

// appendMessage appends a message to the page.
func (b *pageBuilder) appendMessage(offset domain.Offset, id domain.MessageID) *domain.StreamMessage {
	if len(b.slab) == 0 {
		b.slab = make([]domain.StreamMessage, min(messagesPerSlab, max(1, int(b.endOffset-offset))))
	}
	m := &b.slab[0]
	b.slab = b.slab[1:]
	m.Offset = offset
	m.MessageID = id
	m.PublishedAt = b.row.at
	if b.row.keyVersions != nil {
		m.Version = b.row.keyVersions[offset-b.row.offset]
	}
	b.page.Messages = append(b.page.Messages, m)
	b.cursor.Next = offset + 1
	return m
}

// truncateAt ends the page before the message at an index.
func (b *pageBuilder) truncateAt(index int) {
	cut := b.page.Messages[index]
	b.page.Messages = b.page.Messages[:index:index]
	b.cursor.Next = cut.Offset
	b.cursor.minRowPosition = 0
	if index > 0 {
		b.cursor.After(b.page.Messages[index-1])
	}
}

// stringCache caches the last routing key and content type, so that consecutive messages can share the strings.
type stringCache struct{ lastKey, lastType string }

func (t *stringCache) key(key []byte) string {
	if string(key) != t.lastKey {
		t.lastKey = string(key)
	}
	return t.lastKey
}

// defaultContentType is the content type of rows whose column is null.
const defaultContentType = "application/json"

func (t *stringCache) contentType(text []byte) string {
	switch {
	case text == nil:
		return defaultContentType
	case string(text) != t.lastType:
		t.lastType = string(text)
	}
	return t.lastType
}
