// Package eventstore is the root of the domain. It has the event log, positions, kinds of
// events, receipts, and the list of all errors.
//
// docs/internals/architecture.md explains the settled position and the Merkle tree. What operators see is
// in docs/operations: archives.md, backup.md and postgresql.md.
//
// Every action of the broker is a row of leat.events. A published message has a row of its own, with the payload. Any
// other action has one row for a whole batch, which lists the messages. The package knows nothing about queues. A reader
// of the log brings its own statement, and stops at SettledPosition. FromPg converts errors of PostgreSQL and of the
// network to an *Error with a stable Code, for all other packages.
//
// This package is not part of Leat's public API, and may change in any release.
//
// # Guarantees beyond the manual
//
//   - Only an erasure changes events. It removes a message's payload, headers and routing key, and whatever other
//     events repeat of it (TestG1LogIsAppendOnly; docs/guides/erase.md has the list).
//   - A reader that waits at the Head learns of every append once it is settled, even without a
//     notification (TestHeadWaitsForTheSettledPosition).
//   - The digests of seals do not depend on versions and settings (TestSealIsStable), and survive dump and restore
//     (TestChainSurvivesRestore).
//   - Retention waits for long transactions, and no other transaction waits for it (TestRetentionDoesNotWait_Long).
//   - New partitions wait for no transaction, and no transaction waits for them
//     (TestPartitionsWaitForNobody). Without a broker, publishes make them (TestPublishMakesPartitions).
//
// # How a broker learns of commits
//
// A Notifier tells the parts of a broker which channels have new messages:
//
//	commit of this broker ─▶ Committed ─┬──────▶ waiting polls, streams, Head
//	                                    └ NOTIFY ─▶ the Notifier of each other broker ─▶ the same
//	SQL caller ─▶ leat_core.wake ───────────── NOTIFY ─▶ the Notifier of each broker ─▶ the same
//
// A broker notifies after its commits, unless it is the only broker (TestNotifierShares). A
// SQL caller notifies in its transaction (TestWakeAtCommit).
//
// NOTIFY lets only one transaction of a server commit at a time. When SQL callers notify often (TestManySQLCallers_Long), or keep
// waiting for their turn (TestSQLCallersThatQueueStopNotifying_System), brokers look for messages every 10 ms for some seconds.
// SQL callers need not notify meanwhile, and share their commits.
//
// One connection listens, notifies, and renews the broker's row in leat.brokers every 5 s,
// which proves that the connection works. Notifications may be lost with a connection. So all
// polls and streams look for messages after a new connection (TestNotifierReconnectsWhenKilled,
// TestNotifierReconnectsWhenSilenced). They also look once a second without any notification.
//
// # The chain
//
// A log.sealed event has a digest of the events since the last seal, and of that seal. Seals are made in the background,
// up to the settled position, because no event can appear below it. Each block of 1024 events has its own digest, which
// locates a change.
//
//	seal n-1 ◀── digest(previous, from, to, events, bytes, blocks) = seal n ◀── seal n+1
//	                                                        │
//	                                              digest of 1024 events each
//
// A block digests the leaves of its events in the Merkle tree. The sealer computes their salted commitments, so a publish
// does not pay for erasures. Seals of earlier releases digest the columns in PostgreSQL's binary format (canonical.go).
//
// # Retention and gaps
//
// The log is complete only from leat.log_begin on. Before it, a message either has all its message.* events, or is in
// leat_core.forgotten, or is trimmed from its stream. leat_core.plan_compaction decides what is kept, and
// leat_core.log_pins what holds a partition back. The checkpoint of the queue views is such a pin, and is renewed.
//
// leat.log_begin refers to the log.dropped event, where verification begins. That event keeps the state of streams,
// replication points and circuits at its position. A point-in-time query about an earlier moment may find messages
// whose first events are gone.
//
// A partition that was dropped by hand, or a restore without a damaged file, leaves positions that no partition covers (leat.log_gaps). Store.Maintain logs an
// error, queries refuse to read there, and TrimGaps makes streams begin after the gap. The partition for new events is
// made again (TestGapInLog_Long, TestGapInStream, TestGapWhereItIsWritten). If the last partition was dropped, only the chain
// of seals shows it.
//
// # Restores
//
// leat.home identifies the database: by the server's system identifier, the database's oid, and
// the timeline of its write-ahead log or its branch on Neon. NoticeRestore compares these with the current ones. If
// they differ, consumers may have read messages that this database does not have. A
// log.restored event then begins a new epoch of each stream, at the stream's current end
// (leat.epochs, a view). The sequence skips all positions that the original may have issued, so
// code must not walk positions in fixed steps (TestRecoveryUnderRunningBroker, TestSkippedPositions).
//
// Where PostgreSQL neither shows a restore nor rules one out, a log.advanced event does the same as a precaution.
// server_start.sql has the rules (TestWaysToComeUp).
//
// If the original may still run, which no crash or failover suggests, the database is a copy: it gets a new leat.home.copy_id, and
// leat.home.needs_takeover is set until TakeOverArchive. Whatever writes outside the database asks that row (TestCopies).
//
// The number of the epoch is a time. A position would not be unique, because the same dump can
// be restored twice. Offsets of an older epoch stay valid up to the beginning of the next epoch
// (leat.past_epochs, TestNoticeRestore, TestRestoredFromDump).
//
// # Partitions
//
// The log is one wide table, since a null costs one bit. Every insert pays for each index, even a partial one that excludes
// the row, so infrequent kinds (leat_core.is_rare) share the index events_rare.
//
// Each partition covers a range of positions, and is created ahead of need. The range starts at 8,388,608 and doubles with
// every 16 partitions that retention has not reached, up to 2^31. So that a quiet log can also expire by age, the broker
// rolls over by skipping the rest of a range; no bounds change and no rows move. leat_core.leap waits up to 50 ms for the
// sequence, so publishing transactions that always overlap for longer delay the rollover of a large partition. There is no
// default partition, because attaching a new one would have to lock it, behind every reader. A session can miss a partition that
// is attached while it loads the list of partitions; partition_cache.go deals with that.
//
// PostgreSQL locks every partition that it cannot exclude while planning, along with its six indexes. A cached plan cannot
// exclude any by its parameters, and run-time pruning comes after the locks. A plain lookup by position therefore costs
// 7,000 locks in a log of 1,000 partitions. Leat divides the log instead:
//
//   - Active partitions begin at leat_core.active_from(). The planner folds that function into a constant, so cached plans
//     cover only these few. Closing a partition invalidates the plans, and the next maintenance does so again. A stale
//     plan covers more partitions, but gives the same result.
//   - Closed partitions are settled, and never get another event. leat.closed_partitions lists them, and leat.stream_spans
//     says where each stream lies in them. A reader plans for one partition at a time, in a subtransaction whose rollback
//     releases the locks.
//
// New statements should read the log through lookup.sql, whose functions cover both parts. Those that may need any partition
// use walk.sql, which plans for one part of the log at a time (TestAgeCostsNothing_Cost, TestWholeLogTakesFewLocks_Long).
//
// Standbys cannot see the primary's locks, so brokers write the settled position to leat.settled; WAL replay delivers that row
// after the events it covers. Streams and FIFO keys need no fence, because their append lock makes position order equal
// commit order.
//
// # The key index
//
// A B-tree on the routing key would slow down every publish, and could not be added to an existing partition without
// blocking it. So Leat keeps an index of its own, which the maintenance task "key index" writes after the commits, up to the
// settled position. key_index.sql describes its layout. Readers scan whatever it does not cover yet, and check each event,
// because hashes may collide. The empty routing key is not indexed. The index is not sealed: leat verify compares it
// with the log, and leat rebuild has the wrong parts written again.
// If a partition is dropped by hand, the hashes of its
// keys stay out of an erasure's reach until leat rebuild.
//
// # Compaction
//
// Retention copies needed events unchanged into a table that replaces their partition. Only the swap locks the log. It
// checks their seals first, records their digests in log.dropped, and keeps the tree hashes that their proofs need.
// Neighbours are merged until a table has 10,000 events, so the number of compacted partitions follows what they hold, and
// not how long the log has run.
//
// # Erasure
//
// A seal's salts derive from one seed through a GGM tree. Erasure destroys single salts, so no guess can be confirmed, and
// records the old and new commitments in log.resealed. Seals of 1.1.0 and earlier cover unsalted digests, which
// message.erased keeps.
//
// An erasure searches the log outside of any transaction, 16 partitions at a time. It then takes the messages page by page.
// One transaction purges a page from the queues. The next reads the page's events again, and only then takes the locks that
// hold up publishers. The time that it holds them decides the size of the next page. It aims at a quarter of a second. If
// another transaction holds a message, it lets publishers pass, and tries again for up to 15 minutes.
//
// A record in log.resealed would let any value pass, so the verifiers share two further rules. The value has to be one that
// an erasure leaves in an event of that kind (eventstore/internal/tree/erased.go), and a message.erased event has to account
// for it. An archive rewrites its files by itself, so a log.archived event has to confirm what remains of an edited data
// object. The new values of a published message take spare salts of its leaf, which the log and its archives share. So one
// record proves the rewrite in all of them. If the log has dropped the message, the continuous archiver appends that record.
package eventstore
