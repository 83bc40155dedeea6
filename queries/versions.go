package queries

import (
	"context"
	"errors"
	"math"

	"github.com/jackc/pgx/v5"

	"leat/eventstore"
	"leat/eventstore/domain"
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
}

// KeyPage is a page of one routing key's messages in a versioned stream, read in a single database snapshot.
type KeyPage struct {
	Version  int64 // the key's current version; 0 if it is new
	First    int64 // the lowest version that retention has not removed
	Messages []*eventstore.StreamMessage
	Next     int64 // From of the next page; 0 on the last one
	// Gaps lists the versions within this page's range that have no message, in the same order as Messages.
	Gaps []domain.KeyGap

	// Basis and SnapshotValid are set only if the filter has a Snapshot.
	Basis         string
	SnapshotValid bool
}

// keyRowSQL has the columns of a message, for the index row k and its content c.
const keyRowSQL = `
           k.stream_offset is not null and c.at is not null as kept,
           coalesce(k.routing_key, '') as routing_key,
           coalesce(k.version, 0) as version,
           coalesce(k.stream_offset, 0) as stream_offset,
           coalesce(k.message_id, 0) as message_id,
           coalesce(k.origin_id, k.message_id, 0) as origin_id,
           c.payload,
           coalesce(c.content_type, '') as content_type,
           c.headers,
           coalesce(c.at, 'epoch') as at,
           c.causes,
           coalesce(sum(coalesce(octet_length(c.payload), 0) + pg_column_size(c.headers))
               over (page rows between unbounded preceding and 1 preceding), 0) as before`

// keySQL reads a page of a routing key's messages. Versions can be missing because of erasure or retention. Retention
// leaves a tombstone (a row of leat.stream_keys without a message), but erasing the key's last message moves that
// tombstone to the erased version. So in a trimmed stream, the query takes a tombstone at any version as a sign that
// retention removed the key's first messages.
const keySQL = `-- queries.Key
with ends as materialized (
    select s.id,
           coalesce((select h.version from leat_core.key_head(s.id, $2) h), 0) as head,
           coalesce(l.first, 1) as first,
           p.spent,
           case when l.first > p.highest + 1 and (select t.first_offset > 0 from leat.streams t where t.channel_id = s.id) then (
               select l.first - 1 from leat.stream_keys k where k.channel_id = s.id and k.routing_key = $2 and k.stream_offset is null
               order by k.version
               limit 1) end as trimmed
    from leat_core.versioned_stream($1) s
    left join lateral (
        select k.version + (k.stream_offset is null)::integer
        from leat.stream_keys k
        where k.channel_id = s.id and k.routing_key = $2
        order by k.version
        limit 1) l (first) on true
    cross join lateral (
        select array_agg(array[v.version, v.highest]) as spent, coalesce(max(v.highest) filter (where v.version in (0, v.highest)), 0) as highest
        from leat_core.spent_of(s.id, $2) v
        where exists (select from leat.spent_versions a where a.channel_id = s.id)) p
), verdict as materialized (
    select b.basis, b.valid
    from ends e, leat_core.key_basis(e.id, $2, e.head, coalesce(e.trimmed, 0), e.spent, $7::bigint, $8::bigint[]) b
    where $7 is not null
)
select m.*
from (
    select e.head, e.first, coalesce(e.trimmed, 0), e.spent, (select v.basis from verdict v), (select v.valid from verdict v) is true,` + keyRowSQL + `
    from ends e
    cross join lateral (
        select array(
            (select k from leat.stream_keys k
            where not $4 and k.channel_id = e.id and k.routing_key = $2 and k.version >= greatest($3::bigint, e.first)
            order by k.version
            limit $5::integer)
            union all
            (select k from leat.stream_keys k
            where $4 and k.channel_id = e.id and k.routing_key = $2 and k.version <= least(nullif($3, 0), e.head)
            order by k.version desc
            limit $5))
        offset 0
    ) l (entries)
    left join lateral leat_core.key_contents(l.entries) k on true
    cross join lateral (select k.*) c
    window page as (order by case when $4 then -k.version else k.version end)
) m
where m.before < $6
order by case when $4 then -m.version else m.version end`

// Key reads a page of a key in a versioned stream.
func (q *Queries) Key(ctx context.Context, stream, key string, f KeyFilter) (page KeyPage, err error) {
	if checkText("stream", stream) != nil {
		return page, channelNotFound(stream)
	}
	limit, err := checkLimit(f.Limit)
	if err := errors.Join(err, checkText("key", key)); err != nil {
		return page, err
	}
	if f.From < 0 {
		return page, invalid("from", "must not be negative")
	}
	known, err := f.snapshotBasis()
	if err != nil {
		return page, err
	}
	if f.Snapshot != nil {
		f.From = min(*f.Snapshot, math.MaxInt64-1) + 1
	}
	page, err = q.keyPage(ctx, stream, key, f, limit, known)
	if err == nil && f.Snapshot != nil && !page.SnapshotValid {
		page, err = q.keyPage(ctx, stream, key, KeyFilter{Snapshot: new(int64)}, limit, nil)
		page.SnapshotValid = false
	}
	return page, wrap(err, "read a key of stream %q", stream)
}

func (q *Queries) keyPage(ctx context.Context, stream, key string, f KeyFilter, limit int, known []int64) (page KeyPage, err error) {
	var (
		basis   []int64
		trimmed int64
		spent   [][]int64
	)
	scan := func(row pgx.CollectableRow) (KeyHead, error) {
		return scanKeyRow(row, &page.Version, &page.First, &trimmed, &spent, &basis, &page.SnapshotValid)
	}
	rows, err := plannedOnce(ctx, q.pool, scan, keySQL, stream, key, f.From, f.Backwards, limit, pageBytes, f.Snapshot, known)
	if err != nil {
		return KeyPage{}, err
	}
	page.Basis = keyBasis(basis).String()
	for _, r := range rows {
		if r.Message != nil {
			page.Messages = append(page.Messages, r.Message)
		}
	}
	switch last := rows[len(rows)-1].Version; {
	case f.Backwards && last > page.First:
		page.Next = last - 1
	case !f.Backwards && last > 0 && last < page.Version:
		page.Next = last + 1
	}
	page.explainGaps(f, trimmed, spent)
	return page, nil
}

// KeyHead is a key with its last message, which is nil if retention has removed it.
type KeyHead struct {
	eventstore.KeyVersion
	Message *eventstore.StreamMessage
}

// keysSQL skips from key to key in the index. Each row has the key that follows it.
const keysSQL = `-- queries.Keys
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
    select s.next, (select v.version from leat_core.key_state(s.id, s.key) v),` + keyRowSQL + `
    from keys s
    cross join lateral leat_core.key_head(s.id, s.key) k
    left join lateral leat_core.key_content(k.message_id, k.origin_id, k.copied) c on true
    where s.n > 0
    window page as (order by s.n)
) m
where m.before < $4
order by m.routing_key`

const keysPrefix = "v."

// Keys lists the keys of a versioned stream in byte order. next is the cursor of the following page, or "".
func (q *Queries) Keys(ctx context.Context, stream, cursor string, limit int) (keys []KeyHead, next string, err error) {
	if checkText("stream", stream) != nil {
		return nil, "", channelNotFound(stream)
	}
	limit, limitErr := checkLimit(limit)
	from, err := parseKeysetCursor(keysPrefix, cursor)
	if err := errors.Join(limitErr, err); err != nil {
		return nil, "", err
	}
	var following *string
	scan := func(row pgx.CollectableRow) (KeyHead, error) {
		var version int64
		head, err := scanKeyRow(row, &following, &version)
		head.Version = version
		return head, err
	}
	keys, err = plannedOnce(ctx, q.pool, scan, keysSQL, stream, from.text, limit, pageBytes)
	if following != nil {
		next = keysetCursor{text: *following}.cursor(keysPrefix)
	}
	return keys, next, wrap(err, "list the keys of stream %q", stream)
}

// scanKeyRow scans a row's leading columns into before, and then the columns of keyRowSQL.
func scanKeyRow(row pgx.CollectableRow, before ...any) (KeyHead, error) {
	var (
		kept bool
		m    eventstore.StreamMessage
	)
	err := row.Scan(append(before, &kept, &m.RoutingKey, &m.Version, &m.Offset, &m.MessageID, &m.OriginMessageID, &m.Payload,
		&m.ContentType, &m.Headers, &m.PublishedAt, &m.CausedBy, nil)...)
	head := KeyHead{KeyVersion: eventstore.KeyVersion{RoutingKey: m.RoutingKey, Version: m.Version}}
	if kept {
		head.Message = &m
	}
	return head, err
}
