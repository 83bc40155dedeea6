// Package search finds messages by their content or by how they ended (docs/guides/audit.md).
//
// It also finds copies (TestFind), takes no payload for JSON that is not (TestFindInPayloads), and reads the log in parts
// of bounded size (TestFindInParts_Long). It gives the same results with the key index, with a part of it, and without it
// (TestKeyIndexHidesNoEvent_Long). The conditions are in database.go as SQL, and in archive.go as Go.
package search

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"leat/eventstore/domain"
	"leat/eventstore/progress"
	"leat/eventstore/spec"
	"leat/queries/internal/history"
	"leat/queries/internal/record"
	"leat/queries/internal/request"
)

// How much of the log one statement searches. This bounds the age of its snapshot.
const (
	firstFindEvents   = 1024
	minFindEvents     = 4096
	maxFindEvents     = 50_000
	maxFindCandidates = 256      // candidate events from the key index
	maxFindBytes      = 64 << 20 // maximum payload bytes that one statement searches
)

// maxFoundBytes returns the size of payloads and histories at which a search ends as if it had reached its limit.
func maxFoundBytes(ctx context.Context) int { return 2 * request.PageBytes(ctx) }

// FindFilter selects messages by their content. Messages must match all fields that are set.
type FindFilter struct {
	Channels     []domain.ChannelID // channels that the messages were published or copied to; nil selects all
	Text         string             // words, each of which the message has in its id, channel, routing key, dedup id, headers or payload
	RoutingKey   *string
	DedupID      string
	Content      Content
	IndexedValue string           // a routing key or dedup ID or, in the archive, the value of any header; it excludes other conditions
	From, To     domain.Position  // positions of the messages' events, inclusive
	BeforeID     domain.MessageID // within the event at To, select only messages with lower IDs; 0 selects all
	Since, Until time.Time        // Since inclusive, Until exclusive; without Since and From, the search covers all history
	Limit        int              // 1 to MaxLimit; 0 is DefaultLimit
	AcrossGaps   bool             // search on where positions are missing from the log; implied without Since and From

	Full        bool         // return payloads and histories; large ones end the search before the limit
	Ended       record.State // only messages that have ended so; Since and Until then refer to their end
	DeadLetters bool         // with Ended: only messages that were dead letters then
	All         bool         // select all messages of the channels and the period; it excludes other conditions

	HidesChannels bool // the caller must learn nothing about other channels than those of the filter

	endedSince     time.Time
	channelNames   []string // those of Channels, sorted; nil until a step needs them
	archivedEvents int64    // how many events the steps have read from the archive
	announced      bool     // see announceScan
	hidesSteps     bool     // where a step ends may depend on the values in hidden channels, so only its hits are reported
	window         int      // how many events the next step may scan
	withoutArchive bool     // a step has left out what only the archive has, so later ones do not wait for it again
}

// selectsArrivals reports whether the search looks for the events that published or copied messages, or else for their ends.
func (f *FindFilter) selectsArrivals() bool { return f.All || f.selectsContent() }

func (f *FindFilter) selectsContent() bool {
	return f.RoutingKey != nil || f.namesValue() || f.scansContent()
}

// namesValue reports whether the filter has a condition that the indexes of an archive cover.
func (f *FindFilter) namesValue() bool {
	return f.looksUpKey() || len(f.Content.Headers) > 0
}

// looksUpKey reports whether the filter has a condition that the key index covers.
func (f *FindFilter) looksUpKey() bool {
	return f.toKeyIndexQuery().HasKeyOrDedupID() || f.IndexedValue != ""
}

// scansContent reports whether the search looks for text or a payload's field, and no index narrows it.
func (f *FindFilter) scansContent() bool {
	return !f.namesValue() && len(parseSearchTerms(f.Text))+len(f.Content.Payload) > 0
}

func (f *FindFilter) toKeyIndexQuery() history.KeyIndexQuery {
	return history.KeyIndexQuery{RoutingKey: f.RoutingKey, DedupID: f.DedupID, Channels: f.Channels}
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
	Messages []record.Message     // with excerpts instead of payloads, the newest first
	Since    time.Time            // the filter's Since
	From, To domain.Position      // the range to search; From is 0 while the range goes on in an archive that was not opened
	Searched domain.Position      // all positions from this one up have been searched
	Reached  time.Time            // in a step, roughly the time of that position; zero if it is not known
	BeforeID domain.MessageID     // last ID found, if the limit was reached within the event at position Searched-1
	Complete bool                 // the whole range is searched; otherwise the limit has ended the search, or the archive could not be read
	Missing  [][2]domain.Position // the gaps of the log in the range, which cannot be searched
	Omitted  []spec.Omission      // what lies before the range, unless the filter has excluded it

	Scan *history.Size // in one early step of a long search by text or payload: how much it has yet to read

	bytes int // of the payloads and histories so far
}

// Find searches from the newest message to the oldest, and calls progress, if not nil, after each part.
func Find(ctx context.Context, log *history.Log, f FindFilter, progress func(Found)) (found Found, err error) {
	if f.Limit, err = request.CheckLimit(f.Limit); err != nil {
		return found, err
	}
	open := f.Since.IsZero() && f.From == 0
	events := history.EventsFilter{From: f.From, To: f.To, Since: f.Since, Until: f.Until, RoutingKey: f.RoutingKey, Backwards: true, AcrossGaps: open || f.AcrossGaps}
	if err := history.CheckPeriod(events); err != nil {
		return found, err
	}
	if err := f.check(); err != nil {
		return found, err
	}
	if history.NamesEmptyRange(f.From, f.To) {
		return Found{Since: f.Since, From: f.From, To: f.To, Searched: f.From, Complete: true}, nil
	}
	f.endedSince = f.Since
	if f.Ended != "" && f.selectsContent() { // they may have arrived at any time before
		f.Since = time.Time{}
		events.Since = time.Time{}
	}
	period, err := log.PeriodToSearch(ctx, events)
	if err != nil {
		return found, err
	}
	found = Found{Since: f.endedSince, To: period.High, Searched: period.High + 1}
	if err := searchInSteps(ctx, log, &f, period, &found, progress); err != nil {
		return found, err
	}
	if period.ArchiveFollows && f.wantsMore(ctx, &found) {
		events.To = found.To
		if period, err = log.WholePeriodToSearch(ctx, events, open && len(found.Messages) > 0); err != nil {
			return found, err
		}
		if period.ArchiveFollows { // what was found is worth more than the archive's error
			found.From = found.Searched
			found.Omitted = slices.Compact(slices.Concat(found.Omitted, period.Omitted))
			return found, nil
		}
		if err := searchInSteps(ctx, log, &f, period, &found, progress); err != nil {
			return found, err
		}
	}
	err = log.CheckStillRetained(ctx, period)
	if open && history.AsDropped(err) != nil { // a search of all history has no fixed start, so it only says what it has missed
		found.Omitted, err = log.Dropped(ctx, 0, time.Time{})
	}
	found.Complete = found.Searched <= found.From
	if found.Complete && found.From > found.To {
		empty := history.Range{Low: found.From, High: found.To}.ForResponse()
		found.From, found.To = empty.Low, empty.High
		found.Searched = empty.Low
	}
	return found, err
}

// check refuses a filter without a condition on the messages themselves, unless it says All, because scripts erase what they find.
func (f *FindFilter) check() error {
	err := errors.Join(request.CheckText("text", f.Text), request.CheckText("dedupId", f.DedupID), request.CheckText("indexedValue", f.IndexedValue), f.checkEnding())
	for name, value := range f.Content.Headers {
		err = errors.Join(err, request.CheckText("headers", name+value))
	}
	if f.BeforeID < 0 || (f.BeforeID > 0 && f.To == 0) {
		err = errors.Join(err, request.InvalidField("beforeId", "must be a message id, and needs to"))
	}
	if f.All && (f.selectsContent() || f.Text != "" || f.Ended != "") {
		err = errors.Join(err, request.InvalidField("all", "cannot be combined with a condition on the messages"))
	}
	if f.IndexedValue != "" && (f.RoutingKey != nil || f.DedupID+f.Text != "" || len(f.Content.Headers)+len(f.Content.Payload) > 0) {
		err = errors.Join(err, request.InvalidField("indexedValue", "cannot be combined with another condition on the content"))
	}
	if err == nil && !f.selectsArrivals() && f.Ended == "" {
		err = domain.NewError(domain.InvalidRequest,
			"The request must select messages by text, routingKey, dedupId, headers or payload, or by how they ended, or ask for all.")
	}
	return err
}

// stepContext makes a step wait for its turn, unless it looks up a key.
func (f *FindFilter) stepContext(ctx context.Context, v *history.View) context.Context {
	if f.looksUpKey() {
		return ctx
	}
	return v.ScanContext(ctx)
}

// wantsMore reports whether a search is below its limits.
func (f *FindFilter) wantsMore(ctx context.Context, found *Found) bool {
	return len(found.Messages) < f.Limit && found.bytes < maxFoundBytes(ctx)
}

// searchInSteps searches the rest of a period until its beginning or the limit.
func searchInSteps(ctx context.Context, log *history.Log, f *FindFilter, period history.Period, found *Found, progress func(Found)) error {
	low := period.Low
	if gaps := period.Gaps; len(gaps) > 0 && gaps[0][0] <= low {
		low = min(gaps[0][1], found.To) + 1
	}
	if !period.ArchiveFollows {
		found.From = low
	}
	found.Missing = period.Gaps
	found.Omitted = slices.Concat(period.Omitted, found.Omitted)
	defer func() { found.Reached = time.Time{} }()
	// Look further beyond the limit with each step, in case most events with a key are not messages.
	for lookAhead := 1; found.Searched > low && f.wantsMore(ctx, found); lookAhead = min(4*lookAhead, maxFindCandidates) {
		if !f.hidesSteps {
			found.reportProgress(ctx)
		}
		if err := f.announceScan(ctx, log, period, *found, progress); err != nil {
			return err
		}
		var step Found
		var omitted []spec.Omission
		f.window = f.windowAfter(found)
		err := log.Scan(ctx, func(v *history.View) (err error) {
			step, err = continueSearch(f.stepContext(ctx, v), v, f, *found, low, lookAhead)
			omitted = v.Omitted()
			if err == nil && step.Searched > low && len(found.Messages)+len(step.Messages) < f.Limit { // the search goes on
				step.Reached, err = v.TimeAt(ctx, step.Searched)
				step.Reached = cmp.Or(step.Reached, found.Reached)
			}
			return err
		})
		if err != nil {
			return err
		}
		if len(omitted) > 0 {
			step.Omitted = slices.Concat(step.Omitted, omitted)
			f.withoutArchive = true
		}
		if progress != nil && (!f.hidesSteps || len(step.Messages) > 0) {
			progress(step)
		}
		step.Messages = append(found.Messages, step.Messages...)
		*found = step
		f.To = step.Searched - 1
		f.BeforeID = step.BeforeID
	}
	return nil
}

// announceScan reports how much is left to read, once a search by text or payload has reached the archive or its full speed. One
// that ends with a recent hit does not pay for that.
func (f *FindFilter) announceScan(ctx context.Context, log *history.Log, period history.Period, found Found, progress func(Found)) error {
	long := period.ReachesArchive() || f.window == maxFindEvents
	if progress == nil || f.announced || !long || !f.scansContent() {
		return nil
	}
	size, err := log.SizeOf(ctx, history.Range{Low: max(found.From, 1), High: found.Searched - 1})
	if err != nil {
		return err
	}
	if f.HidesChannels {
		size.ArchiveBytes = 0
	}
	f.announced = true
	found.Messages = nil
	found.Scan = &size
	progress(found)
	return nil
}

func (f *Found) reportProgress(ctx context.Context) {
	progress.Report(ctx, progress.Step{Name: history.StepAt("searching", f.Reached), Done: int64(f.To + 1 - f.Searched), Total: int64(f.To + 1 - f.From)})
}

// windowAfter returns how many events the next step scans. An export wastes the hits beyond its limit, because the next page
// finds them again. So it scans only as far as the rate of hits so far suggests.
//
// A scan without a start begins with short steps, so that the cost of a recent hit does not depend on the history before it.
func (f *FindFilter) windowAfter(found *Found) int {
	searched := int(found.To + 1 - found.Searched)
	window := maxFindEvents
	if f.From == 0 && f.Since.IsZero() && !f.looksUpKey() {
		window = min(max(2*searched, firstFindEvents), window)
	}
	if !f.Full || !f.selectsContent() || f.Limit <= maxFindCandidates {
		return window
	}
	positionsPerHit := searched / (len(found.Messages) + 1)
	return min(max((f.Limit-len(found.Messages))*(min(positionsPerHit, maxFindEvents)+1), minFindEvents), window)
}

// continueSearch continues a search towards the position first, and returns the next step's results. It asks for lookAhead more hits than it needs.
func continueSearch(ctx context.Context, v *history.View, f *FindFilter, before Found, first domain.Position, lookAhead int) (step Found, err error) {
	limit := f.Limit - len(before.Messages)
	examined := limit
	if f.Ended != "" { // most hits may have ended otherwise
		examined = request.MaxLimit
	}
	hits, low, err := findHits(ctx, v, f, history.Range{Low: first, High: before.Searched - 1}, examined+lookAhead)
	if err != nil {
		return step, err
	}
	step = before
	step.Messages = slices.Grow([]record.Message(nil), min(limit, len(hits)))
	step.Searched = low
	step.BeforeID = 0
	pages := hitPages{view: v, filter: f, hits: hits[:min(examined, len(hits))]}
	for i, h := range hits {
		if i == examined || len(step.Messages) == limit || step.bytes >= maxFoundBytes(ctx) {
			step.Searched = h.position + 1
			if hits[i-1].position == h.position {
				step.BeforeID = hits[i-1].id
			}
			break
		}
		page, err := pages.pageOf(ctx, i, limit-len(step.Messages), maxFoundBytes(ctx)-step.bytes)
		if err != nil {
			return step, err
		}
		m, err := foundMessage(ctx, page, f, h.id)
		switch {
		case !f.selectsArrivals() && errors.Is(err, &domain.Error{Code: domain.EventsGone}):
			step.Omitted = slices.Compact(append(slices.Clone(step.Omitted), omittedBeginnings))
			continue
		case history.AsDropped(err) != nil: // retention has kept its first event, but only for another message's sake
			continue
		case err != nil:
			return step, err
		case !f.matchesEnding(&m, h):
			continue
		case f.Full:
			step.bytes += len(m.Payload)
			for _, e := range m.History {
				step.bytes += record.VariableSizeBytes(&e) + record.DecodedEventBytes
			}
			step.Messages = append(step.Messages, m)
			continue
		}
		// A result shows its ID, channel and routing key anyway. Only a match in the dedup ID or the headers displaces the payload.
		terms := parseSearchTerms(f.Text)
		texts := [][]byte{m.Payload}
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
	position           domain.Position
	id                 domain.MessageID
	searchableMetadata []byte // searchable text other than the payload, one field per line
	falsePositive      bool   // a false positive: the payload has the text, but not where required
}

// findHits searches the newest part of a position range, and returns the lowest position searched. Hits are sorted newest
// first. Those beyond limit may be omitted. Without a condition on the content, it finds the events that ended messages.
func findHits(ctx context.Context, v *history.View, f *FindFilter, all history.Range, limit int) (hits []searchHit, low domain.Position, err error) {
	err = v.ReadNewest(all, history.Readers{
		InDatabase: func(db *history.Database, part history.Range) error {
			if f.selectsArrivals() {
				hits, low, err = liveHits(ctx, v, db, f, part, limit)
			} else {
				hits, low, err = liveEndings(ctx, db, f, part, limit)
			}
			return err
		},
		InArchive: func(a *history.Archive, part history.Range) error {
			if f.selectsArrivals() {
				hits, low, err = archivedHits(ctx, a, f, part, limit)
			} else {
				hits, low, err = archivedEndings(ctx, a, f, part, limit)
			}
			return err
		},
	})
	return hits, low, err
}
