package queries

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/queries/internal/request"
	"leat/queries/internal/stmt"
)

// ChannelStatus is a channel with the numbers of its messages.
type ChannelStatus struct {
	Channel
	Ready          int64
	Delayed        int64
	Retrying       int64 // delayed messages that have failed before; included in Delayed
	InFlight       int64
	Dead           int64
	OpenCircuits   int64
	OldestReadyAge time.Duration // time since the publish of the oldest ready message; 0 if no message is ready
	// OldestInFlightAge is the time since the oldest delivery that is not settled; 0 if there is none.
	OldestInFlightAge time.Duration
	Full              *float64     // fraction of the queue's limit in use; nil without a limit, or in a point-in-time query
	Consumers         *int64       // consumers connected to any broker; nil in a point-in-time query
	Stream            StreamStatus // set only for a stream

	sortKey int64 // sort key for paging
}

// StreamStatus describes the messages of a stream.
type StreamStatus struct {
	First  domain.Offset // first offset in the stream
	End    domain.Offset // offset of the next message that will be published
	Bytes  int64         // size of the payloads in the stream
	Points int64         // replication points
	Closed bool          // the stream takes no more messages

	PausedPoints int64 // replication points that are paused, or have stopped at a message

	TrimmedUntil *time.Time // no trimmed message is newer; nil if there is none. Only Channel sets it
}

// channelSorts lists the sort orders for channels. The last three break ties by name.
var channelSorts = []string{
	"name",
	"dead",   // most dead letters first
	"ready",  // most ready messages first
	"oldest", // oldest ready message first
}

// ChannelsFilter selects channels.
type ChannelsFilter struct {
	Channels []domain.ChannelID // nil selects all
	Search   string             // part of the name, in any case; "" selects all
	Kind     string             // queue, stream or exchange; "" selects all
	Paused   bool               // only paused queues, and streams with a paused point
	Sort     string             // name (default), dead, ready or oldest
	Cursor   string             // from an earlier page
	Limit    int                // up to MaxLimit; 0: no limit
}

// ChannelPage is a page of channels.
type ChannelPage struct {
	Channels []ChannelStatus
	Next     string        // cursor of the next page, or "" on the last page
	Total    int64         // how many channels the filter selects
	Sum      ChannelStatus // totals over the selected channels: summed counts and maximum ages
}

// channelsSQL reads each run of all queues once. A queue of a million messages has 5,000 runs or more. It reads the
// settings only of the channels in the page.
const channelsSQL = `-- queries.Channels
with counts as materialized (
    select r.channel_id, ` + messageCountColumnsSQL + `
    from leat.queue_runs r
    group by r.channel_id
), found as materialized (
    select n.*,
           c.id,
           c.name,
           case $4
               when 'dead' then -coalesce(n.dead, 0)
               when 'ready' then -coalesce(n.ready, 0)
               when 'oldest' then coalesce(n.oldest, 9223372036854775807)
               else 0
           end as rank
    from leat.channels c
    left join counts n on n.channel_id = c.id
    where c.deleted_at is null
      and ($1::integer[] is null or c.id = any ($1))
      and (not $2 or c.paused <> '' or c.id in (select p.channel_id from leat.points p where p.paused <> ''))
      and ($3::text is null or c.kind = $3)
), page as materialized (
    select f.id,
           f.rank
    from found f
    where (f.rank, f.name) > ($5::bigint, $6::text)
    order by f.rank,
             f.name
    limit $7
)
select t.*,
       p.*
from (
    select count(*),
           coalesce(sum(f.ready), 0)::bigint,
           coalesce(sum(f.delayed), 0)::bigint,
           coalesce(sum(f.retrying), 0)::bigint,
           coalesce(sum(f.in_flight), 0)::bigint,
           coalesce(sum(f.dead), 0)::bigint,
           (select count(*) from leat.circuits k join found o on o.id = k.channel_id where k.state <> 'closed'),
           greatest(clock_timestamp() - (select e.at from (select min(o.oldest) from found o) m (id), leat_core.next_event(m.id) e), interval '0'),
           greatest(clock_timestamp() - (select e.at from (select min(o.oldest_delivery) from found o) m (id), leat_core.event(m.id) e), interval '0')
    from found f
) t
cross join (
    select k.rank, ` + channelStatusSQL + `
    join page k on k.id = c.id
) p
order by p.rank,
         p.name`

// The conditions repeat those of the partial indexes, so that the statement reads only the runs of this channel.
// If the last trimmed message has left the log too, the log's beginning stands in for its time.
const channelSQL = `-- queries.Channel
with counts as materialized (
    select r.channel_id, ` + messageCountColumnsSQL + `
    from (
        select * from leat.queue_runs r where r.channel_id = $1 and r.state <= ` + stmt.Delayed + `
        union all
        select * from leat_core.leased_runs($1, null)
        union all
        select * from leat.queue_runs r where r.channel_id = $1 and r.state = ` + stmt.Dead + `
    ) r
    group by r.channel_id
)
select case when s.first_offset > 0 then greatest(
           (select t.at from leat_core.stream_event(c.id, s.first_offset - 1) t),
           (select t.at from leat.log_begin b, leat_core.next_event(b.first_position) t)) end,
       ` + channelStatusSQL + `
where c.deleted_at is null
  and c.id = $1`

const messageCountColumnsSQL = `sum(cardinality(r.ids)) filter (where r.state = ` + stmt.Ready + ` or (r.state = ` + stmt.Delayed + ` and r.due_at <= statement_timestamp())) as ready,
        sum(cardinality(r.ids)) filter (where r.state = ` + stmt.Delayed + ` and r.due_at > statement_timestamp()) as delayed,
        sum(cardinality(r.ids)) filter (where r.state = ` + stmt.Delayed + ` and r.deliveries > 0 and r.due_at > statement_timestamp()) as retrying,
        sum(cardinality(r.ids)) filter (where r.state = ` + stmt.InFlight + `) as in_flight,
        sum(cardinality(r.ids)) filter (where r.state = ` + stmt.Dead + `) as dead,
        min(r.first_id) filter (where r.state = ` + stmt.Ready + ` or (r.state = ` + stmt.Delayed + ` and r.due_at <= statement_timestamp())) as oldest,
        min(r.delivery) filter (where r.state = ` + stmt.InFlight + `) as oldest_delivery`

// The epoch column inlines leat_core.epoch_of, because calling it for 10,000 channels takes 0.3 s.
const channelColumnsSQL = `c.id,
       c.name,
       c.kind,
       case when c.kind = 'queue' then c.mode else '' end,
       case when c.kind = 'exchange' then c.mode else '' end,
       ` + policyColumns + `,
       c.declared_at,
       coalesce((select max(k.epoch) from leat.epochs k where k.channel_id = c.id), c.epoch),
       c.amqp`

// limitUsageSQL is the share of its limit that the queue c uses; null: it has no limit.
const limitUsageSQL = `(select greatest(sum(z.messages) / nullif(c.limit_messages, 0), sum(z.bytes) / nullif(c.limit_bytes, 0))
        from leat.queue_sizes z
        where z.channel_id = c.id)`

const channelStatusSQL = channelColumnsSQL + `,
       coalesce(n.ready, 0),
       coalesce(n.delayed, 0),
       coalesce(n.retrying, 0),
       coalesce(n.in_flight, 0),
       coalesce(n.dead, 0),
       (select count(*) from leat.circuits k where k.channel_id = c.id and k.state <> 'closed'),
       greatest(clock_timestamp() - e.at, interval '0'),
       greatest(clock_timestamp() - v.at, interval '0'),
       ` + limitUsageSQL + `,
       (select coalesce(sum(u.consumers), 0) from leat.queue_uses u where u.channel_id = c.id),
       coalesce(s.first_offset, 0),
       coalesce(h.next_offset, 0),
       coalesce(h.bytes - s.first_bytes, 0),
       (select count(*) from leat.points p where p.channel_id = c.id),
       coalesce(h.closed, false),
       (select count(*) from leat.points p where p.channel_id = c.id and p.paused <> '')
from leat.channels c
left join leat.channels d on d.id = c.dead_letter_to
left join leat.streams s on s.channel_id = c.id
left join lateral (
    select * from leat.stream_heads h where h.channel_id = c.id order by h.next_offset desc limit 1
) h on true
left join counts n on n.channel_id = c.id
left join lateral ( -- arrival time: use the next event, because a copy's ID is not an event position
    select e.at from leat_core.next_event(n.oldest) e
) e on true
left join lateral (
    select e.at from leat_core.event(n.oldest_delivery) e limit 1
) v on true`

// preferHashAggregateSQL disables sorting for statements that aggregate all of leat.queue_runs, because hash aggregation is
// much faster there.
const preferHashAggregateSQL = `-- queries.preferHashAggregate
select set_config('enable_sort', 'off', true)`

// Channels lists channels.
func (q *Queries) Channels(ctx context.Context, f ChannelsFilter) (page ChannelPage, err error) {
	switch {
	case f.Limit < 0 || f.Limit > MaxLimit:
		return page, request.InvalidField("limit", "must be from 1 to %d", MaxLimit)
	case f.Kind != "" && !slices.Contains([]string{spec.Queue, spec.Stream, spec.Exchange}, f.Kind):
		return page, request.InvalidField("kind", "must be queue, stream or exchange")
	case f.Sort == "":
		f.Sort = channelSorts[0]
	case !slices.Contains(channelSorts, f.Sort):
		return page, request.InvalidField("sort", "must be one of %s", strings.Join(channelSorts, ", "))
	}
	if err := request.CheckText("search", f.Search); err != nil {
		return page, err
	}
	prefix := f.Sort + "."
	after, err := request.ParseKeysetCursor(prefix, f.Cursor)
	if err != nil {
		return page, err
	}
	var limit *int // nil means no limit
	if f.Limit > 0 {
		limit = new(f.Limit + 1)
	}
	err = q.readViews(ctx, func(tx pgx.Tx) error {
		ids, err := channelsNamed(ctx, tx, f.Channels, f.Search)
		if err != nil {
			return err
		}
		if _, err := tx.Exec(ctx, preferHashAggregateSQL); err != nil {
			return err
		}
		page.Channels, err = stmt.Collect(ctx, tx, func(row pgx.CollectableRow) (c ChannelStatus, err error) {
			err = row.Scan(slices.Concat([]any{&page.Total}, page.Sum.countScanTargets(), []any{&c.sortKey}, c.scanTargets())...)
			return c, err
		}, channelsSQL, stmt.Int32s(ids), f.Paused, stmt.NullIfEmpty(f.Kind), f.Sort, after.SortNumber, after.SortText, limit)
		return err
	})
	if err == nil && len(page.Channels) == 0 && f.Cursor != "" { // an empty page has no row to carry the totals, so get them from the first page
		f.Cursor = ""
		f.Limit = 1
		page, err = q.Channels(ctx, f)
		page.Channels = nil
		page.Next = ""
	}
	if f.Limit > 0 && len(page.Channels) > f.Limit {
		page.Channels = page.Channels[:f.Limit]
		last := page.Channels[f.Limit-1]
		page.Next = request.KeysetCursor{SortNumber: last.sortKey, SortText: last.Name}.Encode(prefix)
	}
	return page, stmt.Wrap(err, "list channels")
}

const channelsNamedSQL = `-- queries.channelsNamed
select c.id, c.name
from leat.channels c
where c.deleted_at is null
  and ($1::integer[] is null or c.id = any ($1))`

// channelsNamed narrows channels, of which nil means all, to those with a text in their name. PostgreSQL cannot compare the
// names, because its lower knows only the letters of the database's locale.
func channelsNamed(ctx context.Context, tx pgx.Tx, among []domain.ChannelID, search string) ([]domain.ChannelID, error) {
	if search == "" {
		return among, nil
	}
	rows, err := tx.Query(ctx, channelsNamedSQL, stmt.Int32s(among))
	if err != nil {
		return nil, err
	}
	var (
		id   domain.ChannelID
		name string
	)
	found := []domain.ChannelID{}
	search = withoutCase(search)
	_, err = pgx.ForEachRow(rows, []any{&id, &name}, func() error {
		if strings.Contains(withoutCase(name), search) {
			found = append(found, id)
		}
		return nil
	})
	return found, err
}

// withoutCase returns the same text for all cases of a name: for Größe and GRÖSSE, and for ς and σ.
func withoutCase(name string) string {
	return strings.ReplaceAll(strings.ToLower(strings.ToUpper(name)), "ß", "ss")
}

// Channel returns one channel.
func (q *Queries) Channel(ctx context.Context, name string) (ChannelStatus, error) {
	var channel ChannelStatus
	err := q.readViews(ctx, func(tx pgx.Tx) error {
		id, err := channelID(ctx, tx, name)
		if err != nil {
			return err
		}
		rows, err := tx.Query(ctx, channelSQL, id)
		if err != nil {
			return err
		}
		channel, err = rowOrNotFound(rows, func(row pgx.CollectableRow) (c ChannelStatus, err error) {
			err = row.Scan(append([]any{&c.Stream.TrimmedUntil}, c.scanTargets()...)...)
			return c, err
		}, request.ChannelNotFound(name))
		return err
	})
	return channel, stmt.Wrap(err, "look at channel %q", name)
}

// countScanTargets returns the scan destinations for the message counts.
func (c *ChannelStatus) countScanTargets() []any {
	return []any{&c.Ready, &c.Delayed, &c.Retrying, &c.InFlight, &c.Dead, &c.OpenCircuits, &c.OldestReadyAge, &c.OldestInFlightAge}
}

// scanTargets returns the scan destinations for channelStatusSQL.
func (c *ChannelStatus) scanTargets() []any {
	s := &c.Stream
	return slices.Concat(c.channelScanTargets(), c.countScanTargets(), []any{&c.Full, &c.Consumers, &s.First, &s.End, &s.Bytes, &s.Points, &s.Closed, &s.PausedPoints})
}

func scanChannel(row pgx.CollectableRow) (c ChannelStatus, err error) {
	err = row.Scan(c.scanTargets()...)
	return c, err
}

const channelIDSQL = `-- queries.channelID
select c.id, c.kind
from leat.channels c
where c.name = $1
  and c.deleted_at is null`

// channelID returns the id of a channel.
func channelID(ctx context.Context, tx stmt.Querier, name string) (domain.ChannelID, error) {
	c, err := findChannel(ctx, tx, name)
	return c.ID, err
}

// queueID returns the id of a queue.
func queueID(ctx context.Context, tx stmt.Querier, name string) (domain.ChannelID, error) {
	c, err := findChannel(ctx, tx, name)
	switch {
	case err != nil:
		return 0, err
	case c.Kind == spec.Exchange, c.Kind == spec.Stream:
		return 0, eventstore.NoQueue(name, c.Kind)
	}
	return c.ID, nil
}

// channelRef is the id and the kind of a channel.
type channelRef struct {
	ID   domain.ChannelID
	Kind string
}

// findChannel finds a channel by its name. If PostgreSQL cannot store the name, there is no
// such channel.
func findChannel(ctx context.Context, tx stmt.Querier, name string) (channelRef, error) {
	if request.CheckText("channel", name) != nil {
		return channelRef{}, request.ChannelNotFound(name)
	}
	rows, err := tx.Query(ctx, channelIDSQL, name)
	if err != nil {
		return channelRef{}, err
	}
	return rowOrNotFound(rows, pgx.RowToStructByPos[channelRef], request.ChannelNotFound(name))
}
