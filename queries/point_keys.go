package queries

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"hash/crc32"
	"slices"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/domain"
	"leat/eventstore/matching"
	"leat/eventstore/spec"
	"leat/queries/internal/align"
	"leat/queries/internal/request"
	"leat/queries/internal/stmt"
)

// A request for keys of a stream without versions examines at most this much, even if it finds nothing.
const (
	maxScannedMessages = 20_000
	maxScannedBytes    = 64 << 20
)

const maxRoutingKeyBytes = 255

// PointKeysPage is the result of PointKeys.
type PointKeysPage struct {
	domain.KeyRebuild
	Messages []*domain.StreamMessage
	Audited  bool // the stream's policy asks for this read to be recorded, with commands.Broker.NoteRead
}

// PointKeys serves a client that rebuilds the rows of a key in a read model. It returns a page of the messages that the
// point's projector gets, and says up to which offset the read model has to have them. It changes nothing.
func (q *Queries) PointKeys(ctx context.Context, stream, point string, r domain.PointKeysRequest) (PointKeysPage, error) {
	if request.CheckText("stream", stream) != nil || request.CheckText("point", point) != nil {
		return PointKeysPage{}, domain.NewError(domain.PointNotFound, "Stream %.300q has no point %.300q.", stream, point)
	}
	if err := request.CheckText("key", r.Key); err != nil {
		return PointKeysPage{}, err
	}
	if len(r.Key) > maxRoutingKeyBytes {
		return PointKeysPage{}, domain.NewError(domain.KeyTooLong, "A routing key has at most %d bytes, and this one has %d.", maxRoutingKeyBytes, len(r.Key))
	}
	reader := pointKeysReader{q: q, stream: stream, point: point, request: r}
	err := reader.read(ctx)
	return reader.page, stmt.Wrap(err, "read keys for point %q of %q", point, stream)
}

// pointKeysReader serves one call of PointKeys.
type pointKeysReader struct {
	q             *Queries
	stream, point string
	request       domain.PointKeysRequest

	state   pointKeyState
	cursor  pointKeysCursor
	selects matching.Filter // nil selects all messages
	page    PointKeysPage
}

const pointKeyStateSQL = `-- queries.pointKeyState
select s.channel_id, s.epoch, s.first_offset, s.end_offset, s.audited, c.versioned, p.match, coalesce(p.failures ->> 'parkIn', ''),
       o.partition, o.next_offset, coalesce((select n.erasures from leat.erasure_count n), 0)
from leat_core.find_start($1) s
join leat.channels c on c.id = s.channel_id
join leat.points p on p.channel_id = s.channel_id and p.name = $2
join leat.point_cursors o on o.channel_id = p.channel_id and o.name = p.name and o.partition = leat_core.partition_of($3, p.partitions)`

// pointKeyState is a point with its stream, and the partition of a key.
type pointKeyState struct {
	Channel            domain.ChannelID
	Epoch              domain.Position
	First, End         domain.Offset
	Audited, Versioned bool
	Match              *spec.Match
	ParkIn             string
	Partition          int
	Next               domain.Offset // of that partition
	Erasures           int64         // the erasure count of the log
}

// pointKeysCursor says where a reading continues, and on what its earlier pages depend.
type pointKeysCursor struct {
	next     domain.Offset
	version  int64 // in a versioned stream, that of the next message
	epoch    domain.Position
	filter   uint32 // checksum of the point's filter
	erasures int64  // the erasure count before the first page
}

const pointKeysCursorFormat = "%d.%d.%d.%d.%d"

func (c pointKeysCursor) String() string {
	return fmt.Sprintf(pointKeysCursorFormat, c.next, c.version, c.epoch, c.filter, c.erasures)
}

// read looks at the point before it looks into the parking queue. So if the queue has no message of the key, those that were
// parked below the extent have left it for good.
func (r *pointKeysReader) read(ctx context.Context) (err error) {
	var extent align.KeyExtent
	isLocked := len(r.request.Offsets) > 0
	if isLocked {
		extent, err = align.ExtentOfKey(ctx, r.q.pool, r.stream, r.point, r.request.Key, r.request.Offsets)
		r.page.Mismatch = extent.Mismatch
		if err != nil || extent.Mismatch != "" {
			return err
		}
	}
	if err := r.loadState(ctx); err != nil {
		return err
	}
	if r.request.ParkedFrom != nil {
		return r.checkParkedSince(ctx)
	}
	if !isLocked {
		extent = align.KeyExtent{Partition: r.state.Partition, Below: r.state.End}
	}
	r.page.Partition, r.page.Below = extent.Partition, extent.Below
	readMessages := r.scan
	if r.state.Versioned {
		readMessages = r.readIndex
	}
	for _, step := range []func(context.Context) error{r.checkParkingQueue, r.findErased, readMessages} {
		if err := step(ctx); err != nil {
			return err
		}
	}
	r.page.Cursor = r.cursor.String()
	r.page.More = r.cursor.next < r.page.Below && r.page.Refusal != domain.KeyTrimmed
	return nil
}

func (r *pointKeysReader) loadState(ctx context.Context) error {
	rows, err := r.q.pool.Query(ctx, pointKeyStateSQL, r.stream, r.point, r.request.Key)
	if err != nil {
		return err
	}
	missing := domain.NewError(domain.PointNotFound, "Stream %s has no point %.300s.", r.stream, r.point)
	if r.state, err = rowOrNotFound(rows, pgx.RowToStructByPos[pointKeyState], missing); err != nil {
		return err
	}
	r.page.Epoch, r.page.Audited = r.state.Epoch, r.state.Audited
	if r.selects, err = matching.NewFilter(r.state.Match); err != nil {
		return err
	}
	return r.resume()
}

// resume parses the request's cursor, and checks that the earlier pages still fit the stream and the point.
func (r *pointKeysReader) resume() error {
	match, err := json.Marshal(r.state.Match)
	now := pointKeysCursor{version: 1, epoch: r.state.Epoch, filter: crc32.ChecksumIEEE(match), erasures: r.state.Erasures}
	r.cursor = now
	if err != nil || r.request.Cursor == "" {
		return err
	}
	c := &r.cursor
	_, err = fmt.Sscanf(r.request.Cursor, pointKeysCursorFormat, &c.next, &c.version, &c.epoch, &c.filter, &c.erasures)
	switch {
	case err != nil || c.next < 0 || c.version < 1:
		return request.InvalidField("cursor", "must be the cursor of an earlier response")
	case c.epoch != now.epoch:
		return domain.NewError(domain.EpochChanged, "Stream %s was restored or declared again while its keys were read.", r.stream)
	case c.filter != now.filter:
		return domain.NewError(domain.PointMoved, "The filter of point %s has changed while its keys were read.", r.point)
	}
	return nil
}

// queueHasKeySQL runs twice for each key, so it is small and has a generic plan: keyMessagesSQL takes longer to plan than the rest
// of a key's rebuild takes to run. The range of channel IDs keeps the plan on the index runs_leased, as in leat_core.leased_copies.
const queueHasKeySQL = `-- queries.queueHasKey
select exists (
    select from generate_series(0, 1) d (delayed)
    cross join lateral (
        select from leat.queue_runs r
        where r.channel_id = q.id and r.state <= ` + stmt.Delayed + ` and (r.state = ` + stmt.Delayed + ` and not r.fifo)::integer = d.delayed
          and r.routing_key = $2
        union all
        select from leat.queue_runs r
        where r.channel_id = q.id and r.state <= ` + stmt.Delayed + ` and (r.state = ` + stmt.Delayed + ` and not r.fifo)::integer = d.delayed
          and r.routing_key is null and $2 = any (r.keys)
        limit 1
    ) waiting
    union all
    select from (
        select r.routing_key, r.keys from leat.queue_runs r
        where r.channel_id between q.id and q.id and r.state = ` + stmt.InFlight + ` and r.first_id > 0
        order by r.channel_id, r.delivery
        offset 0
    ) leased
    where leased.routing_key = $2 or $2 = any (leased.keys)
    union all
    select from leat.queue_runs r where r.channel_id = q.id and r.state = ` + stmt.Dead + ` and r.routing_key = $2)
from leat.channels q
where q.name = $1 and q.deleted_at is null`

// checkParkingQueue refuses the key if the queue has a message of it. Even a skipped dead letter counts, because it can be recovered.
func (r *pointKeysReader) checkParkingQueue(ctx context.Context) error {
	if r.state.ParkIn == "" {
		return nil
	}
	r.page.ParkedFrom = &r.state.Next
	return r.q.readViews(ctx, func(tx pgx.Tx) error {
		found, err := stmt.WithGenericPlan(ctx, tx, pgx.RowTo[bool], queueHasKeySQL, r.state.ParkIn, r.request.Key)
		if slices.Contains(found, true) { // a deleted queue has no row
			r.page.Refusal = domain.KeyParked
		}
		return err
	})
}

const keyGivenUpSQL = `-- queries.keyGivenUp
select exists (
    select from leat.points p
    cross join unnest(leat_core.given_up_offsets(p, $3)) r (offsets)
    cross join generate_series(lower(r.offsets), least(upper(r.offsets), $4) - 1) o (place)
    cross join leat_core.stream_messages(p.channel_id, o.place, 1) m
    where p.channel_id = $1 and p.name = $2 and m.routing_key = $5)`

// checkParkedSince reports whether the point has parked a message of the key since an earlier response. The consumer of the parking
// queue need not lock the key's partition, so it may have applied that message while the key was rebuilt.
func (r *pointKeysReader) checkParkedSince(ctx context.Context) error {
	from := max(*r.request.ParkedFrom, 0)
	if from >= r.state.Next {
		return nil
	}
	return r.q.pool.QueryRow(ctx, keyGivenUpSQL, r.state.Channel, r.point, from, r.state.Next, r.request.Key).Scan(&r.page.Repeat)
}

const erasedAmongSQL = `-- queries.erasedAmong
select m.stream_offset
from unnest($2::bigint[]) o (place)
cross join leat_core.stream_contents($1, o.place, 1) m
where m.payload is null and m.own_headers ? 'leat-erased'
order by 1`

// findErased finds the messages that were erased after the client had read them.
func (r *pointKeysReader) findErased(ctx context.Context) (err error) {
	buffered := r.request.Buffered
	if slices.ContainsFunc(buffered, func(o domain.Offset) bool { return o < 0 || o >= r.state.End }) {
		return request.InvalidField("buffered", "must be offsets of earlier responses")
	}
	if len(buffered) > 0 && r.cursor.erasures != r.state.Erasures {
		r.page.Erased, err = stmt.Collect(ctx, r.q.pool, pgx.RowTo[domain.Offset], erasedAmongSQL, r.state.Channel, buffered)
	}
	return err
}

// readIndex reads a page of one key of a versioned stream.
func (r *pointKeysReader) readIndex(ctx context.Context) error {
	if len(r.request.Others) > 0 || r.request.AllKeys {
		return request.InvalidField("key", "must be the only key, because the stream is versioned")
	}
	if r.cursor.next >= r.page.Below && r.request.Cursor != "" {
		return nil
	}
	page, err := r.q.Key(ctx, r.stream, r.request.Key, KeyFilter{From: r.cursor.version, Limit: MaxLimit})
	if err != nil {
		return err
	}
	if page.BeforeGap || slices.ContainsFunc(page.Gaps, func(g domain.KeyGap) bool { return g.Cause == domain.GapRetention }) {
		r.page.Refusal = domain.KeyTrimmed
		return nil
	}
	for _, m := range page.Messages {
		if m.Offset >= r.page.Below {
			page.Next = 0
			break
		}
		r.cursor.next, r.cursor.version = m.Offset+1, m.Version+1
		if r.isDelivered(m) {
			r.page.Messages = append(r.page.Messages, m)
		}
	}
	if page.Next == 0 {
		r.cursor.next = r.page.Below
	} else {
		r.cursor.version = page.Next
	}
	return nil
}

// scan searches a part of a stream without versions. There, nothing tells which keys the trimmed messages had.
func (r *pointKeysReader) scan(ctx context.Context) error {
	if r.cursor.next < r.state.First {
		r.page.Refusal = domain.KeyTrimmed
		return nil
	}
	wanted := map[string]bool{r.request.Key: true}
	for _, key := range r.request.Others {
		wanted[key] = true
	}
	below := min(r.page.Below, r.cursor.next+maxScannedMessages)
	for room, scanned := request.PageBytes(ctx), 0; r.cursor.next < below && scanned < maxScannedBytes; {
		start := domain.Start{Kind: domain.StartOffset, Offset: r.cursor.next, Epoch: r.cursor.epoch}
		page, err := r.q.StreamMessages(ctx, r.stream, StreamFilter{Start: start, Limit: int(min(MaxLimit, below-r.cursor.next))})
		if err != nil {
			return err
		}
		for _, m := range page.Messages {
			size := len(m.Payload) + len(m.Headers)
			scanned += size
			r.cursor.next = m.Offset + 1
			if !r.request.AllKeys && !wanted[m.RoutingKey] || !r.isDelivered(m) {
				continue
			}
			r.page.Messages = append(r.page.Messages, m)
			if room -= size; room <= 0 || len(r.page.Messages) == MaxLimit {
				return nil
			}
		}
	}
	return nil
}

// isDelivered reports whether a projector's handler would get a message.
func (r *pointKeysReader) isDelivered(m *domain.StreamMessage) bool {
	isErased := len(m.Payload) == 0 && bytes.Contains(m.Headers, []byte(`"leat-erased"`))
	return !isErased && (r.selects == nil || r.selects(m.RoutingKey, m.Headers))
}
