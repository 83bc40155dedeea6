package queries

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/go-json-experiment/json/jsontext"
	"github.com/jackc/pgx/v5"

	"leat/eventstore"
	"leat/eventstore/spec"
)

// How much of the log one statement searches. This bounds the age of its snapshot.
const (
	maxFindEvents     = 50_000
	maxFindCandidates = 256      // candidate events from the key index
	maxFindBytes      = 64 << 20 // maximum payload bytes that one statement searches
)

// maxFoundBytes is the size of payloads and histories at which a search ends as if it had reached its limit.
const maxFoundBytes = 16 << 20

// defaultFindLookback is how far back Find scans by default.
const defaultFindLookback = 24 * time.Hour

// FindFilter selects messages by their content. Messages must match all fields that are set.
type FindFilter struct {
	Channels     []eventstore.ChannelID // channels that the messages were published or copied to; nil selects all
	Text         string                 // words, each of which the message has in its id, channel, routing key, dedup id, headers or payload
	RoutingKey   *string
	DedupID      string
	Content      Content
	From, To     eventstore.Position  // positions of the messages' events, inclusive
	BeforeID     eventstore.MessageID // within the event at To, select only messages with lower IDs; 0 selects all
	Since, Until time.Time            // Since inclusive, Until exclusive; without Since, From, RoutingKey and DedupID, the search goes back a day
	Limit        int                  // 1 to MaxLimit; 0 is DefaultLimit
	AcrossGaps   bool                 // search on where positions are missing from the log; implied without Since and From

	Full        bool  // return payloads and histories; large ones end the search before the limit
	Ended       State // only messages that have ended so; Since and Until then refer to their end
	DeadLetters bool  // with Ended: only messages that were dead letters then

	endedSince time.Time
}

func (f *FindFilter) selectsContent() bool {
	return f.RoutingKey != nil || f.DedupID != "" || len(parseSearchTerms(f.Text))+len(f.Content.Headers)+len(f.Content.Payload) > 0
}

func (f *FindFilter) toKeyIndexQuery() keyIndexQuery {
	return keyIndexQuery{f.RoutingKey, f.DedupID, f.Channels}
}

// alreadyReturned reports whether an earlier search has returned a hit.
func (f *FindFilter) alreadyReturned(h searchHit) bool {
	return f.BeforeID > 0 && h.position == f.To && h.id >= f.BeforeID
}

// Content lists values that a message's headers and payload must have. Values are compared as text, so the number 1
// equals the string "1".
type Content struct {
	Headers map[string]string // required header values, by header name or nested path
	Payload map[string]string // required payload values, by dotted JSON path such as order.id
}

// Found is the result of Find so far, or a step of it.
type Found struct {
	Messages []Message                // with excerpts instead of payloads, the newest first
	Since    time.Time                // the filter's Since, or its default
	From, To eventstore.Position      // the range to search
	Searched eventstore.Position      // all positions from this one up have been searched
	BeforeID eventstore.MessageID     // last ID found, if the limit was reached within the event at position Searched-1
	Complete bool                     // the whole range is searched; otherwise the limit has ended the search, or a search by key has left out the older archive
	Missing  [][2]eventstore.Position // the gaps of the log in the range, which cannot be searched
	Omitted  []spec.Omission          // what lies before the range, unless the filter has excluded it

	bytes int // of the payloads and histories so far
}

// ChannelName is the name of a channel, which may be deleted.
type ChannelName struct {
	ID   eventstore.ChannelID
	Name string
}

const channelNamesSQL = `-- queries.channelNames
select c.id,
       c.name
from leat.channels c
order by c.id`

// ChannelNames returns the names of all channels that there have been.
func (q *Queries) ChannelNames(ctx context.Context) (channels []ChannelName, err error) {
	err = q.runOnPrimaryOrArchive(ctx, func(q *Queries) error {
		channels, err = q.source.channelNames(ctx)
		return err
	})
	return channels, wrapPgError(err, "list the names of channels")
}

func (l liveLog) channelNames(ctx context.Context) ([]ChannelName, error) {
	return collect(ctx, l.q.pool, pgx.RowToStructByPos[ChannelName], channelNamesSQL)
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

// findSQL finds the published messages and copies in a range of the log that may match a search. A copy is matched by
// the content of its original. Payloads are only prefiltered: they pass if they contain the search text literally, or
// use backslash escapes that could hide it. Full-text terms may also match the metadata.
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
      or strpos(lower(` + searchableMetadataSQL + `), $11) > 0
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

// Find searches the log for messages, from the newest to the oldest. It uses the key index for a routing key or a dedup id, and
// otherwise scans the log. After each part, it calls progress with the messages of this part. The result has all messages.
func (q *Queries) Find(ctx context.Context, f FindFilter, progress func(Found)) (Found, error) {
	found, err := q.find(ctx, f, progress)
	return found, wrapPgError(err, "search the log")
}

func (q *Queries) find(ctx context.Context, f FindFilter, progress func(Found)) (found Found, err error) {
	if f.Limit, err = checkLimit(f.Limit); err != nil {
		return found, err
	}
	open := f.Since.IsZero() && f.From == 0
	since := f.Since
	if open {
		if since, err = q.setDefaultSearchStart(ctx, &f); err != nil {
			return found, err
		}
	}
	events := EventsFilter{From: f.From, To: f.To, Since: f.Since, Until: f.Until, RoutingKey: f.RoutingKey, Backwards: true, AcrossGaps: open || f.AcrossGaps}
	if _, err := events.check(); err != nil {
		return found, err
	}
	if err := f.check(); err != nil {
		return found, err
	}
	arrivedSince := since
	if f.endedSince = since; f.Ended != "" && f.selectsContent() && (!open || f.From == 0) { // they may have arrived at any time before
		f.Since, events.Since, arrivedSince = time.Time{}, time.Time{}, time.Time{}
	}
	var all positionRange
	whole := open && f.toKeyIndexQuery().hasKeyOrDedupID()
	err = q.runOnPrimaryOrArchive(ctx, func(q *Queries) error {
		all, err = q.source.searchablePositions(ctx, &events)
		return err
	})
	// The previous page has sent the caller on to the archive, which has nothing older.
	if gone, ok := errors.AsType[*eventstore.Error](err); ok && whole && q.archive != nil && gone.Code == eventstore.EventsGone && gone.First == f.To+1 {
		all, err = positionRange{gone.First, f.To}, nil
	}
	found = Found{Since: since, From: all.low, To: all.high, Searched: all.high + 1}
	if err == nil && events.AcrossGaps {
		found.Missing, err = q.MissingRanges(ctx, all.low, all.high)
	}
	if err == nil {
		found.Omitted, err = q.unsearched(ctx, &f, since, open)
	}
	if err == nil && len(found.Omitted) == 0 && !arrivedSince.Equal(since) {
		found.Omitted, err = q.unsearched(ctx, &f, arrivedSince, false)
	}
	if err != nil {
		return found, err
	}
	if len(found.Missing) > 0 && found.Missing[0][0] <= found.From {
		found.From = found.Missing[0][1] + 1
	}
	if err := q.searchInSteps(ctx, f, &found, progress); err != nil {
		return found, err
	}
	err = q.runOnPrimaryOrArchive(ctx, func(q *Queries) error { return q.source.checkRetained(ctx, found.From) })
	// A search of the whole log has no fixed start, so it simply moves its start if retention runs meanwhile.
	if gone, ok := errors.AsType[*eventstore.Error](err); whole && ok && gone.Code == eventstore.EventsGone &&
		gone.First > found.From && gone.First <= found.To {
		found.From = gone.First
		found.Omitted, err = q.unsearched(ctx, &FindFilter{}, since, open)
		if found.Searched <= found.From {
			found.Searched, found.BeforeID = found.From, 0
		}
	}
	// Callers continue an incomplete search before its start, and a position of 0 would begin it again.
	archiveLeft := whole && found.From > 1 && slices.ContainsFunc(found.Omitted, func(o spec.Omission) bool { return o.Reason == "period" })
	found.Complete = found.Searched <= found.From && !archiveLeft
	return found, err
}

const firstEventSQL = `-- queries.firstEvent
select b.first_position, e.at from leat.log_begin b, leat_core.next_event(b.first_position) e`

// setDefaultSearchStart sets the default start of a search, and returns its time, or zero for all history. An unindexed search
// goes back one day. A search by key covers the whole live log, but at most the last day of the archive, which is
// slower to read.
func (q *Queries) setDefaultSearchStart(ctx context.Context, f *FindFilter) (since time.Time, err error) {
	var (
		first   eventstore.Position
		firstAt time.Time
	)
	if f.toKeyIndexQuery().hasKeyOrDedupID() {
		if q.archive == nil || q.pool == nil {
			return since, nil
		}
		err = q.pool.QueryRow(ctx, firstEventSQL).Scan(&first, &firstAt)
		if errors.Is(err, pgx.ErrNoRows) || (f.To > 0 && f.To < first) {
			return since, nil
		}
	}
	if since = f.Until; since.IsZero() && err == nil {
		err = q.runOnPrimaryOrArchive(ctx, func(q *Queries) error {
			since, err = q.source.now(ctx)
			return err
		})
	}
	if since = since.Add(-defaultFindLookback); first > 0 && firstAt.Before(since) {
		f.From = first
		return firstAt, err
	}
	f.Since = since
	return since, err
}

func (l liveLog) now(ctx context.Context) (time.Time, error) {
	_, _, now, err := l.q.logHeadAndTime(ctx)
	return now, err
}

// searchablePositions returns the range of positions to search. It may extend to the very end of the log, because a search need
// not wait for open transactions.
func (l liveLog) searchablePositions(ctx context.Context, f *EventsFilter) (positionRange, error) {
	all, to, err := l.q.positionRangeFor(ctx, f, 0)
	return positionRange{all.low, to}, err
}

// check refuses a filter without a condition on the messages themselves.
func (f *FindFilter) check() error {
	err := errors.Join(checkText("text", f.Text), checkText("dedupId", f.DedupID), f.checkEnding())
	for name, value := range f.Content.Headers {
		err = errors.Join(err, checkText("headers", name+value))
	}
	if f.BeforeID < 0 || (f.BeforeID > 0 && f.To == 0) {
		err = errors.Join(err, invalidFieldError("beforeId", "must be a message id, and needs to"))
	}
	if err == nil && !f.selectsContent() && f.Ended == "" {
		err = eventstore.NewError(eventstore.InvalidRequest, "The request must select messages by text, routingKey, dedupId, headers or payload, or by how they ended.")
	}
	return err
}

// searchInSteps searches the range of found until its end or the limit.
func (q *Queries) searchInSteps(ctx context.Context, f FindFilter, found *Found, progress func(Found)) error {
	// Look further beyond the limit with each step, in case most events with a key are not messages.
	for lookAhead := 1; found.Searched > found.From && len(found.Messages) < f.Limit && found.bytes < maxFoundBytes; lookAhead = min(4*lookAhead, maxFindCandidates) {
		var step Found
		err := q.runOnLogOrArchive(ctx, func(q *Queries) (err error) {
			step, err = q.continueSearch(ctx, &f, *found, lookAhead)
			return err
		})
		if err != nil {
			return err
		}
		if progress != nil {
			progress(step)
		}
		step.Messages = append(found.Messages, step.Messages...)
		*found, f.To, f.BeforeID = step, step.Searched-1, step.BeforeID
	}
	return nil
}

// continueSearch continues a search, and returns the next step's results. It asks for lookAhead more hits than it needs.
func (q *Queries) continueSearch(ctx context.Context, f *FindFilter, before Found, lookAhead int) (step Found, err error) {
	limit := f.Limit - len(before.Messages)
	search, examined := q.source.findHits, limit
	if f.Ended != "" { // most hits may have ended otherwise
		examined = MaxLimit
	}
	if !f.selectsContent() {
		search = q.source.findEndings
	}
	hits, low, err := search(ctx, f, positionRange{before.From, before.Searched - 1}, examined+lookAhead)
	if err != nil {
		return step, err
	}
	step = before
	step.Messages, step.Searched, step.BeforeID = nil, low, 0
	for i, h := range hits {
		if i == examined || len(step.Messages) == limit || step.bytes >= maxFoundBytes {
			if step.Searched = h.position + 1; hits[i-1].position == h.position {
				step.BeforeID = hits[i-1].id
			}
			break
		}
		m, err := q.foundMessage(ctx, f, h.id)
		switch {
		case !f.selectsContent() && errors.Is(err, &eventstore.Error{Code: eventstore.EventsGone}):
			step.Omitted = slices.Compact(append(slices.Clone(step.Omitted), omittedBeginnings))
			continue
		case err != nil:
			return step, err
		case !f.matchesEnding(&m, h):
			continue
		case f.Full:
			step.bytes += len(m.Payload)
			for _, e := range m.History {
				step.bytes += e.variableSizeBytes() + decodedEventBytes
			}
			step.Messages = append(step.Messages, m)
			continue
		}
		// A result shows its ID, channel and routing key anyway. Only a match in the dedup ID or the headers displaces the payload.
		terms, texts := parseSearchTerms(f.Text), [][]byte{m.Payload}
		if !terms.allOccurIn(fmt.Appendf(nil, "%d\n%s\n%s", m.ID, m.Channel, m.RoutingKey)) {
			texts = append(texts, bytes.Split(h.searchableMetadata, []byte("\n"))...)
		}
		m.Excerpt = terms.excerpt(texts...)
		m.Payload = nil
		step.Messages = append(step.Messages, m)
	}
	return step, nil
}

// searchHit is a message that a search has found.
type searchHit struct {
	position           eventstore.Position
	id                 eventstore.MessageID
	searchableMetadata []byte // searchable text other than the payload, one field per line
	falsePositive      bool   // a false positive: the payload has the text, but not where required
}

func (l liveLog) findHits(ctx context.Context, f *FindFilter, all positionRange, limit int) ([]searchHit, eventstore.Position, error) {
	p, err := l.nextSearchRange(ctx, f, all, limit)
	if err != nil {
		return nil, 0, err
	}
	hits, err := l.hitsIn(ctx, f, p)
	return hits, p.low, err
}

// nextSearchRange returns the newest part of a position range, small enough for one statement to search.
func (l liveLog) nextSearchRange(ctx context.Context, f *FindFilter, all positionRange, limit int) (p searchRange, err error) {
	p.positionRange = all
	if s := f.toKeyIndexQuery(); s.hasKeyOrDedupID() {
		if f.DedupID != "" || f.Text != "" || len(f.Content.Headers)+len(f.Content.Payload) > 0 { // these conditions may reject many index hits
			limit = max(limit, maxFindCandidates)
		}
		if p, err = l.q.searchKeyIndex(ctx, s, all, true, limit); err != nil || p.indexed {
			return p, err
		}
	}
	if p.positionRange, err = l.q.limitPartitionSpan(ctx, p.positionRange, true); err != nil {
		return p, err
	}
	err = l.q.pool.QueryRow(ctx, findWindowStartSQL, pgx.QueryExecModeCacheDescribe, p.low, p.high, maxFindEvents, maxFindBytes).Scan(&p.low)
	return p, err
}

func (l liveLog) hitsIn(ctx context.Context, f *FindFilter, p searchRange) ([]searchHit, error) {
	within, likely := p.rangeAndCandidates()
	if within.empty() {
		return nil, nil
	}
	var names, values []string
	for name, value := range f.Content.Headers {
		names, values = append(names, name), append(values, value)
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
	settings := &pgx.Batch{}
	settings.Queue(customPlanSQL)
	hits, err := queryInBatch(ctx, l.q.pool, settings, func(row pgx.CollectableRow) (h searchHit, err error) {
		var about, payload borrowedBytes
		err = row.Scan(&h.position, &h.id, &about, &payload)
		if h.falsePositive = !f.Content.matchesPayload(payload) || !search.allOccurIn(about, payload); !h.falsePositive {
			h.searchableMetadata = bytes.Clone(about)
		}
		return h, err
	}, findSQL, within.low, within.high, optionalTime(f.Since), optionalTime(f.Until), int32s(f.Channels), f.RoutingKey, nullIfEmpty(f.DedupID),
		names, values, text, part, part != nil && strings.ToUpper(*part) != *part, likely)
	return slices.DeleteFunc(hits, func(h searchHit) bool { return h.falsePositive || f.alreadyReturned(h) }), err
}

// matchesPayload reports whether a payload is valid JSON and has the required value at every path in c.Payload.
func (c *Content) matchesPayload(payload []byte) bool {
	for path, text := range c.Payload {
		d := jsontext.NewDecoder(bytes.NewReader(payload), jsontext.AllowDuplicateNames(true))
		found, err := hasTextAtPath(d, path+".", text)
		if err != nil || !found {
			return false
		}
		if _, err := d.ReadToken(); !errors.Is(err, io.EOF) {
			return false // something follows the JSON value
		}
	}
	return true
}

// hasTextAtPath consumes one JSON value from d, and reports whether it has the given text at path. The path ends in a dot, as
// in "order.id.". Array elements share the path of their array, and field names may themselves contain dots.
func hasTextAtPath(d *jsontext.Decoder, path, text string) (found bool, err error) {
	token, err := d.ReadToken()
	if err != nil {
		return false, err
	}
	switch token.Kind() {
	case '{':
		for d.PeekKind() != '}' {
			if token, err = d.ReadToken(); err != nil {
				return false, err
			}
			rest, ok := strings.CutPrefix(path, token.String()+".")
			if !ok {
				err = d.SkipValue()
			} else {
				var here bool
				here, err = hasTextAtPath(d, rest, text)
				found = found || here
			}
			if err != nil {
				return false, err
			}
		}
	case '[':
		for d.PeekKind() != ']' {
			here, err := hasTextAtPath(d, path, text)
			if err != nil {
				return false, err
			}
			found = found || here
		}
	default:
		return path == "" && token.String() == text, nil
	}
	_, err = d.ReadToken() // the end of the object or array
	return found, err
}
