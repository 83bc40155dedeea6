package httpapi

import (
	"net/http"

	"leat/api/access"
	"leat/api/internal/entry"
	"leat/projections/async"
)

const (
	get          = http.MethodGet
	put          = http.MethodPut
	post         = http.MethodPost
	patch        = http.MethodPatch
	methodDelete = http.MethodDelete
)

// routes returns all routes, each with the right that it needs. GET routes also serve HEAD. If the path or query names
// a channel, the right on that channel is enough (route.channel). Routes that only need access.SignedIn do further
// checks in their handlers.
func (s *server) routes() []route { //nolint:funlen // a table is long, not complicated
	return append([]route{
		{get, "/v1/channels", access.SignedIn, s.listChannels, listChannelsDoc},
		{put, "/v1/channels/{name}", access.Configure, s.declareChannel, declareChannelDoc},
		{get, "/v1/channels/{name}", access.OnChannel, s.getChannel, getChannelDoc},
		{patch, "/v1/channels/{name}", access.Configure, s.alterChannel, alterChannelDoc},
		{methodDelete, "/v1/channels/{name}", access.Configure, s.deleteChannel, deleteChannelDoc},
		{get, "/v1/channels/{name}/deletion", access.Configure, s.planChannelDeletion, planChannelDeletionDoc},

		{get, "/v1/topology", access.SignedIn, s.getTopology, getTopologyDoc},
		{get, "/v1/flows", access.SignedIn, s.listFlows, listFlowsDoc},
		{put, "/v1/links", access.SignedIn, s.declareLink, declareLinkDoc},
		{get, "/v1/links", access.Configure | access.Read, s.listLinks, listLinksDoc},
		{get, "/v1/links/{id}", access.SignedIn, s.getLink, getLinkDoc},
		{patch, "/v1/links/{id}", access.SignedIn, s.alterLink, alterLinkDoc},
		{methodDelete, "/v1/links/{id}", access.SignedIn, s.deleteLink, deleteLinkDoc},

		{post, "/v1/channels/{name}/messages", entry.Publish.Target(), s.publish, publishDoc},
		{post, "/v1/transactions", access.SignedIn, withoutMessageHeaders(s.transact), transactDoc},

		{post, "/v1/queues/{name}/poll", access.Consume, s.poll, pollDoc},
		{get, "/v1/queues/{name}/consume", access.Consume, s.consume, consumeDoc},
		{post, "/v1/queues/{name}/ack", access.Consume, s.ack, ackDoc},
		{post, "/v1/queues/{name}/nack", access.Consume, s.nack, nackDoc},
		{post, "/v1/queues/{name}/extend", access.Consume, s.extend, extendDoc},
		{post, "/v1/queues/{name}/release", access.Consume, s.release, releaseDoc},
		{post, "/v1/queues/{name}/consumers/release", access.Recover, s.releaseConsumer, releaseConsumerDoc},
		{post, "/v1/queues/{name}/consumers/disconnect", access.Recover, s.disconnectConsumer, disconnectConsumerDoc},
		{post, "/v1/queues/{name}/cancel", access.Recover | access.Cancel, s.untilRevoked(s.cancelMessages), cancelMessagesDoc},
		{post, "/v1/queues/{name}/retry", access.Recover, s.untilRevoked(s.retryNow), retryNowDoc},
		{post, "/v1/queues/{name}/purge", access.Recover, s.untilRevoked(s.purge), purgeDoc},
		{post, "/v1/queues/{name}/restore", access.Recover, s.untilRevoked(s.restoreMessages), restoreDoc},
		{get, "/v1/queues/{name}/messages", access.Read, s.logRead(s.peek), peekDoc},
		{patch, "/v1/queues/{name}/messages/{id}", access.Recover, s.alterMessage, alterMessageDoc},
		{methodDelete, "/v1/queues/{name}/messages/{id}", access.Recover | access.Cancel, s.cancelMessage, cancelMessageDoc},
		{get, "/v1/dead-letters", access.SignedIn, s.groupDeadLetters, groupDeadLettersDoc},
		{get, "/v1/queues/{name}/dead-letters", access.Recover | access.Read, s.logRead(s.listDeadLetters), listDeadLettersDoc},
		{post, "/v1/queues/{name}/dead-letters/recover", access.Recover, s.untilRevoked(s.recoverDeadLetters), recoverDeadLettersDoc},
		{post, "/v1/queues/{name}/dead-letters/return", access.Recover, s.untilRevoked(s.returnDeadLetters), returnDeadLettersDoc},
		{post, "/v1/queues/{name}/dead-letters/{id}/correct", access.Recover, withoutMessageHeaders(s.correctDeadLetter), correctDeadLetterDoc},
		{post, "/v1/queues/{name}/dead-letters/purge", access.Recover, s.untilRevoked(s.purgeDeadLetters), purgeDeadLettersDoc},

		{get, "/v1/streams/{name}/messages", access.Consume | access.Read, s.streamRead(s.readStream), readStreamDoc},
		{get, "/v1/streams/{name}/keys", access.Consume | access.Read, s.streamRead(s.listStreamKeys), listKeysDoc},
		{get, "/v1/streams/{name}/keys/{key}", access.Consume | access.Read, s.streamRead(s.readStreamKey), readKeyDoc},
		{get, "/v1/streams/{name}/subscribe", access.Consume | access.Read, s.subscribe, subscribeDoc},
		{get, "/v1/streams/{name}/points", access.Consume | access.Read, s.listPoints, listPointsDoc},
		{put, "/v1/streams/{name}/points/{point}", access.Consume, s.declarePoint, declarePointDoc},
		{get, "/v1/streams/{name}/points/{point}", access.Consume | access.Read, s.getPoint, getPointDoc},
		{patch, "/v1/streams/{name}/points/{point}", access.Consume | access.Configure, s.alterPoint, alterPointDoc},
		{methodDelete, "/v1/streams/{name}/points/{point}", access.Consume, s.deletePoint, deletePointDoc},
		{post, "/v1/streams/{name}/points/{point}/commit", access.Consume, s.commitPoint, commitPointDoc},
		{post, "/v1/streams/{name}/points/{point}/fail", access.Consume, s.failPoint, failPointDoc},
		{post, "/v1/streams/{name}/points/{point}/skip", access.Consume, s.skipPoint, skipPointDoc},
		{post, "/v1/streams/{name}/points/{point}/reset", access.Consume, s.resetPoint, resetPointDoc},
		{post, "/v1/streams/{name}/points/{point}/reset/plan", access.Consume, s.planReset, planResetDoc},
		{post, "/v1/streams/{name}/points/{point}/align", access.Consume, s.alignPoint, alignPointDoc},
		{post, "/v1/streams/{name}/points/{point}/keys", access.Consume, s.streamRead(s.readPointKeys), readPointKeysDoc},

		{get, "/v1/relays", access.Read, s.listRelays, listRelaysDoc},
		{put, "/v1/relays/{name}", access.Operate, s.declareRelay, declareRelayDoc},
		{get, "/v1/relays/{name}", access.Read, s.getRelay, getRelayDoc},
		{methodDelete, "/v1/relays/{name}", access.Operate, s.deleteRelay, deleteRelayDoc},
		{post, "/v1/relays/{name}/skip", access.Operate, s.skipRelay, skipRelayDoc},

		{get, "/v1/outboxes/{name}", access.SignedIn, s.getOutbox, getOutboxDoc},
		{put, "/v1/outboxes/{name}/report", access.SignedIn, s.reportOutbox, reportOutboxDoc},

		{get, "/v1/mirrors", access.Read, s.listMirrors, listMirrorsDoc},
		{put, "/v1/mirrors/{name}", access.Operate, s.declareMirror, declareMirrorDoc},
		{get, "/v1/mirrors/{name}", access.Read, s.getMirror, getMirrorDoc},
		{methodDelete, "/v1/mirrors/{name}", access.Operate, s.deleteMirror, deleteMirrorDoc},
		{post, "/v1/mirrors/{name}/skip", access.Operate, s.skipMirror, skipMirrorDoc},

		{get, "/v1/schedules", access.SignedIn, s.listSchedules, listSchedulesDoc},
		{put, "/v1/schedules/{schedule}", access.SignedIn, withoutMessageHeaders(s.declareSchedule), declareScheduleDoc},
		{get, "/v1/schedules/{schedule}", access.SignedIn, s.getSchedule, getScheduleDoc},
		{patch, "/v1/schedules/{schedule}", access.SignedIn, s.alterSchedule, alterScheduleDoc},
		{methodDelete, "/v1/schedules/{schedule}", access.SignedIn, s.deleteSchedule, deleteScheduleDoc},
		{post, "/v1/schedules/{schedule}/run", access.SignedIn, withoutMessageHeaders(s.runSchedule), runScheduleDoc},

		{get, "/v1/circuits", access.Recover | access.Read, s.listCircuits, listCircuitsDoc},
		{post, "/v1/queues/{name}/circuits/open", access.Recover, s.openCircuit, openCircuitDoc},
		{post, "/v1/queues/{name}/circuits/close", access.Recover, s.closeCircuit, closeCircuitDoc},
		{post, "/v1/queues/{name}/circuits/close-all", access.Recover, s.untilRevoked(s.closeCircuits), closeCircuitsDoc},
		{post, "/v1/queues/{name}/circuits/{routingKey}/open", access.Recover, s.openCircuit, openCircuitByPathDoc},
		{post, "/v1/queues/{name}/circuits/{routingKey}/close", access.Recover, s.closeCircuit, closeCircuitByPathDoc},

		{get, "/v1/messages/{id}", access.SignedIn, s.logRead(s.getMessage), getMessageDoc},
		{get, "/v1/messages/{id}/history", access.SignedIn, s.logRead(s.getHistory), getHistoryDoc},
		{get, "/v1/messages/{id}/lineage", access.SignedIn, s.getLineage, getLineageDoc},
		{get, "/v1/messages/{id}/flow", access.SignedIn, s.getFlow, getFlowDoc},
		{get, "/v1/messages/{id}/proof", access.SignedIn, s.logRead(s.getProof), getProofDoc},
		{get, "/v1/events", access.Read, s.logRead(s.listEvents), listEventsDoc},
		{post, "/v1/find", access.SignedIn, s.untilRevoked(s.logRead(s.findMessages)), findMessagesDoc},
		{post, "/v1/reconcile", access.SignedIn, s.untilRevoked(s.reconcile), reconcileDoc},

		{post, "/v1/erase", access.Operate, s.untilRevoked(s.erase), eraseDoc},

		{post, "/v1/republishes", access.SignedIn, withoutMessageHeaders(s.untilRevoked(s.republish)), republishDoc},
		{get, "/v1/republishes", access.Read, s.listRepublishes, listRepublishesDoc},
		{get, "/v1/republishes/{id}", access.SignedIn, s.getRepublish, getRepublishDoc},
		{post, "/v1/republishes/{id}/resume", access.SignedIn, s.untilRevoked(s.resumeRepublish), resumeRepublishDoc},

		{get, "/v1/log", access.Read, s.getLog, getLogDoc},
		{get, "/v1/log/identity", access.SignedIn, s.getLogIdentity, getLogIdentityDoc},
		{patch, "/v1/log/identity", access.Operate, s.nameLog, nameLogDoc},
		{post, "/v1/log/seal", access.Operate, s.sealLog, sealLogDoc},
		{get, "/v1/log/transactions", access.Operate, s.listLogTransactions, listLogTransactionsDoc},
		{get, "/v1/log/segments", access.Operate, s.listLogSegments, listLogSegmentsDoc},
		{get, "/v1/log/checkpoint", access.SignedIn, s.getCheckpoint, getCheckpointDoc},
		{post, "/v1/log/archived", access.Operate, s.recordArchivedRange, noteArchiveDoc},
		{post, "/v1/log/archive/takeover", access.Operate, s.takeOverArchive, takeOverArchiveDoc},
		{put, "/v1/log/archives/{archive}", access.Operate, s.reportNightlyArchive, reportNightlyArchiveDoc},
		{methodDelete, "/v1/log/archives/{archive}", access.Operate, s.forgetNightlyArchive, forgetNightlyArchiveDoc},
		{post, "/v1/log/archives/{archive}/erasures", access.Operate, s.advanceNightlyErasures, advanceNightlyErasuresDoc},
		{post, "/v1/log/verify", access.Read, s.untilRevoked(s.verifyLog), verifyLogDoc},

		{get, "/v1/stats", access.Read, s.getStatistics, getStatisticsDoc},
		{get, "/v1/consumers", access.Read, s.listConsumers, listConsumersDoc},
		{get, "/v1/failures", access.Read, s.listFailures, listFailuresDoc},
		{get, "/v1/projections", access.Read, s.listProjections, listProjectionsDoc},
		{post, "/v1/projections/{name}/stop", access.Operate, s.projectionHandler((*async.Service).Stop), stopProjectionDoc},
		{post, "/v1/projections/{name}/start", access.Operate, s.projectionHandler((*async.Service).Start), startProjectionDoc},
		{post, "/v1/projections/{name}/rebuild", access.Operate, s.rebuildProjection, rebuildProjectionDoc},
		{post, "/v1/projections/{name}/retry", access.Operate, s.projectionHandler((*async.Service).Retry), retryProjectionDoc},
		{post, "/v1/projections/{name}/skip", access.Operate, s.projectionHandler((*async.Service).Skip), skipProjectionEventDoc},
	}, s.userAndBrokerRoutes()...)
}

// userAndBrokerRoutes returns the routes about users, and about the broker itself.
func (s *server) userAndBrokerRoutes() []route {
	return []route{
		{get, "/v1/users", access.Review, s.listUsers, listUsersDoc},
		{post, "/v1/users", access.Administer, s.createUser, createUserDoc},
		{get, "/v1/users/{user}", access.Review, s.getUser, getUserDoc},
		{patch, "/v1/users/{user}", access.Administer, s.alterUser, alterUserDoc},
		{methodDelete, "/v1/users/{user}", access.Administer, s.deleteUser, deleteUserDoc},
		{post, "/v1/users/{user}/tokens", access.Administer, s.createToken, createTokenDoc},
		{get, "/v1/tokens", access.Review, s.listTokens, listTokensDoc},
		{methodDelete, "/v1/tokens/{token}", access.Administer, s.revokeToken, revokeTokenDoc},

		{get, "/v1/session", access.SignedIn, s.getSession, getSessionDoc},
		{post, "/v1/session", access.SignedIn, s.beginSession, beginSessionDoc},
		{methodDelete, "/v1/session", access.SignedIn, s.endSession, endSessionDoc},
		{get, singleSignOnPath, access.Everyone, s.singleSignOn, singleSignOnDoc},
		{post, "/v1/tickets", access.SignedIn, s.makeTicket, makeTicketDoc},

		{get, "/v1/config", access.Read, s.getConfiguration, getConfigurationDoc},
		{get, "/v1/config/history", access.SignedIn, s.configurationHistory, configurationHistoryDoc},
		{post, "/v1/config/plan", access.SignedIn, s.planConfiguration, planConfigurationDoc},
		{post, "/v1/config/apply", access.Operate, s.applyConfiguration, applyConfigurationDoc},

		{get, "/v1/status", access.Read, s.getStatus, getStatusDoc},
		{get, "/v1/overview", access.SignedIn, s.getOverview, getOverviewDoc},
		{get, "/v1/doctor", access.Read, s.runDoctor, getDoctorDoc},
		{post, "/v1/views/verify", access.Read, s.untilRevoked(s.verifyViews), verifyViewsDoc},
		{post, "/v1/views/rebuild", access.Operate, s.rebuildViews, rebuildViewsDoc},

		{get, "/livez", access.Everyone, s.getLiveness, healthDoc("livez")},
		{get, "/readyz", access.Everyone, s.getReadiness, getReadinessDoc},
		{get, "/metrics", access.SignedIn, s.getMetrics, metricsDoc},
		{get, "/openapi.json", access.SignedIn, s.openAPI, openAPIDoc},
	}
}
