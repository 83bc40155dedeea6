package queries

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/domain"
	"leat/queries/internal/request"
	"leat/queries/internal/stmt"
)

// States of a circuit that is not closed.
const (
	CircuitOpen     = "open"      // the messages of the key go to the dead letters
	CircuitHalfOpen = "half_open" // one dead letter is delivered as a probe
	CircuitClosing  = "closing"   // the probe was acked, and the other dead letters will be recovered soon
)

var circuitStates = []string{CircuitOpen, CircuitHalfOpen, CircuitClosing}

// Circuit is the circuit of a routing key in a FIFO queue. It is not closed.
type Circuit struct {
	ChannelID  domain.ChannelID
	Channel    string
	RoutingKey string
	State      string
	MessageID  domain.MessageID // half-open: the probe; otherwise the message that opened the circuit, 0 if it was opened by hand
	Reason     string           // why this message died, or "by hand"
	OpenedAt   time.Time
	ChangedAt  time.Time
	ProbeAt    *time.Time         // open: when the next probe is delivered; nil: never
	Admitted   []domain.MessageID // messages that the circuit lets through
	Dead       *int64             // the key's dead letters; nil in a point-in-time query, or while the views are rebuilt

	Counts *CircuitCounts `db:"-"` // nil if Dead is

	// What the consumer said of the message, while that is a dead letter. They are empty if Dead is nil.
	Detail     string `db:"-"`
	ErrorClass string `db:"-"`
}

// CircuitCounts counts the dead letters of a circuit's key by their kind.
type CircuitCounts struct {
	Failed         int64
	Held           int64
	Skipped        int64
	HeldExpired    int64      // those of Held that would expire if the circuit were closed now
	SkippedExpired int64      // the same for Skipped
	NextExpiryAt   *time.Time // when the TTL of the next held message ends
}

// CircuitsFilter selects circuits.
type CircuitsFilter struct {
	Channel    string  // "" selects all
	RoutingKey *string // nil selects all
	AsOf       *Moment // nil means now; the past has no closing circuits, because the log does not record this state
	State      string  // open, half_open or closing; "" selects all
	Cursor     string  // nextCursor of an earlier page
	Limit      int     // 1 to MaxLimit; 0 is DefaultLimit
}

const circuitsSQL = `-- queries.Circuits
select r.channel_id,
       c.name,
       r.routing_key,
       r.state,
       coalesce(r.message_id, 0),
       coalesce(r.reason, ''),
       r.opened_at,
       r.changed_at,
       r.probe_at,
       array(select distinct unnest(r.admitted) order by 1),
       null::bigint
from leat.circuits r
join leat.channels c on c.id = r.channel_id and c.deleted_at is null
where ($1::integer is null or r.channel_id = $1)
  and ($2::text is null or r.routing_key = $2)
  and r.state <> 'closed'
  and ($3::text is null or r.state = $3)
  and (r.channel_id, r.routing_key) > ($4::bigint, $5::text)
order by r.channel_id, r.routing_key
limit $6`

// Circuits lists circuits that are not closed, by queue and routing key. The second result
// is the cursor of the next page, or "" on the last page. It works without the queue views.
func (q *Queries) Circuits(ctx context.Context, f CircuitsFilter) (page []Circuit, next string, err error) {
	after, err := request.ParseKeysetCursor(request.CircuitsCursorPrefix, f.Cursor)
	if err != nil {
		return nil, "", err
	}
	limit, err := request.CheckLimit(f.Limit)
	if err != nil {
		return nil, "", err
	}
	if f.State != "" && !slices.Contains(circuitStates, f.State) {
		return nil, "", request.InvalidField("state", "must be open, halfOpen or closing")
	}
	if f.RoutingKey != nil {
		if err := request.CheckText("routingKey", *f.RoutingKey); err != nil {
			return nil, "", err
		}
	}
	if f.AsOf != nil {
		page, err = q.circuitsAsOf(ctx, f, after, limit)
	} else {
		page, err = q.currentCircuits(ctx, f, after, limit)
	}
	if err != nil {
		return nil, "", stmt.Wrap(err, "list circuits")
	}
	if len(page) > limit {
		page = page[:limit]
		last := page[limit-1]
		next = request.KeysetCursor{SortNumber: int64(last.ChannelID), SortText: last.RoutingKey}.Encode(request.CircuitsCursorPrefix)
	}
	if f.AsOf == nil {
		err = q.fillDeadLetterCounts(ctx, page)
	}
	return page, next, stmt.Wrap(err, "list circuits")
}

const circuitDeadLettersSQL = `-- queries.circuitDeadLetters
select d.*
from unnest($1::integer[], $2::text[], $3::bigint[]) with ordinality k (channel_id, routing_key, message_id, n)
cross join lateral leat_core.peek_circuit(k.channel_id, k.routing_key) c
cross join lateral (
    select coalesce(sum(r.size) filter (where r.kind = 'failed'), 0),
           coalesce(sum(r.size) filter (where r.kind = 'held'), 0),
           coalesce(sum(r.size) filter (where r.kind = 'skipped'), 0),
           coalesce(sum(r.size) filter (where r.kind = 'held' and r.expired), 0),
           coalesce(sum(r.size) filter (where r.kind = 'skipped' and r.expired), 0),
           min(r.expires_at) filter (where r.kind = 'held' and not r.expired),
           coalesce(min(r.opening_cause ->> 'detail'), ''),
           coalesce(min(r.opening_cause ->> 'errorClass'), '')
    from (
        select cardinality(r.ids) as size,
               leat_core.dead_kind(r, c) as kind,
               leat_core.expires_on_close(r.cause, statement_timestamp()) as expired,
               (r.cause ->> 'expiresAt')::timestamptz as expires_at,
               case when k.message_id = any (r.ids) then r.cause end as opening_cause
        from leat.queue_runs r
        where r.channel_id = k.channel_id and r.routing_key = k.routing_key and r.state = ` + stmt.Dead + ` and r.fifo
        offset 0
    ) r
) d
order by k.n`

// fillDeadLetterCounts sets the numbers of dead letters and the error that opened each circuit, unless the views are being rebuilt.
func (q *Queries) fillDeadLetterCounts(ctx context.Context, page []Circuit) error {
	if len(page) == 0 {
		return nil
	}
	channels := make([]int32, len(page))
	keys := make([]string, len(page))
	messages := make([]int64, len(page))
	for i, c := range page {
		channels[i] = int32(c.ChannelID)
		keys[i] = c.RoutingKey
		messages[i] = int64(c.MessageID)
	}
	type deadLetters struct {
		CircuitCounts
		Detail, ErrorClass string
	}
	err := q.readViews(ctx, func(tx pgx.Tx) error {
		counts, err := stmt.Collect(ctx, tx, pgx.RowToStructByPos[deadLetters], circuitDeadLettersSQL, channels, keys, messages)
		for i, n := range counts {
			page[i].Counts = &n.CircuitCounts
			page[i].Detail, page[i].ErrorClass = n.Detail, n.ErrorClass
			page[i].Dead = new(n.Failed + n.Held + n.Skipped)
		}
		return err
	})
	if errors.Is(err, &domain.Error{Code: domain.ViewsRebuilding}) {
		return nil
	}
	return err
}

func (q *Queries) currentCircuits(ctx context.Context, f CircuitsFilter, after request.KeysetCursor, limit int) ([]Circuit, error) {
	channel, err := q.optionalChannelID(ctx, f.Channel)
	if err != nil {
		return nil, err
	}
	return stmt.Collect(ctx, q.pool, pgx.RowToStructByPos[Circuit], circuitsSQL,
		channel, f.RoutingKey, stmt.NullIfEmpty(f.State), after.SortNumber, after.SortText, limit+1)
}

// deadKindsSQL returns no rows for a standard queue.
const deadKindsSQL = `-- queries.deadKinds
select m.id, r.kind
from leat.channels q
cross join (select u.key, array_agg(u.id) as ids from unnest((select $2::text[]), (select $3::bigint[])) u (key, id) group by u.key) k
cross join lateral leat_core.peek_circuit(q.id, k.key) c
cross join lateral unnest(k.ids) m (id)
cross join lateral (
    select leat_core.dead_kind(r, c) as kind
    from leat.queue_runs r
    where r.channel_id = q.id and r.routing_key = k.key and r.state = ` + stmt.Dead + ` and r.fifo and r.first_id <= m.id and m.id = any (r.ids)
    order by r.first_id desc
    limit 1
) r
where q.name = $1 and q.deleted_at is null and q.mode = 'fifo'`

// fillDeadKinds sets the kind of those messages that are dead letters of a FIFO queue.
func fillDeadKinds(ctx context.Context, tx stmt.Querier, queue string, messages ...*Message) error {
	var (
		keys []string
		ids  []int64
	)
	dead := map[domain.MessageID]*Message{}
	for _, m := range messages {
		if m.State == Dead {
			keys = append(keys, m.RoutingKey)
			ids = append(ids, int64(m.ID))
			dead[m.ID] = m
		}
	}
	if len(dead) == 0 {
		return nil
	}
	type deadKind struct {
		ID   domain.MessageID
		Kind string
	}
	kinds, err := stmt.Collect(ctx, tx, pgx.RowToStructByPos[deadKind], deadKindsSQL, queue, keys, ids)
	for _, k := range kinds {
		dead[k.ID].DeadKind = k.Kind
	}
	return err
}
