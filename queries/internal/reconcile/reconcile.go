// Package reconcile checks that each message in one channel has caused one in another (docs/guides/reconcile.md).
//
// Reading order: reconcile.go, horizon.go, sources.go, walk.go, rules.go, runs.go, points.go, outboxes.go. The readers of events are in
// database.go, changes.go, archive.go and point_events.go, and effects.go uses them to count effects.
package reconcile

import (
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"slices"
	"time"

	"leat/eventstore/domain"
	"leat/eventstore/matching"
	"leat/eventstore/spec"
	"leat/queries/internal/history"
	"leat/queries/internal/record"
	"leat/queries/internal/request"
	"leat/queries/internal/stmt"
)

// Limits on one page of a reconciliation. The page ends as soon as it reaches any of them.
const (
	reconcileWindowSize   = 1 << 16   // positions that one statement searches for messages
	maxWindowsPerPage     = 16        // search statements per page
	maxReconciledPerPage  = 30_000    // messages checked per page; the last search statement may exceed this
	maxDifferencesPerPage = 10_000    // differences per page; the last batch may add more
	maxVisitsPerPage      = 1_000_000 // messages visited per page while traversing descendants
)

// Filter selects the messages to check, and says what is expected of them.
type Filter struct {
	Source, Target string          // channel names, which also match deleted channels of the same name
	From, To       domain.Position // inclusive range of log positions at which the messages entered Source
	Since, Until   time.Time       // when the messages entered Source: Since inclusive, Until exclusive
	Match          *spec.Match     // selects among the messages of Source; nil selects all
	Within         *time.Duration  // time allowed for a message to cause one in Target; nil: no deadline
	AtLeastOne     bool            // do not report messages with more than one effect
	Via            []string        // the intermediate channels to follow between Source and Target; nil follows all
	Cursor         string          // Next of the previous page
	// MayRead reports whether the result may reveal a channel. Hidden channels are still followed. nil allows all.
	MayRead func(channel string) bool
}

// Reconciliation is one page of results from checking that each message in a source channel caused one in a target
// channel. Every checked message is counted in Matched, listed in Missing, Repeated or Late, or counted as exempt in
// Apart.
type Reconciliation struct {
	Messages, Matched       int64
	Missing, Repeated, Late []ReconciledMessage // in the order in which the messages came
	Apart                   []ReconciledApart   // counts of messages exempt from the check, sorted by reason and channel

	AwaitingOutbox int64 // those of the undecided messages whose effects may wait in an outbox
	Outboxes       []ReconciledOutbox

	From, To domain.Position // the range of positions that all pages together cover
	Reached  domain.Position // the pages so far cover the period up to here
	Dropped  bool            // the period would begin earlier, but retention has dropped those events
	AsOf     history.Moment  // later events are ignored
	Behind   string          // what keeps AsOf from the end of the log: "transaction", "projection" or ""
	Next     string          // cursor of the next page; "" on the last one
}

// ReconciledMessage is a source message that did not cause exactly one message in the target channel in time.
type ReconciledMessage struct {
	ID      domain.MessageID
	At      time.Time
	State   record.State
	Effects []domain.MessageID // the first 10 messages that it caused in the target channel
	Took    time.Duration      // time until it caused its first message in the target channel
}

// ReconciledApart counts the messages that are exempt from the check, grouped by the reason and by the channel where
// they or their descendants stopped.
type ReconciledApart struct {
	Reason   string // exemptInProgress, dead, expired, cancelled, recalled, withdrawn or undecided
	Channel  string // "" if the reason is undecided
	Messages int64
}

// Page computes a page of a reconciliation.
func Page(ctx context.Context, log *history.Log, bounds Bounds, f Filter) (page Reconciliation, err error) {
	selects, err := f.check()
	if err != nil {
		return page, err
	}
	c, err := parseReconcileCursor(f.Cursor)
	if err == nil && f.Cursor == "" {
		c, err = beginReconcile(ctx, log, bounds, &f)
	}
	if err == nil {
		err = log.Scan(ctx, func(v *history.View) error {
			r := &reconciler{Filter: &f, messageFilter: selects, cursor: c, view: v, bounds: bounds, streams: map[streamAt]*streamProgress{}}
			err := r.run(v.ScanContext(ctx))
			page = r.page
			return err
		})
	}
	return page, stmt.Wrap(err, "reconcile %s with %s", f.Source, f.Target)
}

func (f *Filter) periodFilter() *history.EventsFilter {
	return &history.EventsFilter{From: f.From, To: f.To, Since: f.Since, Until: f.Until}
}

func (f *Filter) check() (matching.Filter, error) {
	selects, badMatch := matching.NewFilter(f.Match)
	badPeriod := history.CheckPeriod(*f.periodFilter())
	faults := []error{badMatch, badPeriod}
	require := func(holds bool, field, rule string) {
		if !holds {
			faults = append(faults, request.InvalidField(field, "%s", rule))
		}
	}
	require(f.Source != "", "source", "must name a channel")
	require(f.Target != "", "target", "must name a channel")
	require(f.Source != f.Target || f.Source == "", "target", "must be another channel than the source")
	require(f.From >= 0, "from", "must be a position of the log")
	require(f.To >= 0, "to", "must be a position of the log")
	require(f.Within == nil || *f.Within >= 0, "within", "must not be negative")
	require(len(f.Via) <= request.MaxLimit, "via", "must name at most 1000 channels")
	return selects, errors.Join(faults...)
}

// beginReconcile fixes the period to check, and the moment as of which all pages are evaluated.
func beginReconcile(ctx context.Context, log *history.Log, bounds Bounds, f *Filter) (c reconcileCursor, err error) {
	if err := log.RequireChannels(ctx, append([]string{f.Source, f.Target}, f.Via...)); err != nil {
		return c, err
	}
	err = log.ReadEnd(ctx, func(db *history.Database) error {
		outboxes, err := db.Store.Outboxes(ctx) // first, so that the horizon covers all that they have reported as forwarded
		if err != nil {
			return err
		}
		if c.horizon, err = liveHorizon(ctx, db, bounds); err != nil {
			return err
		}
		c.Outboxes = outboxMarks(outboxes, f.MayRead)
		return placeOutboxMarks(ctx, db, &c.horizon, c.Outboxes)
	}, func(a *history.Archive) error {
		c.horizon, err = archivedHorizon(a)
		return err
	})
	if err != nil {
		return c, err
	}
	if history.NamesEmptyRange(f.From, f.To) {
		c.setRange(history.Range{Low: f.From, High: f.To})
		return c, nil
	}
	err = log.ReadOnPrimary(ctx, func(v *history.View) error {
		period, err := v.Period(ctx, *f.periodFilter())
		if err != nil {
			return err
		}
		c.setRange(history.Range{Low: period.Low, High: min(period.High, c.Judged)}.ForResponse())
		c.Dropped = len(period.Omitted) > 0
		if c.Dropped || f.From > 0 {
			return nil
		}
		gaps, err := v.Gaps(ctx, period.Low-1, period.Low-1) // the period may have begun in a gap
		c.Dropped = len(gaps) > 0
		return err
	})
	return c, err
}

// Bounds limits the work for one page. Tests lower it.
type Bounds struct {
	WalkSize        int // the messages and edges in one walk
	UnindexedEvents int // the events that a reconciliation scans itself when the "causes" projection lags
}

// DefaultBounds are the bounds outside of tests.
var DefaultBounds = Bounds{WalkSize: 100_000, UnindexedEvents: 100_000}

// reconciler computes one page.
type reconciler struct {
	*Filter
	messageFilter  matching.Filter // nil selects all
	cursor         reconcileCursor
	view           *history.View
	tiers          []storageTier // the archive and the live log, in position order
	targetArrivals []arrival     // the target channel's messages published within this page's positions, in order
	streams        map[streamAt]*streamProgress
	visitedCount   int
	bounds         Bounds
	page           Reconciliation
}

func (r *reconciler) run(ctx context.Context) (err error) {
	c := &r.cursor
	r.page = Reconciliation{
		From: c.From, To: c.To, Reached: c.To, Dropped: c.Dropped,
		AsOf: history.Moment{Position: c.Judged, At: time.UnixMicro(c.Now)}, Behind: c.Behind,
	}
	if c.Next > c.To {
		return nil
	}
	if r.tiers, err = r.storageTiers(ctx, c.Next); err != nil {
		return err
	}
	messages, last, err := r.readSourceMessages(ctx)
	if err != nil {
		return err
	}
	judged, err := r.classifyInBatches(ctx, messages)
	if err != nil {
		return err
	}
	r.listUnreportedOutboxes()
	c.Next = last + 1
	c.After = 0
	if judged < len(messages) {
		c.Next = messages[judged-1].position
		c.After = messages[judged-1].id
	}
	if c.Next <= c.To {
		r.page.Reached = c.Next - 1
		r.page.Next = c.String()
	}
	for _, t := range r.tiers {
		if err := t.checkUnchanged(ctx); err != nil {
			return err
		}
	}
	return nil
}

// classifyInBatches checks a prefix of the messages, at least one, and returns its length. If a batch has more descendants
// than a walk can hold, it retries with a smaller one.
func (r *reconciler) classifyInBatches(ctx context.Context, messages []arrival) (judged int, err error) {
	for size := walkBatchSize; judged < len(messages); {
		batch := messages[judged:min(judged+size, len(messages))]
		w := &effectWalk{reconciler: r}
		if err := w.run(ctx, batch); err != nil {
			return 0, err
		}
		r.visitedCount += len(w.nodes)
		if w.truncated && len(batch) > 1 {
			size = (len(batch) + 3) / 4
			continue
		}
		for i := range batch {
			r.classify(&batch[i], &w.sources[i], w.runsOf(&w.sources[i]))
		}
		judged += len(batch)
		if p := &r.page; r.visitedCount >= maxVisitsPerPage || len(p.Missing)+len(p.Repeated)+len(p.Late) >= maxDifferencesPerPage {
			break
		}
	}
	return judged, nil
}

// classify classifies a message whose descendants are known, and adds it to the page. A recalled message is counted apart,
// and its last run is checked as a message of its own. If that run is outside the period, its discrepancies are
// reported for the recalled message.
func (r *reconciler) classify(m *arrival, n *effectNode, runs *messageRuns) {
	p := &r.page
	p.Messages++
	if runs != nil {
		n.mergeChildResults(&runs.earlier)
	}
	tooLong := func(end int64) bool { return r.Within != nil && end-m.atMicros > r.Within.Microseconds() }
	why := n.exemption(tooLong(r.cursor.Now))
	switch {
	case m.filterUndecidable:
		r.countExempt(exemption{rank: exemptUndecided})
	case n.supersededByRecall && (runs.isChecked || !n.copiedByRecall):
		r.countExempt(exemption{exemptRecalled, r.Source})
	case len(n.targetEffects) > 1 && !r.AtLeastOne:
		p.Repeated = append(p.Repeated, reconciledMessageOf(m, n))
	case n.descendantsTruncated && (len(n.targetEffects) == 0 || !r.AtLeastOne):
		r.countExempt(exemption{rank: exemptUndecided})
	case (n.effectWithdrawnUndelivered || len(n.targetEffects) > 0) && !slices.ContainsFunc(n.targetEffects, func(e targetEffect) bool { return !e.withdrawnAfterDelivery }):
		r.countExempt(exemption{exemptWithdrawn, r.Target})
	case len(n.targetEffects) > 0 && n.supersededByRecall:
		r.countExempt(exemption{exemptRecalled, r.Source})
	case len(n.targetEffects) > 0 && tooLong(n.targetEffects[0].atMicros):
		p.Late = append(p.Late, reconciledMessageOf(m, n))
	case len(n.targetEffects) > 0:
		p.Matched++
	case why.rank != noExemption:
		r.countExempt(why)
	case n.keepsEffect && n.supersededByRecall:
		r.countExempt(exemption{exemptRecalled, r.Source})
	case n.keepsEffect:
		p.Matched++
	case r.awaitsOutbox(m, n):
		p.AwaitingOutbox++
		r.countExempt(exemption{rank: exemptUndecided})
	default:
		p.Missing = append(p.Missing, reconciledMessageOf(m, n))
	}
}

func (r *reconciler) countExempt(why exemption) {
	a := ReconciledApart{Reason: exemptionNames[why.rank], Channel: why.channel}
	i, found := slices.BinarySearchFunc(r.page.Apart, a, func(a, b ReconciledApart) int {
		return cmp.Or(cmp.Compare(a.Reason, b.Reason), cmp.Compare(a.Channel, b.Channel))
	})
	if !found {
		r.page.Apart = slices.Insert(r.page.Apart, i, a)
	}
	r.page.Apart[i].Messages++
}

func reconciledMessageOf(m *arrival, n *effectNode) ReconciledMessage {
	d := ReconciledMessage{ID: m.id, At: time.UnixMicro(m.atMicros), State: n.state}
	for _, e := range n.targetEffects {
		d.Effects = append(d.Effects, e.id)
	}
	if len(n.targetEffects) > 0 {
		d.Took = time.Duration(max(0, n.targetEffects[0].atMicros-m.atMicros)) * time.Microsecond
	}
	return d
}

// reconcileCursor holds the range and cutoff that a reconciliation's first page chose, and where the next page starts.
type reconcileCursor struct {
	horizon
	From    domain.Position  `json:"f"`
	To      domain.Position  `json:"t"`
	Dropped bool             `json:"d,omitempty"`
	Next    domain.Position  `json:"p"`
	After   domain.MessageID `json:"a,omitempty"` // within the event at Next, the last message already checked

	Outboxes []outboxMark `json:"o,omitempty"`
}

func (c *reconcileCursor) setRange(r history.Range) {
	c.From = r.Low
	c.To = r.High
	c.Next = r.Low
}

// maxCursorPosition is the highest position allowed in a cursor, low enough that adding to it cannot overflow.
const maxCursorPosition = 1 << 62

func (c *reconcileCursor) String() string {
	text, _ := json.Marshal(c) // cannot fail: it has only numbers and strings
	return base64.RawURLEncoding.EncodeToString(text)
}

// parseReconcileCursor parses the result of String. "" is the zero cursor.
func parseReconcileCursor(s string) (c reconcileCursor, err error) {
	if s == "" {
		return c, nil
	}
	text, err := base64.RawURLEncoding.DecodeString(s)
	if err != nil || json.Unmarshal(text, &c) != nil || c.String() != s ||
		!slices.IsSorted([]domain.Position{1, c.From, c.Next, c.To, c.Judged, c.Seen, maxCursorPosition}) ||
		!slices.Contains([]string{"", history.LagReasonTransaction, history.LagReasonProjection}, c.Behind) {
		return c, request.InvalidField("cursor", "must be the nextCursor of an earlier page")
	}
	return c, nil
}
