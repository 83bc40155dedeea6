package async

import (
	"context"
	"iter"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/eventstore"
	"leat/eventstore/domain"
)

// publishGroup are messages of one channel that were published at the same time, usually in
// one call.
type publishGroup struct {
	Channel domain.ChannelID
	At      time.Time
	Start   time.Time // when the messages become deliverable
	Count   int64
	IDs     []int64 // ids of messages in a queue; nil for other channels
	ToRoute []int64 // ids of messages in an exchange; nil for other channels
	Caused  bool    // at least one of the messages names another message as its cause
}

const publishGroupsSQL = `-- async.publishGroups
select coalesce(g.channel_id, 0),
       g.at,
       greatest(g.at, g.due_at),
       cardinality(g.ids)::bigint,
       case when g.kind = 'queue' then g.ids end,
       case when g.kind = 'exchange' then g.ids end,
       g.caused
from (
    select (select c.kind from leat.channels c where c.id = e.channel_id) as kind,
        e.channel_id, e.at, e.due_at, array_agg(e.position) as ids, bool_or(e.data ? 'causedBy') is true as caused
    from leat.events e
    where e.position > $1
      and e.position <= $2
      and e.kind = 'message.published'
      and not (select leat_core.forgotten($1::bigint + 1)) @> e.position
    group by e.channel_id, e.at, e.due_at
) g`

// nonPublishEvent is any message event other than a publish, or a channel deletion. A corrupt event is read without IDs
// instead of failing, because some projections do not need them.
type nonPublishEvent struct {
	Position domain.Position
	At       time.Time
	Start    time.Time // for copies: when they become deliverable
	Kind     domain.Kind
	Channel  domain.ChannelID
	Actor    string
	Reason   string // why the messages were dead-lettered or purged; "correction" for a redrive that is one
	Queue    bool   // false for a stream
	Leaves   bool   // the messages leave their queue
	Named    int    // the length of the event's list of message IDs
	IDs      []int64
	Lows     []int64 // Lows and Highs are the first and the last ids of ranges of messages
	Highs    []int64
}

const batchEventsSQL = `-- async.batchEvents
select e.position,
       e.at,
       greatest(e.at, e.due_at),
       e.kind::text,
       coalesce(e.channel_id, 0),
       left(coalesce(e.actor, ''), 200),
       coalesce(e.data ->> 'reason', case when e.data ? 'correction' then 'correction' else '' end),
       e.stream_offset is null,
       x.kind is not null and x.state is null,
       coalesce(cardinality(m.ids), 0),
       case when array_position(m.ids, null) is null then m.ids end,
       case when e.message_ranges is not null then array(select lower(r) from unnest(e.message_ranges) r) end,
       case when e.message_ranges is not null then array(select upper(r) - 1 from unnest(e.message_ranges) r) end
from leat.events e
cross join lateral (
    select case when e.position < (select b.first_position from leat.log_begin b)
        then array(select i from unnest(e.message_ids) i where not (select leat_core.forgotten(0)) @> i)
        else e.message_ids end
) m (ids)
left join leat.effects x on x.kind = e.kind
where e.position > $1
  and e.position <= $2
  and (x.kind is not null or e.kind in ('message.copied', 'channel.deleted')) -- kinds: arrives - message.published + channel.deleted
order by e.position`

// rangeEvents are the events of messages in a range of the log. A message is published before
// anything else happens to it. So the publishes of a range can be handled first.
type rangeEvents struct {
	after, upTo domain.Position
	publishes   []publishGroup
	otherEvents []nonPublishEvent
}

// readEvents returns the events of the range. All projections that take a batch share them.
func (r Range) readEvents(ctx context.Context, tx pgx.Tx) (*rangeEvents, error) {
	if r.events.after == r.After && r.events.upTo == r.UpTo {
		return r.events, nil
	}
	e := rangeEvents{after: r.After, upTo: r.UpTo}
	var err error
	if e.publishes, err = collectRange[publishGroup](ctx, tx, publishGroupsSQL, r); err != nil {
		return nil, err
	}
	if e.otherEvents, err = collectRange[nonPublishEvent](ctx, tx, batchEventsSQL, r); err != nil {
		return nil, err
	}
	*r.events = e
	return r.events, nil
}

// collectRange plans the statement for its range, because a cached plan would open every partition.
func collectRange[T any](ctx context.Context, tx pgx.Tx, sql string, r Range) ([]T, error) {
	rows, err := tx.Query(ctx, sql, pgx.QueryExecModeCacheDescribe, r.After, r.UpTo)
	if err != nil {
		return nil, err
	}
	return pgx.CollectRows(rows, pgx.RowToStructByPos[T])
}

// messageIDs returns the messages of the event. If they leave their queue, those in ranges are left out: there may be millions
// of them, and a range can be removed as a whole.
func (h *nonPublishEvent) messageIDs() iter.Seq[int64] {
	return func(yield func(int64) bool) {
		for _, id := range h.IDs {
			if !yield(id) {
				return
			}
		}
		for i := range h.Lows {
			for id := h.Lows[i]; id <= h.Highs[i] && !h.Leaves; id++ {
				if !yield(id) {
					return
				}
			}
		}
	}
}

// messageCount returns the number of messages of the event.
func (h *nonPublishEvent) messageCount() int64 {
	n := int64(len(h.IDs))
	for i := range h.Lows {
		n += h.Highs[i] - h.Lows[i] + 1
	}
	return n
}

// failedAttempts returns the number of attempts whose failure the event records. The broker's own dead letters do not count: either no
// attempt has failed, or message.lease_expired has recorded it.
func (h *nonPublishEvent) failedAttempts() int64 {
	if !isFailedAttempt(*h) || h.Kind == eventstore.MessageDeadLettered && (h.Actor == "leat" || h.Reason == "expired") {
		return 0
	}
	return h.messageCount()
}
