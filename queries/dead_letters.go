package queries

import (
	"cmp"
	"context"
	"math"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/domain"
	"leat/eventstore/priority"
	"leat/queries/internal/request"
	"leat/queries/internal/stmt"
)

// DeadLettersFilter selects dead letters of a queue.
type DeadLettersFilter struct {
	RoutingKey *string   // nil selects all
	Reason     string    // one of eventstore.DeathReasons; "" selects all
	Detail     *string   // reason that the last consumer gave, or "" for none; nil selects all
	ErrorClass *string   // error class that the last consumer gave, or "" for none; nil selects all
	DiedAfter  time.Time // inclusive; zero selects all
	DiedBefore time.Time // exclusive; zero selects all
	Cursor     string    // from an earlier page
	Limit      int       // 1 to MaxLimit; 0 is DefaultLimit
	AsOf       *Moment   // nil means now
	Payload    int       // how many bytes of each payload to read: 0 to WholePayload
}

// DeadLetters lists the dead letters of a queue by message id. The second result is the
// cursor of the next page, or "" on the last page.
func (q *Queries) DeadLetters(ctx context.Context, queue string, f DeadLettersFilter) (page []Message, next string, err error) {
	return q.Messages(ctx, queue, f.toMessagesFilter())
}

func (f *DeadLettersFilter) toMessagesFilter() MessagesFilter {
	return MessagesFilter{
		State: Dead, RoutingKey: f.RoutingKey, Reason: f.Reason, Detail: f.Detail, ErrorClass: f.ErrorClass,
		DiedAfter: f.DiedAfter, DiedBefore: f.DiedBefore, AsOf: f.AsOf, Cursor: f.Cursor, Limit: f.Limit, Payload: f.Payload,
	}
}

// DeadLetterGroup is the dead letters of a queue that died for the same reason.
type DeadLetterGroup struct {
	Channel     string
	Reason      string
	Detail      string  // reason that the last consumer gave, with * for ids, email addresses and quoted values if they differ; "" for none
	ErrorClass  string  // error class that the last consumer gave; "" for none
	RoutingKey  *string // nil unless the groups are divided by routing key
	Messages    int64
	FirstAt     time.Time // when the first message was dead-lettered
	LastAt      time.Time // when the last message was dead-lettered
	LastMessage domain.MessageID
	PartOf      string // with ByCause: the Detail of the group that was divided, or ""
}

// DeadLetterGroups is a page of groups of dead letters, the largest first.
type DeadLetterGroups struct {
	Groups   []DeadLetterGroup
	Messages int64  // number of all dead letters that were counted, also in groups beyond the limit
	Complete bool   // whether all matching dead letters were counted
	Next     string // cursor of the next page, or "" on the last page
}

// DeadLetterGroupsFilter selects dead letters to count. AsOf and Payload are not used.
type DeadLetterGroupsFilter struct {
	DeadLettersFilter
	Queue    string             // "" selects all of Channels
	Channels []domain.ChannelID // nil selects all
	ByKey    bool               // whether to divide the groups by routing key
	ByClass  bool               // whether to join the groups of an error class, whatever their Detail
	ByCause  bool               // whether to divide the groups by the values that repeat in their details, such as status codes
	Like     *string            // only the groups that a dead letter with this exact detail belongs to; nil selects all
}

// preferBitmapScanSQL makes the planner use a bitmap scan for grouping dead letters. It reads their rows in physical order,
// which is five times as fast as an index scan.
const preferBitmapScanSQL = `-- queries.preferBitmapScan
select set_config('enable_bitmapscan', 'on', true),
       set_config('enable_indexscan', 'off', true),
       set_config('work_mem', '64MB', true)`

// deadLetterGroupsSQL returns every group that may be divided, because its causes can belong to any page. If the page is not
// full, other groups fill it, so that even an empty one has a row with the totals.
const deadLetterGroupsSQL = `-- queries.DeadLetterGroups
with groups as materialized (
    select r.channel_id,
           r.reason,
           case when count(*) = 1 then min(r.detail) else leat_core.without_values(r.detail) end as detail,
           r.error_class,
           r.routing_key,
           sum(r.messages) as messages,
           min(r.first_at) as first_at,
           max(r.last_at) as last_at,
           max(r.last_message) as last_message,
           sum(sum(r.messages)) over () as all_messages,
           sum(sum(r.runs)) over () as all_runs,
           json_agg(json_build_object('detail', r.detail, 'messages', r.messages, 'firstAt', r.first_at, 'lastAt', r.last_at,
               'lastMessage', r.last_message)) filter (where $10) as reasons,
           $9 or $11::text is null or bool_or(r.detail = $11) as wanted,
           $10 and count(*) > 1 as divisible
    from ( -- group identical reasons first, because normalizing them is slow
        select r.channel_id,
               coalesce(r.cause ->> 'reason', '') as reason,
               case when $9 then '' else coalesce(r.cause ->> 'detail', '') end as detail,
               coalesce(r.cause ->> 'errorClass', '') as error_class,
               case when $2 then r.routing_key end as routing_key,
               sum(cardinality(r.ids)) as messages,
               min(r.died_at) as first_at,
               max(r.died_at) as last_at,
               max(r.ids[cardinality(r.ids)]) as last_message,
               count(*) as runs
        from (
            select r.*
            from leat.queue_runs r
            where r.state = ` + stmt.Dead + `
              and ($1::integer[] is null or r.channel_id = any ($1))
              and ($3::text is null or r.routing_key = $3)
              and ` + deadLetterCauseFilterSQL + `
              and ($4::timestamptz is null or r.died_at >= $4)
              and ($5::timestamptz is null or r.died_at < $5)
            limit $6
        ) r
        group by 1, 2, 3, 4, 5
    ) r
    group by r.channel_id, r.reason, leat_core.without_values(r.detail), r.error_class, r.routing_key
)
select c.name,
       g.reason,
       g.detail,
       g.error_class,
       g.routing_key,
       g.messages,
       g.first_at,
       g.last_at,
       g.last_message,
       g.all_messages,
       g.all_runs,
       case when g.wanted then g.reasons end,
       g.wanted
from (
    select * from groups g where g.wanted and g.divisible
    union all
    (select *
     from groups g
     where not (g.wanted and g.divisible)
     order by g.wanted and (g.messages, g.last_message) < ($12::bigint, $13::bigint) desc,
              g.messages desc,
              g.last_message desc
     limit $8)
) g
join leat.channels c on c.id = g.channel_id`

const groupsCursorPrefix = "g."

// parseGroupsCursor returns what the last group of the page before was sorted by.
func parseGroupsCursor(cursor string) (*DeadLetterGroup, error) {
	if cursor == "" {
		return &DeadLetterGroup{Messages: math.MaxInt64}, nil
	}
	last, err := request.ParseKeysetCursor(groupsCursorPrefix, cursor)
	if err != nil {
		return nil, err
	}
	id, err := domain.ParseMessageID(last.SortText)
	if err != nil {
		return nil, request.InvalidField("cursor", "must be the nextCursor of an earlier page")
	}
	return &DeadLetterGroup{Messages: last.SortNumber, LastMessage: id}, nil
}

// DeadLetterGroups counts dead letters by queue and reason, the largest groups first. A million dead letters take about
// a second. If there are so many that it would take longer, only some of them are counted.
func (q *Queries) DeadLetterGroups(ctx context.Context, f DeadLetterGroupsFilter) (DeadLetterGroups, error) {
	var err error
	if f.Limit, err = request.CheckLimit(f.Limit); err != nil {
		return DeadLetterGroups{}, err
	}
	messages := f.toMessagesFilter()
	if err := messages.check(); err != nil {
		return DeadLetterGroups{}, err
	}
	after, err := parseGroupsCursor(f.Cursor)
	if err != nil {
		return DeadLetterGroups{}, err
	}
	for most := q.deadLetterSampleRows; ; {
		groups, took, err := q.deadLetterGroups(ctx, &f, messages.deadLetterCauseArg(), after, most)
		possible := int(float64(most) * float64(q.deadLetterScanBudget) / float64(max(took, 1)))
		if err != nil || groups.Complete || most > q.deadLetterSampleRows || possible < 2*most {
			return groups, stmt.Wrap(err, "count dead letters")
		}
		most = possible
	}
}

// deadLetterGroups counts dead letters, reading at most the given number of rows of leat.queue_runs. took does not include the
// wait for a connection.
func (q *Queries) deadLetterGroups(
	ctx context.Context, f *DeadLetterGroupsFilter, cause []*string, after *DeadLetterGroup, most int,
) (found DeadLetterGroups, took time.Duration, err error) {
	err = q.readViews(priority.With(ctx, priority.Listing), func(tx pgx.Tx) error {
		began := time.Now()
		channels := stmt.Int32s(f.Channels)
		if f.Queue != "" {
			id, err := queueID(ctx, tx, f.Queue)
			if err != nil {
				return err
			}
			channels = []int32{int32(id)}
		}
		for _, sql := range []string{preferBitmapScanSQL, stmt.CustomPlanSQL} {
			if _, err := tx.Exec(ctx, sql); err != nil {
				return err
			}
		}
		runs := 0
		divided, err := stmt.Collect(ctx, tx, func(row pgx.CollectableRow) ([]DeadLetterGroup, error) {
			var (
				g       DeadLetterGroup
				reasons []*exactReason
				wanted  bool
			)
			err := row.Scan(&g.Channel, &g.Reason, &g.Detail, &g.ErrorClass, &g.RoutingKey, &g.Messages, &g.FirstAt, &g.LastAt, &g.LastMessage,
				&found.Messages, &runs, &reasons, &wanted)
			if err != nil || !wanted {
				return nil, err
			}
			return causesOf(&g, reasons, f.Like), nil
		}, deadLetterGroupsSQL, channels, f.ByKey, f.RoutingKey, stmt.OptionalTime(f.DiedAfter), stmt.OptionalTime(f.DiedBefore), most, cause, f.Limit+1, f.ByClass,
			f.ByCause, f.Like, after.Messages, after.LastMessage)
		found.Groups, found.Next = pageOfGroups(divided, after, f.Limit)
		found.Complete = runs < most
		took = time.Since(began)
		return err
	})
	return found, took, err
}

// pageOfGroups returns the largest groups that follow the given one, and the cursor of the next page.
func pageOfGroups(divided [][]DeadLetterGroup, after *DeadLetterGroup, limit int) (page []DeadLetterGroup, next string) {
	order := func(a, b DeadLetterGroup) int {
		return cmp.Or(cmp.Compare(b.Messages, a.Messages), cmp.Compare(b.LastMessage, a.LastMessage))
	}
	page = []DeadLetterGroup{}
	for _, parts := range divided {
		page = append(page, parts...)
	}
	page = slices.DeleteFunc(page, func(g DeadLetterGroup) bool { return order(g, *after) <= 0 })
	slices.SortFunc(page, order)
	if len(page) <= limit {
		return page, ""
	}
	last := &page[limit-1]
	return page[:limit], request.KeysetCursor{SortNumber: last.Messages, SortText: last.LastMessage.String()}.Encode(groupsCursorPrefix)
}
