package queries

import (
	"context"

	"leat/queries/internal/reconcile"
)

// Reconcile checks that each message in one channel has caused exactly one message in another, and returns a page of
// results. All pages evaluate the log as of the first page's request. See docs/guides/reconcile.md or the CLI help for
// the rules.
func (q *Queries) Reconcile(ctx context.Context, f ReconcileFilter) (page Reconciliation, err error) {
	return reconcile.Page(ctx, q.log, q.reconcileBounds, f)
}

// CountEffects returns empty counts.
func (q *Queries) CountEffects() *EffectCounts {
	return reconcile.CountEffects(q.db, q.reconcileBounds)
}

// ReconcileFilter selects the messages to check, and says what is expected of them.
//
// Fields:
//
//	Source, Target string              // channel names, which also match deleted channels of the same name
//	From, To       eventstore.Position // inclusive range of log positions at which the messages entered Source
//	Since, Until   time.Time           // when the messages entered Source: Since inclusive, Until exclusive
//	Match          *spec.Match         // selects among the messages of Source; nil selects all
//	Within         *time.Duration      // time allowed for a message to cause one in Target; nil: no deadline
//	AtLeastOne     bool                // do not report messages with more than one effect
//	Via            []string            // the intermediate channels to follow between Source and Target; nil follows all
//	Cursor         string              // Next of the previous page
//	// MayRead reports whether the result may reveal a channel. Hidden channels are still followed. nil allows all.
//	MayRead func(channel string) bool
type ReconcileFilter = reconcile.Filter

// Reconciliation is one page of results from checking that each message in a source channel caused one in a target
// channel. Every checked message is counted in Matched, listed in Missing, Repeated or Late, or counted as exempt in
// Apart.
//
// Fields:
//
//	Messages, Matched       int64
//	Missing, Repeated, Late []ReconciledMessage // in the order in which the messages came
//	Apart                   []ReconciledApart   // counts of messages exempt from the check, sorted by reason and channel
//	From, To eventstore.Position // the range of positions that all pages together cover
//	Reached  eventstore.Position // the pages so far cover the period up to here
//	Dropped  bool                // the period would begin earlier, but retention has dropped those events
//	AsOf     history.Moment      // later events are ignored
//	Behind   string              // what keeps AsOf from the end of the log: "transaction", "projection" or ""
//	Next     string              // cursor of the next page; "" on the last one
type Reconciliation = reconcile.Reconciliation

// ReconciledMessage is a source message that did not cause exactly one message in the target channel in time.
//
// Fields:
//
//	ID      eventstore.MessageID
//	At      time.Time
//	State   record.State
//	Effects []eventstore.MessageID // the first 10 messages that it caused in the target channel
//	Took    time.Duration          // time until it caused its first message in the target channel
type ReconciledMessage = reconcile.ReconciledMessage

// ReconciledApart counts the messages that are exempt from the check, grouped by the reason and by the channel where
// they or their descendants stopped.
//
// Fields:
//
//	Reason   string // exemptInProgress, dead, expired, cancelled, recalled, withdrawn or undecided
//	Channel  string // "" if the reason is undecided
//	Messages int64
type ReconciledApart = reconcile.ReconciledApart

// EffectCounts counts the messages that name given messages as their cause. It leaves out corrections, which repeat the
// causes of the dead letters that they replace.
//
// Fields:
//
//	ByChannel map[string]int64 // by the channel to which they were published; an effect counts for each of its given causes
//	Behind    string           // why the newest effects are missing: "transaction", "projection" or ""
//
// Methods:
//
//	// Add counts the effects of more messages, as far as they existed at the first call. It sorts ids.
//	Add(ctx context.Context, ids []eventstore.MessageID) (err error)
type EffectCounts = reconcile.EffectCounts
