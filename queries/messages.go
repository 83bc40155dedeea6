package queries

import (
	"context"
	"math"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/eventstore"
	"leat/eventstore/priority"
	"leat/queries/internal/record"
	"leat/queries/internal/request"
	"leat/queries/internal/stmt"
)

// WholePayload reads payloads of any size.
const WholePayload = math.MaxInt32

// MessagesFilter selects messages of a queue.
type MessagesFilter struct {
	State      State     // "" selects all messages in the queue
	Reason     string    // of Dead messages, one of eventstore.DeathReasons; "" selects all
	Detail     *string   // of Dead messages: reason that the last consumer gave, or "" for none; nil selects all
	ErrorClass *string   // selects dead letters by their error class
	DiedAfter  time.Time // earliest time of dead-lettering, inclusive; zero selects all
	DiedBefore time.Time // latest time of dead-lettering, exclusive; zero selects all
	RoutingKey *string   // nil selects all
	Consumer   *string   // selects the messages that this consumer has in flight now; nil selects all
	AsOf       *Moment   // nil means now
	Cursor     string    // from an earlier page
	Limit      int       // 1 to MaxLimit; 0 is DefaultLimit
	Payload    int       // how many bytes of each payload to read: 0 to WholePayload
}

// messagesSQL reads a page of a queue's messages, which are stored in runs. It needs only the runs that straddle the
// cursor, and as many following runs as the page has rows. Each state is read from an index. In-flight runs and the
// waiting runs of FIFO queues have no index in ID order, so all of them are read.
const messagesSQL = `-- queries.Messages
with runs as (
    (
        select r.*
        from (
            select * from leat.queue_runs r where r.channel_id = $1 and ` + readyRunsSQL + `
            union all
            select * from leat.queue_runs r where r.channel_id = $1 and ` + dueRunsSQL + `
            union all
            select * from leat.queue_runs r where r.channel_id = $1 and ` + delayedRunsSQL + `
            union all
            select * from leat.queue_runs r where r.channel_id = $1 and ` + inFlightRunsSQL + `
            union all
            select * from leat.queue_runs r where r.channel_id = $1 and ` + fifoRunsSQL + `
            union all
            select * from leat.queue_runs r where r.channel_id = $1 and ` + deadRunsSQL + `
        ) r
        where ` + runSpansCursorSQL + `
    )
    union all
    (
        select r.*
        from generate_series((select least(0, 9 - c.max_priority) from leat.channels c where c.id = $1), 9) k (rank)
        cross join lateral (
            select *
            from leat.queue_runs r
            where r.channel_id = $1 and ` + readyRunsSQL + ` and r.rank = k.rank and ` + runsAfterCursorSQL + `
        ) r
    )
    union all
    (select * from leat.queue_runs r where r.channel_id = $1 and ` + dueRunsSQL + ` and ` + runsAfterCursorSQL + `)
    union all
    (select * from leat.queue_runs r where r.channel_id = $1 and ` + delayedRunsSQL + ` and ` + runsAfterCursorSQL + `)
    union all
    (select * from leat.queue_runs r where r.channel_id = $1 and ` + inFlightRunsSQL + ` and ` + runsAfterCursorSQL + `)
    union all
    (select * from leat.queue_runs r where r.channel_id = $1 and ` + fifoRunsSQL + ` and ` + runsAfterCursorSQL + `)
    union all
    (select * from leat.queue_runs r where r.channel_id = $1 and ` + deadRunsSQL + ` and ` + runsAfterCursorSQL + `)
)` + messagesOfRunsSQL + pageOfMessagesSQL

// keyMessagesSQL reads a page of a queue's messages for one routing key. An index provides the key's waiting messages
// in ID order, but rows of leat.queue_runs that batch messages of several keys have to be scanned.
const keyMessagesSQL = `-- queries.keyMessages
with runs as (
    (
        select r.*
        from (
            select * from leat.queue_runs r where r.channel_id = $1 and ` + waitingRunsSQL + `
            union all
            select * from leat.queue_runs r where r.channel_id = $1 and ` + inFlightRunsSQL + `
            union all
            select * from leat.queue_runs r where r.channel_id = $1 and ` + deadRunsSQL + `
        ) r
        where ` + hasKeySQL + ` and ` + runSpansCursorSQL + `
    )
    union all
    (
        select r.*
        from generate_series((select least(0, 9 - c.max_priority) from leat.channels c where c.id = $1), 9) k (rank)
        cross join generate_series(0, 1) d (delayed)
        cross join lateral (
            (select * from leat.queue_runs r
             where r.channel_id = $1 and r.routing_key = $10 and ` + waitingRunsSQL + ` and ` + matchesKeyIndexSQL + ` and ` + runsAfterCursorSQL + `)
            union all
            (select * from leat.queue_runs r
             where r.channel_id = $1 and r.routing_key is null and $10 = any (r.keys) and ` + waitingRunsSQL + ` and ` + matchesKeyIndexSQL + ` and ` + runsAfterCursorSQL + `)
        ) r
    )
    union all
    (select * from leat.queue_runs r where r.channel_id = $1 and ` + hasKeySQL + ` and ` + inFlightRunsSQL + ` and ` + runsAfterCursorSQL + `)
    union all
    (select * from leat.queue_runs r where r.channel_id = $1 and r.routing_key = $10 and ` + deadRunsSQL + ` and ` + runsAfterCursorSQL + `)
)` + messagesOfRunsSQL + ` and coalesce(r.routing_key, i.key) = $10` + pageOfMessagesSQL

const (
	hasKeySQL          = `(r.routing_key = $10 or $10 = any (r.keys))`
	matchesKeyIndexSQL = `(r.state = ` + stmt.Delayed + ` and not r.fifo)::integer = d.delayed and r.rank = k.rank` // matches the columns of the index runs_key
)

// Conditions of the partial indexes of leat.queue_runs. They also exclude states that the
// filter does not want.
const (
	readyRunsSQL          = `r.state = ` + stmt.Ready + ` and not r.fifo and coalesce($4::smallint, ` + stmt.Ready + `) = ` + stmt.Ready
	dueRunsSQL            = `(r.state = ` + stmt.InFlight + ` or (r.state = ` + stmt.Delayed + ` and not r.fifo)) and coalesce(r.state = ` + stmt.Delayed + `, false) and r.due_at <= statement_timestamp() and $4::smallint = ` + stmt.Ready
	delayedRunsSQL        = `r.state = ` + stmt.Delayed + ` and r.first_id > 0 and coalesce(not r.fifo, false) and coalesce($4::smallint, ` + stmt.Delayed + `) = ` + stmt.Delayed + ` and ` + stateFilterSQL
	fifoRunsSQL           = `r.state <= ` + stmt.Delayed + ` and r.fifo and exists (select from leat.channels c where c.id = $1 and c.mode = 'fifo') and ` + waitingStateFilterSQL
	waitingRunsSQL        = `r.state <= ` + stmt.Delayed + ` and ` + waitingStateFilterSQL
	inFlightRunsSQL       = `r.state = ` + stmt.InFlight + ` and r.first_id > 0 and coalesce($4::smallint, ` + stmt.InFlight + `) = ` + stmt.InFlight + ` and ` + consumerFilterSQL
	deadRunsSQL           = `r.state = ` + stmt.Dead + ` and coalesce($4::smallint, ` + stmt.Dead + `) = ` + stmt.Dead + ` and ` + deadLetterCauseFilterSQL + ` and ($8::timestamptz is null or r.died_at >= $8) and ($9::timestamptz is null or r.died_at < $9)`
	waitingStateFilterSQL = `coalesce($4::smallint, ` + stmt.Ready + `) < ` + stmt.InFlight + ` and ` + stateFilterSQL
)

// deadLetterCauseFilterSQL filters dead letters by the reason, detail and error class in $7. A missing detail or error class is
// compared as "".
const deadLetterCauseFilterSQL = `(($7::text[])[1] is null or cause ->> 'reason' = ($7::text[])[1])
      and (($7::text[])[2] is null or leat_core.has_detail(cause, ($7::text[])[2]))
      and (($7::text[])[3] is null or coalesce(cause ->> 'errorClass', '') = ($7::text[])[3])`

// consumerFilterSQL filters by the consumer that follows those three in $7. Its name is cut as in the list of consumers.
const consumerFilterSQL = `(($7::text[])[4] is null or left(coalesce(r.owner, ''), 200) = left(($7::text[])[4], 200))`

// A due message is ready, even if the sweeper has not moved it yet.
const (
	effectiveStateSQL = `case when r.state = ` + stmt.Delayed + ` and r.due_at <= statement_timestamp() then ` + stmt.Ready + ` else r.state end`
	stateFilterSQL    = `($4::smallint is null or $4 = ` + effectiveStateSQL + `)`
)

// Conditions for runs whose message IDs straddle the cursor, and for those that start after it.
const (
	runSpansCursorSQL  = `$2::bigint > 0 and r.first_id <= $2 and r.ids[cardinality(r.ids)] > $2`
	runsAfterCursorSQL = `r.first_id > $2 order by r.first_id limit $3`
)

const messagesOfRunsSQL = `, page as (
    select i.id, coalesce(i.origin, i.id) as origin, coalesce(r.routing_key, i.key) as routing_key, r.rank, r.deliveries, r.due_at,
           r.expires_at, r.delivery, r.owner, r.cause, r.died_at, r.headers, ` + effectiveStateSQL + ` as shown
    from runs r
    cross join lateral unnest(r.ids, r.origins, r.keys) i (id, origin, key)
    where i.id > $2`

const pageOfMessagesSQL = `
    order by i.id
    limit $3
)` + selectPageMessagesSQL

const selectPageMessagesSQL = `
select q.id,
       q.origin,
       q.routing_key,
       9 - q.rank,
       q.shown,
       q.deliveries,
       coalesce(q.at, 'epoch'),
       case when q.cause ->> 'reason' = 'circuit_open' then (q.cause ->> 'dueAt')::timestamptz else q.due_at end,
       case when q.cause ->> 'reason' = 'circuit_open' then (q.cause ->> 'expiresAt')::timestamptz else q.expires_at end,
       coalesce(q.delivery, 0),
       coalesce(q.owner, ''),
       coalesce(q.cause ->> 'reason', ''),
       coalesce(q.cause ->> 'detail', ''),
       coalesce(q.cause ->> 'errorClass', ''),
       q.died_at,
       case when $5 > 0 then substr(q.payload, 1, $5) end,
       case when octet_length(q.payload) > $5 then octet_length(q.payload) else 0 end,
       coalesce(q.content_type, 'application/json'),
       coalesce(q.own_headers, '{}') || coalesce(q.headers, '{}'),
       q.causes,
       q.total
from (
    select p.*,
           e.at,
           e.payload,
           e.content_type,
           e.headers as own_headers,
           e.data -> 'causedBy' as causes,
           count(*) over () as total,
           sum(least(coalesce(octet_length(e.payload), 0), $5) + coalesce(pg_column_size(e.headers), 0))
               over (order by p.id rows between unbounded preceding and 1 preceding) as before
    from page p
    left join lateral leat_core.event(p.origin) e on true
) q
where coalesce(q.before, 0) < $6
order by q.id`

// Messages lists messages of a queue by message id, without taking them. The second result
// is the cursor of the next page, or "" on the last page.
func (q *Queries) Messages(ctx context.Context, queue string, f MessagesFilter) (page []Message, next string, err error) {
	after, limit, err := request.ParsePageParams(f.Cursor, f.Limit)
	if err != nil {
		return nil, "", err
	}
	if f.Consumer != nil && f.State == "" {
		f.State = InFlight
	}
	state, err := stateNumber(f.State)
	if err != nil {
		return nil, "", err
	}
	if err := f.check(); err != nil {
		return nil, "", err
	}
	var rows []rowWithTotal[Message]
	if f.AsOf != nil {
		rows, err = q.messagesAsOf(ctx, queue, f, after, limit, state)
	} else {
		rows, err = q.currentMessages(ctx, queue, f, after, limit, state)
	}
	if err != nil {
		return nil, "", stmt.Wrap(err, "look into queue %q", queue)
	}
	page, next = trimPage(rows, limit, func(m Message) int64 { return int64(m.ID) })
	return setChannel(queue, page), next, nil
}

func (f *MessagesFilter) check() error {
	for field, text := range map[string]*string{"routingKey": f.RoutingKey, "detail": f.Detail, "errorClass": f.ErrorClass, "consumer": f.Consumer} {
		if text != nil {
			if err := request.CheckText(field, *text); err != nil {
				return err
			}
		}
	}
	if f.Consumer != nil && (f.State != InFlight || f.AsOf != nil) {
		return request.InvalidField("consumer", "selects messages that are in flight now, so it excludes asOf and other states")
	}
	if f.Reason != "" && (f.State != Dead || !eventstore.IsDeathReason(f.Reason)) {
		return request.InvalidField("reason", "must be one of %s, of dead messages", strings.Join(eventstore.DeathReasons(), ", "))
	}
	return nil
}

func (q *Queries) currentMessages(
	ctx context.Context, queue string, f MessagesFilter, after request.Cursor, limit int, state *int16,
) (rows []rowWithTotal[Message], err error) {
	if f.RoutingKey == nil {
		ctx = priority.With(ctx, priority.Listing)
	}
	err = q.readViews(ctx, func(tx pgx.Tx) error {
		id, err := queueID(ctx, tx, queue)
		if err != nil {
			return err
		}
		sql := messagesSQL
		args := []any{
			id, after, limit + 1, state, f.Payload, request.PageBytes(ctx), append(f.deadLetterCauseArg(), f.Consumer),
			stmt.OptionalTime(f.DiedAfter), stmt.OptionalTime(f.DiedBefore),
		}
		if f.RoutingKey != nil {
			sql, args = keyMessagesSQL, append(args, *f.RoutingKey)
		}
		rows, err = stmt.Collect(ctx, tx, withTotal(scanMessage), sql, args...)
		if err != nil {
			return err
		}
		messages := make([]*Message, len(rows))
		for i := range rows {
			messages[i] = &rows[i].row
		}
		if err := fillDeadKinds(ctx, tx, queue, messages...); err != nil {
			return err
		}
		return fillForwardings(ctx, tx, queue, messages...)
	})
	return rows, err
}

// deadLetterCauseArg returns the dead-letter filters (reason, detail and error class) as the array parameter that deadLetterCauseFilterSQL expects.
func (f *MessagesFilter) deadLetterCauseArg() []*string {
	return []*string{stmt.NullIfEmpty(f.Reason), f.Detail, f.ErrorClass}
}

// setChannel sets the channel of the messages.
func setChannel(queue string, page []Message) []Message {
	for i := range page {
		page[i].Channel = queue
	}
	return page
}

func stateNumber(s State) (*int16, error) {
	if s == "" {
		return nil, nil
	}
	for i, name := range record.StateByNumber {
		if name == s {
			n := int16(i)
			return &n, nil
		}
	}
	return nil, request.InvalidField("state", "must be ready, delayed, inFlight or dead")
}

func scanMessage(row pgx.CollectableRow, total *int) (m Message, err error) {
	var state int16
	err = row.Scan(&m.ID, &m.OriginID, &m.RoutingKey, &m.Priority, &state, &m.Attempts, &m.PublishedAt, &m.DueAt, &m.ExpiresAt,
		&m.Delivery, &m.Owner, &m.Reason, &m.Detail, &m.ErrorClass, &m.DiedAt, &m.Payload, &m.PayloadSize, &m.ContentType,
		&m.Headers, &m.CausedBy, total)
	if err != nil {
		return m, err
	}
	m.State = record.StateByNumber[state]
	switch m.State {
	case InFlight:
		m.LeaseUntil, m.DueAt = m.DueAt, nil
	case Ready:
		m.DueAt = nil
	case Dead:
		m.Delivery = 0 // for a dead letter, this column holds the dead-letter event's position instead
	}
	return m, nil
}

// rowWithTotal is a result row, along with the number of rows that its page would have if it had no byte limit.
type rowWithTotal[T any] struct {
	row   T
	total int
}

// withTotal makes a scan function for rows that have the total as their last column.
func withTotal[T any](scan func(row pgx.CollectableRow, total *int) (T, error)) pgx.RowToFunc[rowWithTotal[T]] {
	return func(row pgx.CollectableRow) (s rowWithTotal[T], err error) {
		s.row, err = scan(row, &s.total)
		return s, err
	}
}

// trimPage removes the extra row that was fetched to detect a next page, and returns that page's cursor.
func trimPage[T any](rows []rowWithTotal[T], limit int, id func(T) int64) (page []T, next string) {
	for _, r := range rows[:min(len(rows), limit)] {
		page = append(page, r.row)
	}
	if len(page) > 0 && rows[0].total > len(page) {
		next = request.Cursor(id(page[len(page)-1])).String()
	}
	return page, next
}
