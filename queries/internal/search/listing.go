package search

import (
	"cmp"
	"context"
	"slices"

	"github.com/jackc/pgx/v5"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/queries/internal/history"
	"leat/queries/internal/record"
	"leat/queries/internal/stmt"
)

// A search without a condition on the content needs only the IDs that some kinds of events list. Where these events are
// dense, it takes them from the end of its range until it has enough, and needs neither the key index nor a window.
const (
	samplePositions  = 1024 // how much of the log tells whether they are dense
	minDenseMessages = 16   // with fewer messages in the sample, the key index is cheaper
)

var arrivalKinds = []domain.Kind{eventstore.MessagePublished, eventstore.MessageCopied} // kinds: arrives

// fromListedEventsSQL adds 0 to keep the planner on the primary key, and converts the kinds in a subquery, which runs only once.
const fromListedEventsSQL = `
from leat.events e
where e.position between $1 and $2
  and e.kind = any ((select $3::text[]::leat.event_kind[])::leat.event_kind[])
  and ($4::integer[] is null or e.channel_id + 0 = any ($4))`

const sampleEventsSQL = `-- queries.sampleEvents
select count(*), coalesce(sum(greatest(cardinality(e.message_ids), 1)), 0)` + fromListedEventsSQL

// denseListing returns the part of a range to list next, and how many of its events probably have limit messages. That number
// is 0 if the events are sparse, or if the search is too small to be worth the sample.
func denseListing(
	ctx context.Context, db *history.Database, f *FindFilter, kinds []domain.Kind, all history.Range, limit int,
) (part history.Range, events int, err error) {
	if limit <= maxFindCandidates {
		return all, 0, nil
	}
	var messages int
	err = db.Pool.QueryRow(ctx, sampleEventsSQL, pgx.QueryExecModeCacheDescribe,
		max(all.Low, all.High-samplePositions), all.High, stmt.KindNames(kinds), stmt.Int32s(f.Channels)).Scan(&events, &messages)
	if err != nil || messages < minDenseMessages {
		return all, 0, err
	}
	all.Low = max(all.Low, all.High-maxFindEvents)
	return all, min(limit, minDenseMessages+limit*events*3/2/messages), nil
}

const listEventsSQL = `-- queries.listEvents
select e.position,
       e.message_ids,
       case
           when e.message_ranges is not null
           then array(select unnest(array[lower(r), upper(r) - 1]) from unnest(e.message_ranges) r)
       end,
       e.origin_ids` + fromListedEventsSQL + `
  and ($4 is not null or exists (select from leat.channels c where c.id = e.channel_id))
  and ($5::timestamptz is null or e.at >= $5)
  and ($6::timestamptz is null or e.at < $6)
order by e.position desc
limit $7`

// listing has the messages that the newest events of a range list.
type listing struct {
	hits        []searchHit
	low         domain.Position  // the range is searched down to here
	firstOrigin domain.MessageID // the lowest origin of the copies among the hits, or 0
}

// listMessages reads at most so many events of some kinds, the newest first, until it has limit hits.
func listMessages(
	ctx context.Context, db *history.Database, f *FindFilter, kinds []domain.Kind, part history.Range, events, limit int,
) (l listing, err error) {
	var (
		position           int64
		ids, ends, origins stmt.ReusableIDArray
		read               int
	)
	l.low = part.Low
	err = stmt.ScanWithCustomPlan(ctx, db.Pool, []any{&position, &ids, &ends, &origins}, func() error {
		if len(l.hits) >= limit {
			return nil
		}
		if len(ids)+len(ends) == 0 && f.All { // a publish
			ids = append(ids, domain.MessageID(position))
		}
		for _, id := range origins {
			l.firstOrigin = min(cmp.Or(l.firstOrigin, id), id)
		}
		l.hits = f.appendListed(l.hits, domain.Position(position), ids, record.RangesOf(ends))
		read++
		if read == events || len(l.hits) >= limit {
			l.low = domain.Position(position)
		}
		return nil
	}, listEventsSQL, part.Low, part.High, stmt.KindNames(kinds), stmt.Int32s(f.Channels), stmt.OptionalTime(f.Since), stmt.OptionalTime(f.Until), events)
	return l, err
}

// appendListed appends a hit for each message that the event at a position lists, the newest first.
func (f *FindFilter) appendListed(hits []searchHit, p domain.Position, listed []domain.MessageID, ranges []eventstore.MessageRange) []searchHit {
	ids := slices.Clone(listed)
	for _, r := range ranges {
		for id := r.First; id <= r.Last; id++ {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	for _, id := range slices.Backward(ids) {
		if h := (searchHit{position: p, id: id}); !f.alreadyReturned(h) {
			hits = append(hits, h)
		}
	}
	return hits
}

// listArrivals finds the newest messages of a search for all. It returns nil if they are sparse, or if the database may lack the
// origin of a copy, because findSQL then has to look for each origin.
func listArrivals(ctx context.Context, db *history.Database, f *FindFilter, all history.Range, limit int) (*listing, error) {
	part, events, err := denseListing(ctx, db, f, arrivalKinds, all, limit)
	if err != nil || events == 0 {
		return nil, err
	}
	l, err := listMessages(ctx, db, f, arrivalKinds, part, events, limit)
	if err != nil || l.firstOrigin == 0 {
		return &l, err
	}
	if complete, err := db.IsComplete(ctx, history.Range{Low: domain.Position(l.firstOrigin), High: part.High}); err != nil || !complete {
		return nil, err
	}
	return &l, nil
}
