// Package history knows where events are: in PostgreSQL, in the archive, in a gap, dropped, or being erased. It reads
// them, and says what an answer lacks. No other package of the read side decides these.
//
// A [Log] is the whole history. [Log.Read] gives a query a [View] of it, which looks up the events of messages wherever
// they are. A query with statements or indexes of its own passes [Readers] to the view, which calls them with the
// [Database] or the [Archive] and the positions to read there. The responses are the same for both places
// (TestArchiveAnswersAsTheLog_Long).
//
// A query of a period gets a [Period] from the view. That has the positions to read, among them those of the events that
// retention has kept if the query wants them, together with the gaps and the omissions.
//
// A [LogReader] steps through such a period. It returns every matching event once and in order, in either direction
// (TestReadLogIsWhole_Long, TestReadLogGoesOn), in pieces of bounded size (TestReadLogOfHeavyEvents_Long).
//
// # Beyond retention
//
//   - Questions about recent messages never touch the archive, so their traces lack a pause that began before the oldest
//     event of the log.
//   - A search without a start covers the archive too. If it goes backwards, it opens the archive only when it has passed the
//     beginning of the log (TestSearchesWithoutAStart).
//   - At most three requests per broker read the archive at a time, and at most two of them are steps of searches. A step waits
//     for its turn. A lookup waits up to 30 s, and then fails with overloaded.
//   - If the archive cannot be read, has lost its files or belongs to another log, a request that needs it fails. The
//     history of a kept dead letter does without its circuit events instead, also if the bucket is silent for 5 s.
//   - Between an erasure and the rewrite of its file, a request for that message fails with busy, and searches skip it.
//
// # Costs
//
// The history of a message reads each batch event of its channel in the 16,384 positions after its id, but none after its
// end (TestHistoryStopsAtTheEnd_Cost). An index finds later events (TestHistoryOfWhatIsLate), so the cost grows neither
// with the log nor with the time that the message has waited. A stream's message has no end, because a replication point can park it
// at any time. The events of the stream's points tell whether those positions have to be read for that (TestG6Parked_Cost).
// The search for republishes reads all those of the channel, except in closed partitions that have only copies of younger
// messages (TestG6LaterPartitions_Cost).
//
// A [Page] loads many messages with a few statements, and gives the same results (TestPagesEqualSingleMessages). Neighbors in
// a channel share one scan of its events, and others are searched as above (TestExport_Cost).
//
// A copy is searched in the 100,000 message.copied events, and 10,000,000 positions, after its
// id. This is also the cost of an id that does not exist.
//
// A session plans the statements about a single message only once. The statements of a LogReader
// are planned for their parameters each time (TestPlansThatAreKept).
//
// Reading order: log.go, view.go, database.go, archive.go; then period.go, gaps.go and omissions.go for what is where;
// messages.go for the events of a message, and page.go for those of many; events.go and reader.go for the log in order.
package history
