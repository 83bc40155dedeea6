package queries

import (
	"context"
	"time"

	"leat/eventstore"
)

// Death returns the position at which a message was dead-lettered. It exposes Queries.deadLetterPositions to tests.
func (q *Queries) Death(ctx context.Context, id eventstore.MessageID) (eventstore.Position, error) {
	b, err := q.findCreation(ctx, id)
	if err != nil {
		return 0, err
	}
	deaths, err := q.deadLetterPositions(ctx, []messageCreation{*b})
	return deaths[0], err
}

// SetTimeouts sets how long readers wait for open transactions.
func (q *Queries) SetTimeouts(d time.Duration) { q.openTxTimeout = d }

// SetGroupLook sets how many queue rows DeadLetterGroups samples first, and its time limit.
func (q *Queries) SetGroupLook(runs int, within time.Duration) {
	q.deadLetterSampleRows, q.deadLetterScanBudget = runs, within
}

// Statements returns all SQL statements of the package.
func Statements() []string {
	return []string{
		preferHashAggregateSQL, genericPlanSQL, customPlanSQL, batchEventsSQL, batchEventsDescSQL, batchWindowEndSQL, batchWindowEndDescSQL, logBoundsSQL, findRestoreEventSQL, overlappingLogGapSQL, gapsAreRestoredSQL, retainedDiskSpaceSQL, logBeginSQL, eventsDescSQL, windowEndDescSQL, creationsWithAncestorsSQL, channelIDSQL, channelIDsSQL, channelSQL, channelsSQL, circuitsSQL, contentSQL, circuitDeadLettersSQL, copiesSQL, deadLetterGroupsSQL, preferBitmapScanSQL, deadLetterPositionsSQL, durableStreamSQL, hasForksSQL, eventsSQL, familyEventsSQL,
		channelAtSQL, channelsAsOfSQL, circuitsAsOfSQL, isDeletedAsOfSQL, stateTransitionsSQL, channelNamesSQL, diagnoseConnLimitsSQL, diagnoseLockTableSQL, limitPartitionSpanSQL, diagnosePrivilegesSQL, diagnoseSettingsSQL, diagnoseSlotsSQL, diagnoseStandbysSQL, diagnoseTablesSQL, durabilityGuaranteeSQL, findSQL, findWindowStartSQL, findEndingsSQL, positionAtTimeSQL, messagesAsOfSQL, pageEndSQL, reconstructableFromSQL, snapshotBackfillSQL, logHeadAndTimeSQL, canReconstructQueuesSQL, checkSettingsKnownSQL, setupAsOfTxSQL, firstOffsetAsOfSQL,
		appendedByDedupIDSQL, archiveStatusSQL, logIdentitySQL, canSeeReplicationSQL,
		totalsSQL,
		firstEventSQL, keyBackfillSQL, searchKeyIndexSQL,
		brokersSQL, consumersSQL, topFailingKeysSQL, statisticsSQL, totalStatisticsSQL, projectionsSQL, liveProjectionPositionSQL, historySQL, vacuumHorizonHolderSQL, keyMessagesSQL, linkSQL, linksSQL, lockTimeoutSQL, lockViewsSQL, messagesSQL, plannerSettingsSQL, pausesSQL, pointsSQL, pointOutcomeSQL, declaredPointsSQL, declaredPointsAsOfSQL, allPointsSQL, timeOfPositionSQL, firstPositionSinceSQL, relaySQL, relaysSQL, mirrorSQL, mirrorsSQL, mirrorsOfBrokerSQL, scheduleSQL, schedulesSQL, dbSessionCountsSQL,
		declaredChannelsSQL, declaredLinksSQL, declaredRelaysSQL, configurationSQL, hasConfigurationSQL, asOfPlannerSettingsSQL, revisionsSQL, channelStatesSQL, beyondRetentionSQL,
		recentCausesSQL, causedMessagesSQL, observedFlowsSQL, latestCausedMessagesSQL,
		keyPageSQL, streamKeysSQL, backlogsSQL, backlogsFromQueueHeadsSQL, edgesSQL,
		causesCheckpointSQL, timeAtSQL, endOfFirstNEventsSQL, partitionRangesSQL, unindexedCausesSQL, arrivalsSQL, arrivalsAtSQL, nextEventPositionSQL, causalPairsSQL, causalPairsInRangeSQL, channelIncarnationSQL, nearbyStateChangesSQL, lateStateChangesSQL, effectCountsSQL,
		logStartSQL, streamsAsOfSQL, archiveIsErasingSQL,
		archivedToSQL, erasedSinceSQL, orphanedCopiesSQL, eventAtSQL, archivedMessageChannelSQL,
		accessVersionSQL, tokensSQL, userSessionsSQL, usersSQL, vhostsSQL,
		republishSQL, republishesSQL, statusSQL, pointSQL, excerptsSQL, unfinishedPointStepsSQL, deliveryBlockersSQL, streamSQL, viewsIntactSQL, windowEndSQL,
	}
}

// Statements whose plans the tests check.
const (
	BatchEventsSQL     = batchEventsSQL
	BatchWindowSQL     = batchWindowEndSQL
	BatchEventsBackSQL = batchEventsDescSQL
	BatchWindowBackSQL = batchWindowEndDescSQL
	EventsBackSQL      = eventsDescSQL
	WindowBackSQL      = windowEndDescSQL
	ChannelSQL         = channelSQL
	CausedSQL          = causedMessagesSQL
	RecentCausesSQL    = recentCausesSQL
	BeginningsSQL      = creationsWithAncestorsSQL
	ContentSQL         = contentSQL
	CopiesSQL          = copiesSQL
	DeadBehindSQL      = circuitDeadLettersSQL
	DeathsSQL          = deadLetterPositionsSQL
	FamilyEventsSQL    = familyEventsSQL
	EventsSQL          = eventsSQL
	FindSQL            = findSQL
	FindWindowSQL      = findWindowStartSQL
	HistorySQL         = historySQL
	KeyMessagesSQL     = keyMessagesSQL
	MessagesSQL        = messagesSQL
	PlansSQL           = plannerSettingsSQL
	PointsSQL          = pointsSQL
	WindowSQL          = windowEndSQL
)

// Cursor decodes a cursor and encodes it again.
func Cursor(text string) (string, error) {
	c, err := parseCursor(text)
	if err != nil || text == "" {
		return text, err
	}
	return c.String(), nil
}

// CursorAt returns the cursor for the events after a position.
func CursorAt(p eventstore.Position, backwards bool) string {
	return (&EventsFilter{Backwards: backwards}).cursorAt(p)
}

// EffectTables returns the table leat.effects, which says how each event kind changes a message, and the copy of it
// that archive queries use.
func (q *Queries) EffectTables(ctx context.Context) (live, archived any, err error) {
	live, err = q.readTransitions(ctx)
	return live, archivedTransitions, err
}

// SetReconcileBounds lowers two limits of Reconcile: the messages in one traversal, and the unindexed events that it
// scans.
func (q *Queries) SetReconcileBounds(size, unindexed int) (restore func()) {
	q.reconcileBounds = reconcileBounds{size, unindexed}
	return func() { q.reconcileBounds = defaultReconcileBounds }
}
