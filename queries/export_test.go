package queries

import (
	"context"
	"time"

	"leat/eventstore"
)

// Death returns the position at which a message was dead-lettered. It exposes Queries.deaths to tests.
func (q *Queries) Death(ctx context.Context, id eventstore.MessageID) (eventstore.Position, error) {
	b, err := q.beginning(ctx, id)
	if err != nil {
		return 0, err
	}
	deaths, err := q.deaths(ctx, []beginning{*b})
	return deaths[0], err
}

// SetTimeouts sets how long readers wait for open transactions.
func (q *Queries) SetTimeouts(d time.Duration) { q.timeout = d }

// SetGroupLook sets how many queue rows DeadLetterGroups samples first, and its time limit.
func (q *Queries) SetGroupLook(runs int, within time.Duration) {
	q.groupLook, q.groupTime = runs, within
}

// Statements returns all SQL statements of the package.
func Statements() []string {
	return []string{
		aggregatePlansSQL, genericPlanSQL, customPlanSQL, batchEventsSQL, batchEventsBackSQL, batchWindowSQL, batchWindowBackSQL, endsSQL, restoreAcrossSQL, gapSQL, keptSpaceSQL, logBeginSQL, eventsBackSQL, windowBackSQL, beginningsSQL, channelIDSQL, channelIDsSQL, channelSQL, channelsSQL, circuitsSQL, contentSQL, circuitDeadLettersSQL, copiesSQL, deadLetterGroupsSQL, groupPlansSQL, deathsSQL, durableStreamSQL, hasForksSQL, eventsSQL, familyEventsSQL,
		channelAtSQL, channelsAsOfSQL, circuitsAsOfSQL, deletedAtSQL, effectsSQL, channelNamesSQL, wrongConnectionsSQL, wrongLocksSQL, narrowSQL, wrongRightsSQL, wrongSettingsSQL, wrongSlotsSQL, wrongStandbysSQL, wrongTablesSQL, guaranteeSQL, findSQL, findWindowSQL, positionAtTimeSQL, messagesAsOfSQL, pageEndSQL, knownFromSQL, snapshotBackfillSQL, nowSQL, reachesSQL, settingsSQL, timeoutSQL, trimmedAtSQL,
		appendedSQL, archiveSQL, logIdentitySQL, showsReplicationSQL,
		totalsSQL,
		firstEventSQL, keyBackfillSQL, searchIndexSQL,
		brokersSQL, consumersSQL, failuresSQL, statisticsSQL, totalStatisticsSQL, projectionsSQL, livePositionSQL, historySQL, horizonSQL, keyMessagesSQL, linkSQL, linksSQL, lockTimeoutSQL, lockViewsSQL, messagesSQL, plansSQL, pausesSQL, pointsSQL, pointOutcomeSQL, declaredPointsSQL, allPointsSQL, timeOfSQL, firstSinceSQL, relaySQL, relaysSQL, mirrorSQL, mirrorsSQL, mirrorsOfSQL, scheduleSQL, schedulesSQL, sessionsSQL,
		declaredChannelsSQL, declaredLinksSQL, declaredRelaysSQL, configurationSQL, configuredSQL, pastPlansSQL, revisionsSQL, channelStatesSQL, outdatedSQL,
		recentCausesSQL, causedSQL, observedFlowsSQL, latestEffectsSQL,
		keySQL, keysSQL, backlogsSQL, backlogFrontsSQL, edgesSQL,
		causesIndexSQL, timeAtSQL, firstEventsSQL, logPartsSQL, unindexedCausesSQL, arrivalsSQL, arrivalsAtSQL, nextEventSQL, claimsSQL, claimsBetweenSQL, channelLifeSQL, nearChangesSQL, lateChangesSQL, effectCountsSQL,
		archivedToSQL, erasedSinceSQL, orphansSQL, eventAtSQL, channelThenSQL,
		accessVersionSQL, tokensSQL, userSessionsSQL, usersSQL, vhostsSQL,
		republishSQL, republishesSQL, statusSQL, pointSQL, excerptsSQL, stepsOfPointsSQL, obstaclesSQL, streamSQL, viewsAliveSQL, windowSQL,
	}
}

// Statements whose plans the tests check.
const (
	BatchEventsSQL     = batchEventsSQL
	BatchWindowSQL     = batchWindowSQL
	BatchEventsBackSQL = batchEventsBackSQL
	BatchWindowBackSQL = batchWindowBackSQL
	EventsBackSQL      = eventsBackSQL
	WindowBackSQL      = windowBackSQL
	ChannelSQL         = channelSQL
	CausedSQL          = causedSQL
	RecentCausesSQL    = recentCausesSQL
	BeginningsSQL      = beginningsSQL
	ContentSQL         = contentSQL
	CopiesSQL          = copiesSQL
	DeadBehindSQL      = circuitDeadLettersSQL
	DeathsSQL          = deathsSQL
	FamilyEventsSQL    = familyEventsSQL
	EventsSQL          = eventsSQL
	FindSQL            = findSQL
	FindWindowSQL      = findWindowSQL
	HistorySQL         = historySQL
	KeyMessagesSQL     = keyMessagesSQL
	MessagesSQL        = messagesSQL
	PlansSQL           = plansSQL
	PointsSQL          = pointsSQL
	WindowSQL          = windowSQL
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
	live, err = q.readEffects(ctx)
	return live, archivedEffects, err
}

// SetReconcileBounds lowers two limits of Reconcile: the messages in one traversal, and the unindexed events that it
// scans.
func SetReconcileBounds(size, unindexed int) (restore func()) {
	oldSize, oldUnindexed := maxWalkSize, unindexedEvents
	maxWalkSize, unindexedEvents = size, unindexed
	return func() { maxWalkSize, unindexedEvents = oldSize, oldUnindexed }
}
