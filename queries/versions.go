package queries

import (
	"cmp"
	"context"
	"errors"
	"math"
	"slices"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"

	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/queries/internal/request"
	"leat/queries/internal/stmt"
)

// KeyFilter selects messages of a key.
type KeyFilter struct {
	From      int64 // version of the page's first message; 0: the oldest, or the newest if Backwards
	Backwards bool
	Limit     int // 1 to MaxLimit; 0 is DefaultLimit

	// Snapshot is the version at which the application last saved a snapshot of the key's state, or 0 if it has none.
	// If set, it overrides From: the page starts after that version if the snapshot is still valid, and otherwise at
	// the oldest message.
	Snapshot *int64
	Basis    string // validity token from the KeyPage that the snapshot was built from

	// AsOf leaves out the messages that came after its position or, if that is 0, after its time. The moment may be older
	// than the log. It cannot be combined with Snapshot.
	AsOf *Moment
}

// KeyPage is a page of one routing key's messages in a versioned stream, read in a single database snapshot.
type KeyPage struct {
	Version  int64 // the key's current version; 0 if it is new
	First    int64 // the lowest version that retention has not removed
	Messages []*domain.StreamMessage
	Next     int64 // From of the next page; 0 on the last one
	// Gaps lists the versions within this page's range that have no message, in the same order as Messages.
	Gaps []domain.KeyGap
	// BeforeGap is set if the stream has lost messages in a gap of the log after the key's last one. Some may have been the key's.
	BeforeGap bool
	// PartlyErased is set if an event of the key was erased, but not all. The events from before an erasure of the whole key
	// do not count. If the filter has a Snapshot, this covers the whole key, and otherwise the page.
	PartlyErased bool
	// Omitted says so if the filter has AsOf, and Version is only an upper bound.
	Omitted []spec.Omission

	// Basis and SnapshotValid are set only if the filter has a Snapshot.
	Basis         string
	SnapshotValid bool

	Audited bool // the stream's policy asks for this read to be recorded, with commands.Broker.NoteRead
}

// keyPageSQL reads a page of a routing key's messages, and then a row with the state of the key.
const keyPageSQL = `-- queries.Key
select * from leat_core.key_page($1, $2, $3, $4, $5, $6, $7, $8)`

// Key reads a page of a key in a versioned stream.
func (q *Queries) Key(ctx context.Context, stream, key string, f KeyFilter) (page KeyPage, err error) {
	if request.CheckText("stream", stream) != nil {
		return page, request.ChannelNotFound(stream)
	}
	limit, err := request.CheckLimit(f.Limit)
	if err := errors.Join(err, request.CheckText("key", key)); err != nil {
		return page, err
	}
	if f.From < 0 {
		return page, request.InvalidField("from", "must not be negative")
	}
	known, err := f.parseSnapshotToken()
	if err != nil {
		return page, err
	}
	if f.AsOf != nil {
		page, err = q.keyPageAsOf(ctx, stream, key, f, limit)
		return page, stmt.Wrap(err, "read a key of stream %q as of a moment", stream)
	}
	if f.Snapshot != nil {
		f.From = min(*f.Snapshot, math.MaxInt64-1) + 1
	}
	page, err = q.keyPage(ctx, stream, key, f, limit, known)
	if err == nil && f.Snapshot != nil && !page.SnapshotValid {
		page, err = q.keyPage(ctx, stream, key, KeyFilter{Snapshot: new(int64)}, limit, nil)
		page.SnapshotValid = false
	}
	return page, stmt.Wrap(err, "read a key of stream %q", stream)
}

func (q *Queries) keyPage(ctx context.Context, stream, key string, f KeyFilter, limit int, known []int64) (page KeyPage, err error) {
	var (
		row                  streamKeyRow
		last                 int64 // the version of the page's last entry
		head, first, trimmed pgtype.Int8
		spent                [][]int64
		lost                 []int64 // versions whose messages the index lists, but the log lacks
		basis                pgtype.FlatArray[int64]
		valid, audited, gap  pgtype.Bool
	)
	rows, _ := q.pool.Query(ctx, keyPageSQL, stream, key, f.From, f.Backwards, limit, request.PageBytes(ctx), f.Snapshot, known)
	_, err = pgx.ForEachRow(rows, append(row.scanTargets(), &head, &first, &trimmed, &spent, &basis, &valid, &audited, &gap), func() error {
		if head.Valid {
			return nil
		}
		if m := row.message(key); m != nil {
			page.Messages = append(page.Messages, m)
		} else if row.offset.Valid {
			lost = append(lost, row.version.Int64)
		}
		last = row.version.Int64
		return nil
	})
	if err != nil {
		return KeyPage{}, err
	}
	page.Version = head.Int64
	page.First = first.Int64
	page.SnapshotValid = valid.Bool
	page.Audited = audited.Bool
	page.Basis = domain.Basis(basis).String()
	page.BeforeGap = gap.Bool
	page.PartlyErased = basis != nil && basis[2] != 0
	switch {
	case f.Backwards && last > page.First:
		page.Next = last - 1
	case !f.Backwards && last > 0 && last < page.Version:
		page.Next = last + 1
	}
	page.explainGaps(f, trimmed.Int64, spent, lost)
	return page, nil
}

// KeyHead is a key with its last message, which is nil if retention has removed it.
type KeyHead struct {
	domain.KeyVersion
	Message *domain.StreamMessage
}

// streamKeysSQL skips from key to key in the index. Each row has the key that follows it.
const streamKeysSQL = `-- queries.Keys
with recursive keys (id, n, key, next) as (
    select s.id, 0, '' collate "C", (select min(k.routing_key) from leat.stream_keys k where k.channel_id = s.id and k.routing_key >= $2)
    from leat_core.versioned_stream($1) s
    union all
    select s.id, s.n + 1, s.next, (select min(k.routing_key) from leat.stream_keys k where k.channel_id = s.id and k.routing_key > s.next)
    from keys s
    where s.next is not null and s.n < $3
)
select m.*
from (
    select s.next, (select v.version from leat_core.key_state(s.id, s.key) v), k.routing_key,
           k.version, k.stream_offset, k.message_id, k.origin_id, c.payload, c.content_type, c.headers, c.at, c.causes,
           coalesce(sum(coalesce(octet_length(c.payload), 0) + pg_column_size(c.headers))
               over (order by s.n rows between unbounded preceding and 1 preceding), 0) as before
    from keys s
    cross join lateral leat_core.key_head(s.id, s.key) k
    left join lateral leat_core.key_content(k.message_id, k.origin_id, k.copied) c on true
    where s.n > 0
) m
where m.before < $4
order by m.routing_key`

const streamKeysCursorPrefix = "v."

// Keys lists the keys of a versioned stream in byte order. next is the cursor of the following page, or "".
func (q *Queries) Keys(ctx context.Context, stream, cursor string, limit int) (keys []KeyHead, next string, err error) {
	if request.CheckText("stream", stream) != nil {
		return nil, "", request.ChannelNotFound(stream)
	}
	limit, limitErr := request.CheckLimit(limit)
	from, err := request.ParseKeysetCursor(streamKeysCursorPrefix, cursor)
	if err := errors.Join(limitErr, err); err != nil {
		return nil, "", err
	}
	var following *string
	scan := func(row pgx.CollectableRow) (KeyHead, error) {
		var (
			head KeyHead
			last streamKeyRow
		)
		err := row.Scan(slices.Concat([]any{&following, &head.Version, &head.RoutingKey}, last.scanTargets(), []any{nil})...)
		head.Message = last.message(head.RoutingKey)
		return head, err
	}
	keys, err = stmt.WithGenericPlan(ctx, q.pool, scan, streamKeysSQL, stream, from.SortText, limit, request.PageBytes(ctx))
	if following != nil {
		next = request.KeysetCursor{SortText: *following}.Encode(streamKeysCursorPrefix)
	}
	return keys, next, stmt.Wrap(err, "list the keys of stream %q", stream)
}

// streamKeyRow holds an entry of leat.stream_keys with its content. A tombstone has only a version.
type streamKeyRow struct {
	version, offset, id, origin pgtype.Int8
	payload, headers            []byte
	causes                      []domain.MessageID
	contentType                 pgtype.Text
	at                          pgtype.Timestamptz
}

func (r *streamKeyRow) scanTargets() []any {
	return []any{&r.version, &r.offset, &r.id, &r.origin, &r.payload, &r.contentType, &r.headers, &r.at, &r.causes}
}

// message returns the row's message, or nil if the log no longer has it.
func (r *streamKeyRow) message(key string) *domain.StreamMessage {
	if !r.offset.Valid || !r.at.Valid {
		return nil
	}
	return &domain.StreamMessage{
		RoutingKey: key, Version: r.version.Int64, Offset: domain.Offset(r.offset.Int64),
		MessageID: domain.MessageID(r.id.Int64), OriginMessageID: domain.MessageID(cmp.Or(r.origin.Int64, r.id.Int64)),
		Payload: r.payload, ContentType: r.contentType.String, Headers: r.headers, PublishedAt: r.at.Time, CausedBy: slices.Clone(r.causes),
	}
}

// parseSnapshotToken validates the filter's snapshot fields, and parses Basis, the snapshot's validity token. It returns nil
// if there is none.
func (f KeyFilter) parseSnapshotToken() (basis domain.Basis, err error) {
	switch {
	case f.Snapshot == nil && f.Basis != "":
		return nil, request.InvalidField("basis", "needs the version of its snapshot")
	case f.Snapshot == nil:
		return nil, nil
	case *f.Snapshot < 0:
		return nil, request.InvalidField("snapshot", "must not be negative")
	case f.AsOf != nil:
		return nil, request.InvalidField("snapshot", "cannot be combined with asOf")
	case f.From != 0 || f.Backwards:
		return nil, request.InvalidField("snapshot", "cannot be combined with from or backwards")
	case f.Basis == "":
		return nil, nil
	}
	if basis = domain.ParseBasis(f.Basis); basis == nil {
		return nil, request.InvalidField("basis", "must be the basis of an earlier response")
	}
	return basis, nil
}
