package streamlog

import (
	"context"
	"slices"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"

	"leat/eventstore/domain"
)

// One range scan reads the original messages of copies if their positions span less than rangeScanSpanFactor times their
// number. It has to be planned, which pays only from minRangeScanMessages messages on.
const rangeScanSpanFactor, minRangeScanMessages = 4, 128

// contentQueryPrefix and contentQuerySuffix are the SQL shared by contentSQL and contentByRangeSQL. They join message copies (u) with their
// originals (e), up to the page's size limit. A copy's headers override those of the original.
const (
	contentQueryPrefix = `
select q.n,
       q.content_type,
       q.headers,
       q.payload,
       q.causes
from (
    select u.n,
           e.content_type,
           case when u.overlay is null then e.headers else coalesce(e.headers, '{}') || u.overlay::jsonb end as headers,
           e.payload,
           e.causes,
           sum(octet_length(e.payload) + coalesce(pg_column_size(e.headers), 0))
               over (order by u.n rows between unbounded preceding and 1 preceding) as before`
	contentQuerySuffix = `
) q
where coalesce(q.before, 0) < $3
order by q.n`
)

// contentSQL finds each original message by the primary key. The subquery hides the array's length from the planner,
// which would otherwise prefer a new plan for each short page.
const contentSQL = `-- streamlog.content` + contentQueryPrefix + `
    from rows from (unnest((select $2::text[])), leat_core.contents_at($1::bigint[])) with ordinality u (overlay, at, channel_id, content_type, headers, payload, causes, n)
    cross join lateral (select u.*) e
    where u.at is not null` + contentQuerySuffix

// contentByRangeSQL is contentSQL for original messages that are close together, as after one
// publish. It reads them as a range.
//
//	Hash Join
//	  Hash Cond: (u.origin = e."position")
//	  ->  Function Scan on u
//	  ->  Hash
//	        ->  Append
//	              ->  Index Scan using events_1_pkey on events_1
//	                    Index Cond: (("position" >= $4) AND ("position" <= $5))
//
// PostgreSQL plans the statement each time, because the positions exclude the other
// partitions. The statement casts each header separately: the planner would evaluate a cast
// of the whole array, which took a second for 10,000 headers.
const contentByRangeSQL = `-- streamlog.dense` + contentQueryPrefix + `
    from unnest($1::bigint[], $2::text[]) with ordinality u (origin, overlay, n)
    join (select *, data -> 'causedBy' as causes from leat.events) e on e.position = u.origin
    where e.position >= $4
      and e.position <= $5` + contentQuerySuffix

// fetchContent loads the payloads and headers of the page's message copies from their originals. If that reaches the
// size limit, it truncates the page before the first copy that was not loaded.
func (b *pageBuilder) fetchContent(ctx context.Context, conn *pgx.Conn) error {
	origins := make([]int64, len(b.pendingCopies))
	overlays := make([]*string, len(b.pendingCopies))
	for i, c := range b.pendingCopies {
		origins[i] = int64(b.page.Messages[c.index].OriginMessageID)
		overlays[i] = c.headerOverlay
	}
	sql, args := contentSQL, []any{origins, overlays, b.maxBytes}
	if low, high := slices.Min(origins), slices.Max(origins); len(origins) >= minRangeScanMessages && high-low < rangeScanSpanFactor*int64(len(origins)) {
		sql, args = contentByRangeSQL, []any{pgx.QueryExecModeCacheDescribe, origins, overlays, b.maxBytes, low, high}
	}
	rows, err := conn.Query(ctx, sql, args...)
	if err != nil {
		return err
	}
	var (
		n, done     int
		contentType pgtype.DriverBytes
		headers     []byte
		payload     pgtype.DriverBytes
		causes      []domain.MessageID
	)
	_, err = pgx.ForEachRow(rows, []any{&n, &contentType, &headers, &payload, &causes}, func() error {
		if n != done+1 {
			return nil // no content was returned for an earlier copy, so the page ends before that copy
		}
		m := b.page.Messages[b.pendingCopies[done].index]
		m.ContentType = b.stringCache.contentType(contentType)
		m.Headers = headers
		m.CausedBy, causes = causes, nil
		m.Payload = append(make([]byte, 0, len(payload)), payload...)
		b.page.Bytes += m.Size()
		done++
		return nil
	})
	if err != nil {
		return err
	}
	if done < len(b.pendingCopies) {
		b.truncateAt(b.pendingCopies[done].index)
	}
	return nil
}
