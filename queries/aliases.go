package queries

import (
	"leat/queries/internal/forwarding"
	"leat/queries/internal/history"
	"leat/queries/internal/reconcile"
	"leat/queries/internal/record"
	"leat/queries/internal/request"
	"leat/queries/internal/revisions"
	"leat/queries/internal/search"
	"leat/queries/internal/trace"
)

// The types of internal packages that callers of Queries name. Their comments are at their definitions.
//
//nolint:revive // documented at their definitions
type (
	ErrorQueue = forwarding.ErrorQueue

	ChannelName  = history.ChannelName
	EventsFilter = history.EventsFilter
	LogReader    = history.LogReader
	Moment       = history.Moment

	EffectCounts      = reconcile.EffectCounts
	ReconcileFilter   = reconcile.Filter
	ReconciledMessage = reconcile.ReconciledMessage
	ReconciledOutbox  = reconcile.ReconciledOutbox
	Reconciliation    = reconcile.Reconciliation

	Event      = record.Event
	Forwarding = record.Forwarding
	Message    = record.Message
	State      = record.State

	RevisionsFilter = revisions.Filter

	Content     = search.Content
	FindFilter  = search.FindFilter
	Found       = search.Found
	PastFilter  = search.PastFilter
	PastMessage = search.PastMessage

	Flow          = trace.Flow
	FlowFilter    = trace.FlowFilter
	FlowMessage   = trace.FlowMessage
	FlowProgress  = trace.FlowProgress
	FlowStep      = trace.FlowStep
	Forwarded     = trace.Forwarded
	History       = trace.History
	HistoryFilter = trace.HistoryFilter
	Lineage       = trace.Lineage
	LineageFilter = trace.LineageFilter
	Member        = trace.Member
	Returned      = trace.Returned
)

// The constants of internal packages that callers name.
const (
	Acked           = record.Acked
	CauseCorrection = record.CauseCorrection
	CauseDeadLetter = record.CauseDeadLetter
	CauseRepublish  = record.CauseRepublish
	Dead            = record.Dead
	Delayed         = record.Delayed
	Deleted         = record.Deleted
	Discarded       = record.Discarded
	Expired         = record.Expired
	InFlight        = record.InFlight
	Purged          = record.Purged
	Ready           = record.Ready
	Redriven        = record.Redriven
	Routed          = record.Routed
	Streamed        = record.Streamed
	Trimmed         = record.Trimmed
	Unroutable      = record.Unroutable

	DefaultLimit = request.DefaultLimit
	MaxLimit     = request.MaxLimit

	FlowAncestors   = trace.FlowAncestors
	FlowDescendants = trace.FlowDescendants
	FlowDirect      = trace.FlowDirect
	ForwardDelayed  = trace.ForwardDelayed
	ForwardFailed   = trace.ForwardFailed
	ForwardRetrying = trace.ForwardRetrying
	ForwardReturned = trace.ForwardReturned
	StepDelayed     = trace.StepDelayed
	StepFailed      = trace.StepFailed
	StepPending     = trace.StepPending
)
