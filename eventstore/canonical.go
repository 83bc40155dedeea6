package eventstore

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"hash"
	"strconv"

	"github.com/jackc/pgx/v5"
	"golang.org/x/mod/sumdb/tlog"

	"leat/eventstore/domain"
)

// canonicalColumns are the columns of the log, in the order in which unsaltedAlgorithm digests them.
// Each value is its length in 4 bytes, and then its binary form on PostgreSQL's wire. The
// length of null is -1.
//
// The binary form does not depend on settings, and has not changed since long before
// PostgreSQL 15. For jsonb it is text, and jsonb writes equal values in the same way.
//
// The SHA-256 digests of the payload and of the headers take their places (contents).
const canonicalColumns = columnsBeforePayload + `e.payload` + columnsAfterPayload

const columnsBeforePayload = `e.position,
       e.at,
       e.delivery,
       e.stream_offset,
       e.due_at,
       e.expires_at,
       e.channel_id,
       e.kind,
       e.priority,
       e.routing_key,
       e.content_type,
       e.actor,
       e.headers,
       e.message_ids,
       e.origin_ids,
       e.data,
       `

const columnsAfterPayload = `,
       e.message_ranges`

// Indexes of the event columns, in the order in which canonicalColumns selects them.
const (
	positionColumn = iota
	atColumn
	deliveryColumn
	offsetColumn
	dueAtColumn
	expiresAtColumn
	channelColumn
	kindColumn
	priorityColumn
	routingKeyColumn
	contentTypeColumn
	actorColumn
	headersColumn
	messagesColumn
	originsColumn
	dataColumn
	payloadColumn
	eventRangesColumnIndex
	columnCount
)

const readRangeSQL = `-- eventstore.readRange
select ` + canonicalColumns + rangeClauses

const rangeClauses = `
from leat.events e
where e.position > $1
  and e.position <= $2
order by e.position
limit $3`

// readRange visits the events in (after, to] in order and in binary form, up to limit; 0 means no limit. A row is valid
// only until the next visit. The transaction must come from withIndexScans.
func readRange(ctx context.Context, tx pgx.Tx, after, to domain.Position, limit int, visit func(row [][]byte) error) error {
	return queryRange(ctx, tx, readRangeSQL, columnCount, after, to, limit, visit)
}

// queryRange is readRange for any statement that ends with rangeClauses.
func queryRange(ctx context.Context, tx pgx.Tx, sql string, columns int, after, to domain.Position, limit int, visit func(row [][]byte) error) (err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	params := [][]byte{[]byte(after.String()), []byte(to.String()), nil}
	if limit > 0 {
		params[2] = []byte(strconv.Itoa(limit))
	}
	result := tx.Conn().PgConn().ExecParams(ctx, sql, params, nil, nil, []int16{pgx.BinaryFormatCode})
	for result.NextRow() {
		row := result.Values()
		if len(row) != columns {
			err = fmt.Errorf("an event has %d columns, not %d", len(row), columns)
		} else {
			err = visit(row)
		}
		if err != nil {
			cancel() // otherwise Close would read all other rows
			break
		}
	}
	if _, closing := result.Close(); err == nil && closing != nil {
		err = fmt.Errorf("read the log: %w", FromPg(closing))
	}
	return err
}

// positionOf reads the position of a row.
func positionOf(row [][]byte) (domain.Position, error) {
	if len(row[positionColumn]) != 8 {
		return 0, fmt.Errorf("a position has %d bytes", len(row[positionColumn]))
	}
	return domain.Position(binary.BigEndian.Uint64(row[positionColumn])), nil
}

// hashBufferBytes is how many bytes are buffered before hashing, because hashing short pieces is slow.
const hashBufferBytes = 32 << 10

// eventHasher digests events in their canonical form.
type eventHasher struct {
	hash   hash.Hash
	buffer []byte
}

// add digests an event, and returns its size in bytes, with its payload and headers.
func (h *eventHasher) add(row [][]byte, c contentDigests) (size int64) {
	for column, value := range row {
		size += 4 + int64(len(value))
		switch column {
		case payloadColumn:
			value = c.payload
		case headersColumn:
			value = c.headers
		}
		if value == nil {
			h.buffer = append(h.buffer, 0xff, 0xff, 0xff, 0xff)
			continue
		}
		h.buffer = binary.BigEndian.AppendUint32(h.buffer, uint32(len(value)))
		h.buffer = append(h.buffer, value...)
	}
	if len(h.buffer) >= hashBufferBytes {
		h.flush()
	}
	return size
}

// addLeaf digests an event by its Merkle leaf hash, and by what the leaf omits because archives lack it: the id of the
// channel, and which fixed columns are null rather than empty.
func (h *eventHasher) addLeaf(row [][]byte, leaf tlog.Hash) (size int64) {
	var nulls byte
	for bit, column := range [...]int{deliveryColumn, channelColumn, priorityColumn, actorColumn, messagesColumn, originsColumn, eventRangesColumnIndex} {
		if row[column] == nil {
			nulls |= 1 << bit
		}
	}
	h.buffer = append(append(append(h.buffer, leaf[:]...), nulls), row[channelColumn]...)
	if len(h.buffer) >= hashBufferBytes {
		h.flush()
	}
	return sizeOf(row)
}

// sizeOf returns the bytes that a seal counts for an event.
func sizeOf(row [][]byte) (size int64) {
	for _, value := range row {
		size += 4 + int64(len(value))
	}
	return size
}

func (h *eventHasher) flush() {
	if h.hash == nil {
		h.hash = sha256.New()
	}
	h.hash.Write(h.buffer)
	h.buffer = h.buffer[:0]
}

// sum returns the digest of the events since the last sum.
func (h *eventHasher) sum() (d domain.Digest) {
	h.flush()
	h.hash.Sum(d[:0])
	h.hash.Reset()
	return d
}
