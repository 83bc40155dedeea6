// Package queries answers questions about channels, messages and the log. It only reads.
//
// In docs/guides, causes.md, republish.md and audit.md describe searches, traces, point-in-time queries and reads of the log.
// docs/operations/postgresql.md says which queries a standby serves (runPreferringReplica), and when the primary takes over.
//
// # Guarantees beyond the manual
//
//   - Responses from the queue views show one consistent state. While the views are lost or being
//     rebuilt, the response is the error views_rebuilding, and never an empty list
//     (TestLostViews).
//   - A LogReader returns every matching event once and in order, also in reverse order and after
//     Extend (TestReadLogIsWhole_Long, TestReadLogGoesOn). It reads pieces of bounded size
//     (TestReadLogOfHeavyEvents_Long).
//   - Queries as of a moment refuse moments in the future, channels that did not exist (TestAsOfAtTheEdges), and
//     events that have left the log (TestAsOfWhereTheLogIsGone_Long).
//   - The history of a finished message reads no events after its end
//     (TestHistoryStopsAtTheEnd_Cost), except where it was published again (TestG6Republished).
//   - Lineage returns the same family for each of its messages (TestG6FamilyFromAnyMember). For
//     finished messages, its cost does not grow with the log (TestG6CostOfAFamily_Long). The response
//     is bounded; it marks left-out parts and has cursors to read them (TestG6FamilyInParts).
//   - Find also finds copies (TestFind), takes no payload for JSON that is not (TestFindInPayloads), and reads the log
//     in parts of bounded size (TestFindInParts_Long).
//   - A search gives the same results with the key index, with a part of it, and without it (TestKeyIndexHidesNoEvent_Long).
//   - A cursor contains the last message or position of its page, not a count. So changes
//     between two pages never make the next page skip or repeat a message that stayed
//     (TestPagesAreStable).
//
// # How it works
//
//	Channels, Channel      leat.channels + counts of leat.queue_runs
//	Backlogs               the same, with leat.consumer_activity
//	Topology               all of leat.links, walked in memory
//	Messages, DeadLetters  leat.queue_runs, payloads from leat.events by id
//	DeadLetterGroups       leat.queue_runs, which has the reasons of dead letters
//	Message, History       leat.events: the event that made the message, and the
//	                       batch events of its channel that name it, up to its
//	                       end. For a dead letter, leat.queue_runs has the
//	                       position of the last of these events
//	Lineage                up from parent to parent to the origin, then down: the
//	                       histories of a generation, and from their message.routed
//	                       events the copies, which are the next generation. Pauses of
//	                       the queues come from their channel.altered events
//	StreamMessages         leat.events by offset. A batch of copies is one row, and
//	                       the origins have the payloads
//	Events, ReadLog        leat.events in order of position. Times are found by
//	                       bisection over the primary key; events of a message come
//	                       from its history, and those of a key or channel from the key index
//	Find                   leat.events from its end or by the key index, and origins of copies by id
//	...AsOf, AsOf          the last view snapshot before the moment, and the events since
//	                       (projections/snapshots_read.sql)
//	Status                 the server, the sequence, pg_stat_activity
//
// The queries about messages find events through a source (source.go): the live log, an archive (archived.go), or both
// (tiers.go, tiers_recent.go). All three give the same responses (TestArchiveAnswersAsTheLog_Long).
//
// A session plans the statements about a single message only once. The statements of a LogReader
// are planned for their parameters each time (TestPlansThatAreKept).
//
// There is one file for each question. The cost of some pages depends only on what they show,
// and not on the length of the queue: the first page of a standard queue, a page of one routing
// key, and a page of dead letters (TestPlans_Long). Later pages of a queue, pages of a FIFO queue
// without a key, and counts read the runs of the queue, but not its messages.
//
// The history of an unsettled message reads each batch event of its channel in the 16,384
// positions after its id. Each costs one index entry and one list of ids. Later events are
// found by an index over the messages that they name (TestHistoryOfWhatIsLate). So the cost of
// an audit grows neither with the log nor with the time that the message has waited. Message
// works in the same way. Lineage reads at most 100,000 batch events for a generation, and shows
// 100 events of a message.
//
// A copy is searched in the 100,000 message.copied events, and 10,000,000 positions, after its
// id. This is also the cost of an id that does not exist.
//
// A query as of a moment replays the events since the last view snapshot before it. That is slow while the
// snapshots of an existing log are still being taken. So only one such query runs at a time, and it is
// cancelled after a minute.
//
// # When things fail
//
// If the caller can react to an error, it is an *eventstore.Error. Examples are a missing
// message, a bad cursor, and an unavailable database. Apart from that, queries do not try again.
//
// # What it does not do
//
// Queries do not wait for new events. To read a stream as it grows, subscribe to it (package
// replication). To follow the log, wait at eventstore.Head.
//
// # Point-in-time queries
//
//   - A name refers to the channel that had it at that moment.
//   - A lease or a message that had just expired still appears, until the broker recorded its expiry about a second later.
//   - A circuit that was being closed appears as open.
//   - A position in the middle of a transaction shows only part of that transaction.
//
// # Flows
//
// A flow lists the message, then its ancestors, its descendants and its other relatives, the nearest first. Each page is
// sorted by ID. A dropped message that had causes of its own splits the flow, because only it named them.
//
// The projection "causes" indexes the effects of each message. A flow searches the newest 100,000 events itself, so it has a
// message as soon as that is published. If the projection is further behind, the flow is truncated, and a wait for it stays
// pending. A wait counts the messages that the user may not read, without naming them. Discarded, purged, skipped and expired
// messages are finished, but a dead letter that retention has removed stays a failure.
//
// # Beyond retention
//
//   - Questions about recent messages never touch the archive, so their traces lack a pause that began before the oldest
//     event of the log.
//   - At most two requests per broker read the archive at a time. Others wait up to 30 s, and then fail with overloaded.
//   - If the archive cannot be read, has lost its files or belongs to another log, a request that needs it fails. That
//     includes the trace of an old dead letter, whose copies may be there.
//   - Between an erasure and the rewrite of its file, a request for that message fails with busy, and searches skip it.
//
// Reading order: queries.go, replica.go, channels.go, messages.go, dead_letters.go, stream.go, durable.go,
// ancestry.go, history.go, message.go, lineage.go, family.go, flow.go, flow_walk.go, pauses.go, events.go, log_reader.go, chunk.go,
// span.go, key_index.go, find.go, find_text.go, as_of.go, republish.go, access.go, chain.go, status.go, diagnostics.go.
package queries
