// Package replication sends the messages of streams to their subscribers.
//
// docs/internals/architecture.md explains the tail of the write-ahead log. docs/guides/streams.md describes
// subscriptions, replication points and consumer groups as clients see them.
//
// This package is not part of Leat's public API, and may change in any release.
//
// # The tail
//
//	commit ─▶ walsender, pgoutput ─▶ Tail ─▶ Sink: rows of streams
//
// One goroutine owns the connection. It never waits for subscribers, because the log table has all messages. Every 10 s it
// confirms log that it has received, in a way that cannot pass for the confirmation of a standby (confirm.go).
//
// A commit is decoded before a synchronous standby has it. So the tail holds its rows until a snapshot of the same server
// shows the transaction, and no subscriber sees what a reader of the table could not (TestTailWaitsForStandby_System).
//
// The Sink receives each message that was committed after Live once and in order, from either decoder
// (TestTailDecodes). If a slot ends for any reason, the tail calls Interrupted and makes a new one. With pgoutput the
// server sends only the rows of streams, and only the columns that the decoder reads. With wal2json it also sends the
// rows of queues.
//
// While the tail has no slot, State gives the reason. The server may refuse one, and the tail then tries again, but only
// every 30 s if an operator has to solve the problem (TestTailRefused_System, TestTailRights). PostgreSQL also makes a slot only
// after all transactions that write at that moment have ended; State names the one that it waits for
// (TestTailWaitsForTransaction_System).
//
// On PostgreSQL 15, with payloads of 256 bytes, decoding a queue's message takes 4 to 5 us of CPU if it was published in
// a batch of 100, and 60 us if it was published alone. Publishing it takes 19 us and 500 us. Decoding a stream's message
// takes 11 us. So a tail rests while its broker has no subscription (TestTailRests), unless the setting is tail=wal.
//
// # Streams
//
// The Hub serves all subscriptions of a broker. Each of them gets every message exactly once and in order, also when it
// changes between the table and the ring (TestG7HandOverIsExact_Long, TestG7RingIsContiguous).
//
//	tail ─▶ Hub (a Sink) ─▶ ring per stream ─▶ Subscription.Next, many
//	log, by offset ─▶ filler ───┘                  ▲
//	log, by offset ─▶ pages of one subscription ───┘ below the ring
//
// A ring holds contiguous offsets, but some of its slots may be empty for a while. These are
// messages that the tail announced without their content (rows of copies, whose payloads are in
// the rows of the original messages) and messages that it may have missed before it was live.
// Without a tail, all slots are empty at first. Two fillers read these messages from the table,
// once for all subscriptions.
//
// Offsets have no gaps and follow the order of the commits. So if an offset is known, the
// messages at all lower offsets are committed, and visible in the table.
//
// The hub asks the table for the end of a stream once per generation of the tail, after Live.
// Then it asks once a second for safety, and also whether the stream still exists and which
// messages it keeps.
//
// Each ring has a bound, and so have all rings together. What subscriptions have read and not yet
// sent counts against a read budget (memory.go), and four of them read the table at a time. A
// subscription has a goroutine only while it reads a page. Package streamlog reads the pages.
//
// # Replication points
//
// A replication point has a cursor for each partition, which is a row of leat.point_cursors. The cursor has the next
// offset to read, the member that reads the partition (its owner), the lease of this member, and the end of the lease.
// The offset is a view of point events. A point without a group has one partition. So has a single-active point, which is a
// group: its other members find no partition to take until the owner is gone. A point that was put at the earliest message
// may float until a member joins (eventstore/point_starts.sql).
//
//	commits of many callers ─▶ committer, one batch at a time ─▶ commit_points, one event per point
//	join ─▶ join_point ─▶ membership: its leases, commit, leave
//	Run, once a second and after a change ─▶ beat, renew, release, look: one statement each for all members
//
// The broker repeats a commit while the database fails (TestFailedFlushIsTriedAgain). A transaction that locks a cursor
// delays only the commits that need this cursor (TestG9Held…).
//
// With automatic commits, a subscriber only acks, and Run stores its progress once a second and when it leaves. Points.Flush
// stores it at once, for a waiter or a new member. Waiters at other brokers and in SQL advance the sequence leat.point_waits,
// which a broker polls while it has such progress (auto_commit.go).
//
// No member gets a committed message again: one that takes a partition locks its cursor, reads from the last commit on,
// and gets a new lease. The database refuses commits with an earlier lease (TestTakeoverRace,
// TestG7GroupCommitAfterLoss). A reset gives the point a generation that is greater than all earlier leases, and its
// subscriptions end with point_moved. Only members that ask for partitions get them, so a dead member does not keep one
// for long (TestGroupOfDeadSuccessors).
//
// Two members never read a partition at the same time (TestG7GroupHandOver):
//
//	take      a member with fewer partitions wants this one, and becomes the successor in the cursor
//	look      the owner's broker sees the successor, and takes the lease away from the reader
//	reassign  the reader follows, and delivers no more messages of the partition
//	release   the cursor has no owner any more
//	take      the successor's broker sees this in its next look, and makes the successor the owner
//
// A lease lasts 10 s, and each commit renews it. When 7 s are left, it becomes idle: from then on it ends with the
// heartbeat of its broker, which is one row for all of them (TestIdleLeases_Long). A member stops delivering 4 s before the
// end of its lease, or when a look fails, until its broker has looked again (TestG7GroupSilence_Long).
// A broker that was suspended, or whose database crashed, continues with the partitions that no other member has
// taken (TestSleepingBroker, TestMembersComeBackAfterCrash_System).
//
// Offsets count the messages of all partitions. So the cursor of a partition without new
// messages falls behind, although its member has read everything. If all messages of the
// partition are committed, on any connection, the broker moves the cursor forward
// (TestG7GroupSharesStream). It passes the messages that the point's filter omits in the same way.
//
// A skip, a new filter and a split begin a generation as a reset does, so a subscription's filter and number of partitions
// never change. Commits from outside a subscription have no lease unless they are a group's, and name the generation and the reader instead.
//
// # Held keys
//
// A point with holdKeys parks the messages of each key that its parking queue has (held_keys.go). A subscription keeps a copy of
// that set of keys, and stops at a message of one of them. Once all that it has sent of the partition is handled, one transaction
// locks the point, looks at the queue, and parks the message or lets it through. So messages are parked only at the cursor, as
// after a failure. A failure that makes a key held begins a generation, which empties the readers' buffers and renews the copies.
//
// # When things fail
//
// Subscriptions wait while the database is unavailable, and then continue (TestSubscribersOutlastDatabaseOutage_System).
//
// After a restore of the database, streams have another epoch (eventstore.NoticeRestore). Subscriptions
// that had lost messages end with epoch_changed, and the others with a retryable error (restored.go).
//
// A database that was set back without a new epoch may lack messages that subscribers have received.
// To notice that, the hub keeps a mark for each stream: the newest row that it has delivered a
// message of. It looks for this row with each look at the table, and before it trusts the table
// in a new generation.
//
//   - If other messages have these offsets, the subscriptions of the stream end with
//     offset_ahead, which gives the first such offset. A commit of a lost message ends in the
//     same way (TestReplacedCommitsAreDetected, TestEarlierCopyIsDetected_System).
//   - If the stream ends before the mark for 10 s, the subscriptions end with offset_ahead,
//     too, which gives the end of the stream (TestLostCommitsEndSubscriptions, TestNothingLostYet).
//
// The hub cannot notice this for a consumer that was not connected at that time and resumes
// from an offset of its own.
//
// # Merged commits
//
// A commit costs a transaction and a point.committed event, which is more than the delivery of a message to ten subscribers.
// So commits are merged at three places:
//
//  1. A client has one commit in flight, and the next one covers everything that it has handled meanwhile. While its commits
//     cover several messages each, the Go client also waits for the next multiple of 25 ms on the wall clock. Busy
//     subscribers thus commit at the same moment, and with their newest offsets.
//  2. A connection (api/ws/commit.go) passes on only the last of the commits that have arrived for a lease.
//  3. The broker (replication/commits.go) writes the waiting commits of all points in one transaction. If that had several
//     callers, it gathers commits for at least 10 ms before the next one. If none has come by then, it waits 2 ms after the
//     first.
//
// A commit is confirmed only when it is durable. A projector does not wait for the clock, because readers of a read model
// wait for its point to see their own writes.
//
// A key's partition in a consumer group is its 64-bit FNV-1a hash modulo the number of partitions. The lag of a point with a
// filter examines the next 1,000 messages, and counts any beyond them as matching.
//
// # Idle checks
//
// Once a second, a broker checks its waiting queues, consumers, subscribed streams and leases against the tables. A check of
// more than eight items first reads the log's position (eventstore.QuietScan). If no position was drawn since the last check,
// and all were settled by then, nothing can have changed, and the check is skipped. It still runs every 10 s, which finds
// manual edits of the tables.
//
// So whatever makes a message deliverable has to draw a position behind the fence. The end of a delay has no event, and the
// sweep draws one for it. Consumer registrations, requests for partitions and lease heartbeats draw none, so a count of
// their rows is compared every second. A broker that shares a group with other brokers, or has single consumers, always
// checks those in full.
package replication
