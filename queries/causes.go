package queries

import (
	"context"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/domain"
	"leat/queries/internal/request"
	"leat/queries/internal/stmt"
	"leat/queries/internal/trace"
)

// A chain of messages, each caused by the previous one, counts as a runaway loop if it grows by runawayChainLength messages
// within runawayWindow. A job that schedules its own next run stays below that rate.
const (
	runawayChainLength = 100
	runawayWindow      = 5 * time.Minute
)

// Runaway is the end of a chain of messages, each caused by the one before, that grows too fast.
type Runaway struct {
	Last     domain.MessageID
	Steps    int           // number of steps examined
	Took     time.Duration // time that the examined part of the chain took
	Channels []string      // names of the channels that the chain passed through
}

const latestCausedMessagesSQL = `-- queries.latestCausedMessages
select f.last_message
from leat.channel_flows f
where f.generation = ` + trace.CausesGenerationSQL + `
  and f.day >= ((statement_timestamp() - interval '10 minutes') at time zone 'UTC')::date
  and f.last_at > statement_timestamp() - interval '10 minutes'
order by f.last_at desc
limit 100`

// Runaway returns a chain of messages, each caused by the previous one, that is growing too fast, or nil. For each pair
// of channels, it starts from the latest message in one that was caused by a message in the other, if that is at most
// ten minutes old.
func (q *Queries) Runaway(ctx context.Context) (chain *Runaway, err error) {
	latest, err := stmt.WithPlanSettings(ctx, q.pool, pgx.RowTo[domain.MessageID], latestCausedMessagesSQL)
	for ; len(latest) > 0 && chain == nil && err == nil; latest = latest[1:] {
		chain, err = q.detectRunawayChain(ctx, latest[0])
	}
	return chain, stmt.Wrap(err, "look for chains of causes that run away")
}

// detectRunawayChain checks whether a message ends a runaway chain of messages causing further messages. It walks backwards,
// following each message's most recent cause.
func (q *Queries) detectRunawayChain(ctx context.Context, id domain.MessageID) (*Runaway, error) {
	chain := &Runaway{Last: id}
	for end := (time.Time{}); ; chain.Steps++ {
		path, err := q.db.View().Ancestry(ctx, id, trace.MaxAncestors)
		if err != nil || len(path) == 0 {
			return nil, err
		}
		origin := path[len(path)-1]
		if chain.Steps == 0 {
			end = origin.At
		}
		switch chain.Took = end.Sub(origin.At); {
		case chain.Took > runawayWindow:
			return nil, nil
		case chain.Steps == runawayChainLength:
			slices.Sort(chain.Channels)
			chain.Channels = slices.Compact(chain.Channels)
			return chain, nil
		case origin.CausedBy == nil:
			return nil, nil
		}
		for _, b := range path {
			chain.Channels = append(chain.Channels, b.Channel)
		}
		id = slices.Max(origin.CausedBy)
	}
}

// ObservedFlowsFilter selects flows between channels.
type ObservedFlowsFilter struct {
	Channel  string             // only flows from or to this channel; "" selects all
	Channels []domain.ChannelID // only flows within these channels; nil selects all
	Since    time.Time          // counts from the beginning of this day in UTC; zero is 7 days ago
}

// ObservedFlow counts the messages of Target that have a cause in Source.
type ObservedFlow struct {
	Source        string
	Target        string
	Messages      int64
	LastAt        time.Time
	LastMessageID domain.MessageID
}

const observedFlowsSQL = `-- queries.ObservedFlows
select s.name, t.name, f.messages, f.last_at, f.last_message
from (
    select f.source_id, f.target_id, sum(f.messages)::bigint as messages, max(f.last_at) as last_at, max(f.last_message) as last_message
    from leat.channel_flows f
    where f.generation = ` + trace.CausesGenerationSQL + `
      and f.day >= (coalesce($1, statement_timestamp() - interval '168 hours') at time zone 'UTC')::date
      and ($2::integer[] is null or (f.source_id = any ($2) and f.target_id = any ($2)))
    group by f.source_id, f.target_id
) f
cross join lateral (select c.name from leat.channels c where c.id = f.source_id and c.deleted_at is null offset 0) s
cross join lateral (select c.name from leat.channels c where c.id = f.target_id and c.deleted_at is null offset 0) t
where $3::text is null or $3 in (s.name, t.name)
order by f.messages desc, s.name, t.name
limit $4`

// ObservedFlows returns the MaxLimit busiest flows between channels that still exist, and whether these are all.
func (q *Queries) ObservedFlows(ctx context.Context, f ObservedFlowsFilter) (flows []ObservedFlow, complete bool, err error) {
	if err := request.CheckText("channel", f.Channel); err != nil {
		return nil, false, err
	}
	flows, err = stmt.WithPlanSettings(ctx, q.pool, pgx.RowToStructByPos[ObservedFlow], observedFlowsSQL,
		stmt.OptionalTime(f.Since), stmt.Int32s(f.Channels), stmt.NullIfEmpty(f.Channel), MaxLimit+1)
	return flows[:min(len(flows), MaxLimit)], len(flows) <= MaxLimit, stmt.Wrap(err, "list the flows between channels")
}
