package queries

import (
	"context"
	"errors"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/domain"
	"leat/queries/internal/request"
	"leat/queries/internal/stmt"
)

const pageEndSQL = `-- queries.pageEnd
select leat_core.page_end($1, $2, $3, $4, $5)`

// messagesAsOfSQL returns a page of a queue's messages at a past position, with IDs up to $13. A message whose events
// retention has dropped cannot be filtered, so it is always listed, with origin 0, which matches no event.
const messagesAsOfSQL = `-- queries.messagesAsOf
with page as (
    select f.id, case when f.gone then 0 else coalesce(f.origin, f.id) end as origin, f.routing_key, f.rank, f.deliveries, f.due_at,
        f.expires_at, f.delivery, f.owner, f.cause, f.died_at, f.headers, f.shown
    from leat_core.messages_at($11, $12, array[$1::integer], int8range($2, $13, '(]'), $4::smallint,
        case when $10::text is null and ($4 = ` + stmt.Dead + ` or num_nonnulls(variadic $7::text[]) + num_nonnulls($8::timestamptz, $9::timestamptz) = 0)
            then $3::bigint end,
        filter => row($10, ($7::text[])[1], ($7::text[])[2], ($7::text[])[3], $8, $9, null)) f
    where f.gone or (
      ($10 is null or f.routing_key = $10)
      and ` + deadLetterCauseFilterSQL + `
      and ($8 is null or f.died_at >= $8)
      and ($9 is null or f.died_at < $9))
    order by f.id
    limit $3
)` + selectPageMessagesSQL

// messagesAsOf replays only a range of IDs after the cursor, and widens it until the page is full. So the total cost of
// all pages is proportional to the queue's length.
func (q *Queries) messagesAsOf(
	ctx context.Context, queue string, f MessagesFilter, after request.Cursor, limit int, state *int16,
) (rows []rowWithTotal[Message], err error) {
	m := *f.AsOf
	channel, err := q.queueAt(ctx, queue, m)
	if err == nil {
		err = q.db.CheckReconstructable(ctx, m, &channel)
	}
	if err != nil {
		return nil, err
	}
	after = min(after, request.Cursor(m.Position))
	err = q.withAsOfTx(ctx, m, func(tx pgx.Tx) error {
		for wanted := int64(limit + 1); ; wanted *= 16 {
			var end *domain.MessageID
			err := tx.QueryRow(ctx, pageEndSQL, m.Position, channel, after, state, wanted).Scan(&end)
			if err == nil {
				rows, err = stmt.Collect(ctx, tx, withTotal(scanMessage), messagesAsOfSQL, channel, after, limit+1, state, f.Payload, request.PageBytes(ctx),
					f.deadLetterCauseArg(), stmt.OptionalTime(f.DiedAfter), stmt.OptionalTime(f.DiedBefore), f.RoutingKey, m.Position, m.At, end)
			}
			if err != nil || end == nil || len(rows) > 0 && rows[0].total > limit {
				return err
			}
		}
	})
	for _, r := range rows {
		if r.row.PublishedAt.Unix() == 0 { // the message was in the queue then, but its payload has left the log since
			return nil, errors.Join(err, q.db.CheckRetained(ctx, domain.Position(r.row.OriginID)))
		}
	}
	return rows, err
}
