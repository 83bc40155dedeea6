package queries

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/domain"
	"leat/migrations/dbtest/sqlsource"
	"leat/queries/internal/history"
	"leat/queries/internal/reconcile"
	"leat/queries/internal/record"
	"leat/queries/internal/request"
	"leat/queries/internal/stmt"
)

// Death returns the position at which a message was dead-lettered.
func (q *Queries) Death(ctx context.Context, id domain.MessageID) (domain.Position, error) {
	b, err := q.db.View().RequireCreation(ctx, id)
	if err != nil {
		return 0, err
	}
	deaths, err := q.db.DeadLetterPositions(ctx, []record.Creation{*b})
	return deaths[0], err
}

// SetTimeouts sets how long readers wait for open transactions.
func (q *Queries) SetTimeouts(d time.Duration) { q.db.OpenTxTimeout = d }

// SetGroupLook sets how many runs DeadLetterGroups samples first, and its time limit.
func (q *Queries) SetGroupLook(runs int, within time.Duration) {
	q.deadLetterSampleRows, q.deadLetterScanBudget = runs, within
}

// Statements has the SQL statements of the package and of its internal packages, by name.
var Statements = sqlsource.MustRead("queries")

// Statements whose plans the tests check.
var (
	BatchEventsSQL     = Statements["queries.batchEvents"]
	BatchWindowSQL     = Statements["queries.batchWindowEnd"]
	BatchEventsBackSQL = Statements["queries.batchEventsDesc"]
	BatchWindowBackSQL = Statements["queries.batchWindowEndDesc"]
	EventsBackSQL      = Statements["queries.eventsDesc"]
	WindowBackSQL      = Statements["queries.windowEndDesc"]
	ChannelSQL         = Statements["queries.Channel"]
	CausedSQL          = Statements["queries.causedMessages"]
	RecentCausesSQL    = Statements["queries.recentCauses"]
	BeginningsSQL      = Statements["queries.creationsWithAncestors"]
	ContentSQL         = Statements["queries.content"]
	CopiesSQL          = Statements["queries.copies"]
	DeadBehindSQL      = Statements["queries.circuitDeadLetters"]
	DeathsSQL          = Statements["queries.deadLetterPositions"]
	FamilyEventsSQL    = Statements["queries.familyEvents"]
	EventsSQL          = Statements["queries.Events"]
	FindSQL            = Statements["queries.find"]
	FindWindowSQL      = Statements["queries.findWindow"]
	HistorySQL         = Statements["queries.History"]
	KeyMessagesSQL     = Statements["queries.keyMessages"]
	MessagesSQL        = Statements["queries.Messages"]
	PlansSQL           = Statements["queries.plannerSettings"]
	PointsSQL          = Statements["queries.Points"]
	QueueHasKeySQL     = Statements["queries.queueHasKey"]
	WindowSQL          = Statements["queries.windowEnd"]
)

// Cursor decodes a cursor and encodes it again.
func Cursor(text string) (string, error) {
	c, err := request.ParseCursor(text)
	if err != nil || text == "" {
		return text, err
	}
	return c.String(), nil
}

// CursorAt returns the cursor for the events after a position.
func CursorAt(p domain.Position, backwards bool) string {
	return history.CursorAt(&EventsFilter{Backwards: backwards}, p)
}

// EffectTables returns the table leat.effects, which says how each event kind changes a message, and the copy of it
// that queries use.
func (q *Queries) EffectTables(ctx context.Context) (live, archived any, err error) {
	rows, err := stmt.Collect(ctx, q.pool, pgx.RowToStructByPos[record.Transition], "select kind::text, state, attempts from leat.effects")
	table := map[domain.Kind]record.Transition{}
	for _, row := range rows {
		table[row.Kind] = row
	}
	return table, record.Transitions, err
}

// SetReconcileBounds lowers two limits of Reconcile: the messages in one traversal, and the unindexed events that it
// scans.
func (q *Queries) SetReconcileBounds(size, unindexed int) (restore func()) {
	q.reconcileBounds = reconcile.Bounds{WalkSize: size, UnindexedEvents: unindexed}
	return func() { q.reconcileBounds = reconcile.DefaultBounds }
}
