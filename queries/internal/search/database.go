package search

import (
	"bytes"
	"context"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/domain"
	"leat/queries/internal/history"
	"leat/queries/internal/record"
	"leat/queries/internal/request"
	"leat/queries/internal/stmt"
)

// liveHits searches the database. It matches a copy whose origin has moved to the archive by the archived content.
func liveHits(ctx context.Context, v *history.View, db *history.Database, f *FindFilter, all history.Range, limit int) ([]searchHit, domain.Position, error) {
	if f.IndexedValue != "" {
		return liveHitsByValue(ctx, v, db, f, all, limit)
	}
	if f.All {
		if l, err := listArrivals(ctx, db, f, all, limit); err != nil {
			return nil, 0, err
		} else if l != nil {
			return l.hits, l.low, nil
		}
	}
	p, err := nextSearchRange(ctx, db, f, all, limit)
	if err != nil {
		return nil, 0, err
	}
	origins := v.ArchivedOrigins()
	hits, err := hitsIn(ctx, db, f, p)
	if err != nil || origins.Empty() {
		return hits, p.Low, err
	}
	orphans, low, err := orphanedCopiesIn(ctx, db, origins, f, p)
	hits = slices.DeleteFunc(hits, func(h searchHit) bool { return h.position < low })
	if err != nil || len(orphans) == 0 {
		return hits, low, err
	}
	a, err := v.OpenArchive()
	if err != nil {
		return nil, 0, err
	}
	m, err := newSearchMatcher(ctx, a, f)
	for i := 0; err == nil && i < len(orphans); i++ {
		var more []searchHit
		more, err = m.hits(ctx, &orphans[i])
		hits = append(hits, more...)
	}
	return newestFirst(hits), low, err
}

// newestFirst sorts hits, and removes those that repeat.
func newestFirst(hits []searchHit) []searchHit {
	slices.SortFunc(hits, func(a, b searchHit) int { return compareHits(b, a) })
	return slices.CompactFunc(hits, func(a, b searchHit) bool { return a.id == b.id })
}

// liveHitsByValue looks a value up as a routing key and as a dedup ID, and returns the hits in the range that both lookups cover.
func liveHitsByValue(ctx context.Context, v *history.View, db *history.Database, f *FindFilter, all history.Range, limit int) ([]searchHit, domain.Position, error) {
	byKey := *f
	byKey.IndexedValue = ""
	byDedupID := byKey
	byKey.RoutingKey = &f.IndexedValue
	byDedupID.DedupID = f.IndexedValue
	var hits []searchHit
	for _, by := range []*FindFilter{&byKey, &byDedupID} {
		more, low, err := liveHits(ctx, v, db, by, all, limit)
		if err != nil {
			return nil, 0, err
		}
		hits = append(hits, more...)
		all.Low = low
	}
	return newestFirst(slices.DeleteFunc(hits, func(h searchHit) bool { return h.position < all.Low })), all.Low, nil
}

const findWindowStartSQL = `-- queries.findWindow
select case when count(*) < $3 and count(*) = coalesce(max(w.events), 0) then $1 else min(w.position) end
from (
    select e.position,
           count(*) over () as events,
           sum(octet_length(e.payload)) over (order by e.position desc rows unbounded preceding) - octet_length(e.payload) as after
    from (
        select e.position, coalesce(e.payload, '') as payload
        from leat.events e
        where e.position between $1 and $2
        order by e.position desc
        limit $3
    ) e
) w
where w.after < $4`

// countedWindowStartSQL is like findWindowStartSQL, for a search that reads no payloads.
const countedWindowStartSQL = `-- queries.countedWindow
select coalesce((
    select e.position
    from leat.events e
    where e.position between $1 and $2
    order by e.position desc
    offset $3::integer - 1
    limit 1), $1)`

// nextWindow returns the newest part of a position range that one statement may scan.
func nextWindow(ctx context.Context, db *history.Database, f *FindFilter, all history.Range) (part history.Range, err error) {
	if part, err = db.LimitPartitionSpan(ctx, all, true); err != nil {
		return part, err
	}
	if !f.selectsContent() {
		err = db.Pool.QueryRow(ctx, countedWindowStartSQL, pgx.QueryExecModeCacheDescribe, part.Low, part.High, f.window).Scan(&part.Low)
		return part, err
	}
	err = db.Pool.QueryRow(ctx, findWindowStartSQL, pgx.QueryExecModeCacheDescribe, part.Low, part.High, f.window, maxFindBytes).Scan(&part.Low)
	return part, err
}

// maxIndexedChannels is the number of channels up to which looking each up in the key index is cheaper than a scan.
const maxIndexedChannels = 100

// nextSearchRange returns the newest part of a position range, small enough for one statement to search.
func nextSearchRange(ctx context.Context, db *history.Database, f *FindFilter, all history.Range, limit int) (p history.SearchRange, err error) {
	p.Range = all
	if s := f.toKeyIndexQuery(); s.HasKeyOrDedupID() || f.All && len(f.Channels) > 0 && len(f.Channels) <= maxIndexedChannels {
		if f.All { // the index lists all events of a channel, and most messages have three
			limit *= 3
		}
		if f.All || f.DedupID != "" || f.Text != "" || len(f.Content.Headers)+len(f.Content.Payload) > 0 { // these conditions may reject many index hits
			limit = max(limit, maxFindCandidates)
		}
		if p, err = db.SearchKeyIndex(ctx, s, all, true, limit); err != nil || p.Indexed {
			return p, err
		}
	}
	p.Range, err = nextWindow(ctx, db, f, p.Range)
	return p, err
}

// findSQL finds the published messages and copies in a range of the log that may match a search. A copy is matched by
// the content of its original. Payloads are only prefiltered: they pass if they contain the search text literally, or
// use backslash escapes that could hide it. Full-text terms may also match the metadata.
//
// The search text is ASCII in lower case. Two other letters have an ASCII letter as their lower case: İ and the Kelvin sign. The
// statement names them, because what lower does to them depends on the database's locale.
const findSQL = `-- queries.find
select m.position,
       m.id,
       case when $11::text is not null then ` + searchableMetadataSQL + ` end,
       case when $10::bytea is not null or $11 is not null then m.payload end
from (
    select e.position, e.position as id, e.channel_id, e.routing_key, e.headers, e.data, e.payload
    from leat.events e
    where e.position between $1 and $2
      and e.kind = 'message.published'` + findConditionsSQL + `
    union all
    select e.position, i.id, e.channel_id, coalesce(e.routing_key, i.key), coalesce(o.headers, '{}') || coalesce(e.headers, '{}'),
           case when $5::integer[] is null or o.channel_id = any ($5) then o.data end, -- a copy matches by dedupId only if the search includes the channel of its original
           o.payload
    from leat.events e
    cross join lateral rows from (
        unnest(e.message_ids), unnest(e.origin_ids), jsonb_array_elements_text(e.data -> 'keys')) i (id, origin, key)
    cross join lateral ( -- the limit keeps PostgreSQL from joining the whole log
        select o.channel_id, o.headers, o.data, o.payload from leat_core.event(i.origin) o limit 1
    ) o
    where e.position between $1 and $2
      and e.kind = 'message.copied'
      and e.origin_ids is not null` + findConditionsSQL + `
) m
join leat.channels c on c.id = m.channel_id
where ($6::text is null or coalesce(m.routing_key, '') = $6)
  and ($7::text is null or m.data ->> 'dedupId' = $7)
  and ($8::text[] is null or not exists (
      select from unnest($8::text[], $9::text[]) h (name, value) where coalesce(m.headers ->> h.name, m.headers #>> string_to_array(h.name, '.')) is distinct from h.value))
  and ($10 is null or position($10 in m.payload) > 0 or ` + hasEscapesSQL + `)
  and ($11 is null
      or strpos(case when $12 then lower(encode(m.payload, 'escape') collate "C") else encode(m.payload, 'escape') end, $11) > 0
      or strpos(lower(replace(replace(` + searchableMetadataSQL + `, e'\u0130', 'i'), e'\u212a', 'k') collate "C"), $11) > 0
      or (strpos($11, 'i') > 0 and position('\xc4b0'::bytea in m.payload) > 0)
      or (strpos($11, 'k') > 0 and position('\xe284aa'::bytea in m.payload) > 0)
      or ` + hasEscapesSQL + `)
order by m.position desc,
         m.id desc`

const (
	hasEscapesSQL         = `position('\x5c'::bytea in m.payload) > 0`
	searchableMetadataSQL = `concat_ws(e'\n', m.id, c.name, m.routing_key, m.data ->> 'dedupId', m.headers)`
)

const findConditionsSQL = `
      and ($3::timestamptz is null or e.at >= $3)
      and ($4::timestamptz is null or e.at < $4)
      and ($5::integer[] is null or e.channel_id = any ($5))
      and ($13::bigint[] is null or e.position = any ($13))`

func hitsIn(ctx context.Context, db *history.Database, f *FindFilter, p history.SearchRange) ([]searchHit, error) {
	within, likely := p.RangeAndCandidates()
	if within.Empty() {
		return nil, nil
	}
	var names, values []string
	for name, value := range f.Content.Headers {
		names = append(names, name)
		values = append(values, value)
	}
	search := parseSearchTerms(f.Text)
	var part *string
	if len(search) > 0 {
		part = new(search.mostSelectivePart())
	}
	var text []byte // the longest text, which is the most selective
	for _, t := range f.Content.Payload {
		if text == nil || len(t) > len(text) {
			text = []byte(t)
		}
	}
	hits, err := stmt.WithCustomPlan(ctx, db.Pool, func(row pgx.CollectableRow) (h searchHit, err error) {
		var about, payload stmt.BorrowedBytes
		err = row.Scan(&h.position, &h.id, &about, &payload)
		if h.falsePositive = !f.Content.matchesPayload(payload) || !search.allOccurIn(about, payload); !h.falsePositive {
			h.searchableMetadata = bytes.Clone(about)
		}
		return h, err
	}, findSQL, within.Low, within.High, stmt.OptionalTime(f.Since), stmt.OptionalTime(f.Until), stmt.Int32s(f.Channels), f.RoutingKey, stmt.NullIfEmpty(f.DedupID),
		names, values, text, part, part != nil && strings.ToUpper(*part) != *part, likely)
	return slices.DeleteFunc(hits, func(h searchHit) bool { return h.falsePositive || f.alreadyReturned(h) }), err
}

// orphanedCopiesSQL finds copies whose original messages are no longer in the log, which findSQL misses.
const orphanedCopiesSQL = `-- queries.orphanedCopies
select ` + record.EventColumns + `
from leat.events e
join leat.channels c on c.id = e.channel_id
where e.position between $1 and $2
  and e.kind = 'message.copied'
  and $3 > any (e.origin_ids)
  and ($4::integer[] is null or e.channel_id = any ($4))
  and exists (select from unnest(e.origin_ids) i (id) where i.id < $3 and not exists (select from leat_core.event(i.id)))
  and ($5::bigint[] is null or e.position = any ($5))
order by e.position desc
limit $6`

// orphanedCopiesIn returns the newest copy events in a log range whose original messages have been dropped from the log, so
// that the regular search (findSQL) misses them. It also returns the lowest position down to which the list is
// complete.
func orphanedCopiesIn(ctx context.Context, db *history.Database, origins history.Range, f *FindFilter, p history.SearchRange) (orphans []record.Event, low domain.Position, err error) {
	if p.Indexed && f.DedupID != "" { // scan instead: the dedup ID left the index when the original was dropped
		p.Indexed = false
		if p.Range, err = db.LimitPartitionSpan(ctx, p.Range, true); err != nil {
			return nil, 0, err
		}
	}
	within, likely := p.RangeAndCandidates()
	orphans, err = stmt.WithCustomPlan(ctx, db.Pool, record.ScanEvent, orphanedCopiesSQL, within.Low, within.High, origins.High+1, stmt.Int32s(f.Channels), likely, request.MaxLimit)
	if len(orphans) == request.MaxLimit {
		p.Low = orphans[request.MaxLimit-1].Position
	}
	return orphans, p.Low, err
}
