// Package eventstore is the root of the domain. It has the event log, positions, kinds of
// events, receipts, and the list of all errors.
//
// # Guarantees
//
//   - A reader that follows the log up to the settled position misses no event and sees no
//     event twice, even if transactions commit late or roll back. Only transactions that append
//     can hold the reader back (TestSettledPosition).
//   - Readers outside the database get only events that a crash cannot take back (DurablePosition,
//     TestReadersFlushTheLog).
//   - A reader that waits at the Head learns of every append once it is settled, even without a
//     notification (TestF26HeadWaitsForTheSettled).
//   - A reader at a standby finds everything that was committed before it asked, and follows the
//     log there without a gap (TestReplica).
//   - No event is ever changed or removed by itself, except that the payload and headers of an
//     erased message are gone (TestG1LogIsAppendOnly, in commands).
//   - Verification finds and locates every event that was changed, removed or added in the
//     sealed part of the log (TestTamperingIsFound). It cannot find the change if all later
//     seals were made anew. Seals survive dump and restore (TestChainSurvivesRestore). Their
//     digests do not depend on versions and settings (TestSealIsStable). They hold after messages
//     were erased (TestChainAfterErasure, TestRedaction).
//   - Each event of the tree has an inclusion proof, also after erasures and after the retention of
//     others (TestProofsAcrossSeals, TestProofsSurviveRetention).
//   - Retention drops no event that is still needed (TestCompactionKeepsWhatIsNeeded;
//     TestCompactionModel, in projections). Verify and rebuild work with the rest of the log
//     (TestRetention; TestG1G4G5G7Model, in projections). A reader that asks for dropped events
//     gets an error. The chain continues after them, and partitions that were dropped by hand
//     are noticed (TestRetentionAndChain).
//   - Retention waits for long transactions, and no other transaction waits for it
//     (TestRetentionDoesNotWait; TestLongReadStopsNobody, in commands).
//   - New partitions wait for no transaction, and no transaction waits for them
//     (TestPartitionsWaitForNobody). Without a broker, publishes make them
//     (TestPublishMakesPartitions, in commands).
//
// # How it works
//
// Every action of the broker is a row of leat.events. A published message has a row of its own,
// with the payload. Any other action has one row for a whole batch, which lists the messages.
//
// Positions come from a sequence, and are not in the order of commits. Before an appending
// transaction draws its first position, it therefore takes a shared advisory lock on the
// current value of the sequence (leat_core.fence):
//
//	reader   1. last value of the sequence        s
//	         2. lowest value with a lock          l   (none: s)
//	         settled = min(s, l): read up to here, in a later statement
//
// A transaction that drew a position up to s before step 1 either still holds its lock at step
// 2, or has ended. If it has ended, the later statement sees its events.
//
// # Readers at a standby
//
// A standby has no locks of the primary, and its sequence is ahead. Before a question, a Replica
// therefore commits a mark at the primary, and waits until the standby has replayed it:
//
//	primary   … commits that the client knows of ── mark ─────────▶
//	standby        … the same commits ───────────────── mark ── answer
//
// The mark has the settled position, for SQL at the standby. If the standby takes too long, the
// primary answers.
//
// # How a broker learns of commits
//
// A Notifier tells the parts of a broker which channels have new messages:
//
//	commit of this broker ─▶ Committed ─┬──────▶ waiting polls, streams, Head
//	                                    └ NOTIFY ─▶ the Notifier of each other broker ─▶ the same
//	SQL caller ─▶ leat_core.wake ───────────── NOTIFY ─▶ the Notifier of each broker ─▶ the same
//
// A broker notifies after its commits, unless it is the only broker (TestF05NotifierShares). A
// SQL caller notifies in its transaction (TestWakeAtCommit, in commands).
//
// NOTIFY lets only one transaction of a database commit at a time. When many SQL callers
// notify, brokers look for messages every 10 ms for some seconds, and SQL callers need not
// notify meanwhile (TestManySQLCallers). 8 connections then publish about 3 times as much.
//
// One connection listens, notifies, and renews the broker's row in leat.brokers every 5 s,
// which proves that the connection works. Notifications may be lost with a connection. So all
// polls and streams look for messages after a new connection (TestF04NotifierKilled,
// TestF04NotifierSilenced). They also look once a second without any notification.
//
// # Partitions
//
// The log is partitioned by position. Maintain makes partitions ahead of the sequence
// (partitions.sql). There is no default partition: attaching a new partition would lock it, and
// would have to wait for all readers of the log.
//
// Maintain also ends a partition that is older than PartitionAge, so that retention can drop it. The
// sequence then skips the rest of its positions (TestPartitionEndsWhenOld,
// TestG2G4PartitionsEndUnderLoad, in commands).
//
// Some work needs a table without other users. While its lock request waits for a reader, all
// later transactions wait behind it. So Exclusive first waits without a request, until the
// current users of the table have ended. After its time limit it names the session that still
// uses the table.
//
// # The chain
//
// A log.sealed event has a digest of the events since the last seal, in the order of positions.
// The digest also covers the digest of the last seal. Seals are made in the background, up to
// the settled position, because no event can appear below it. The range of a seal is divided
// into blocks of 1024 events. Each block has its own digest, which locates a change.
//
//	seal n-1 ◀── digest(previous, from, to, events, bytes, blocks) = seal n ◀── seal n+1
//	                                                        │
//	                                              digest of 1024 events each
//
// A block digests the leaves of its events in a Merkle tree (package tree), and the seal has the
// tree's root, which brokers with a key sign (checkpoint.go). Events after the last seal are not
// covered. A leaf has salted commitments instead of the fields that an erasure may rewrite
// (redact.go). So the sealer pays for erasures, and not a publish. Seals of earlier releases digest
// the columns in PostgreSQL's binary format, without salts (canonical.go, erase.go).
//
// A superuser can rewrite events and all later seals, or remove the last seals. To notice this,
// keep a checkpoint or a digest outside of the database.
//
// # Retention
//
// Retention drops whole partitions from the beginning of the log. All events of such a
// partition must be older than a given age and settled. They must be sealed if the log has
// seals, and archived if that is required.
//
// The events of needed messages remain at their positions (leat_core.plan_compaction, in projections).
// One transaction verifies them, copies them to new tables, and swaps these for the partitions
// (compact.go). Their digests are in the log.dropped event, where verification begins (kept.go). The
// log is complete only from leat.log_begin on. Before it, a message either has all its message.*
// events, or is in leat_core.forgotten, or is trimmed from its stream.
//
// Asynchronous projections, mirrors of the log and running republishes pin all events that they have
// not read (leat_core.log_pins). The checkpoint of the queue views pins the events after it, and is renewed.
//
// The log.dropped event keeps the state of streams, replication points and circuits at that
// position. So the dropped events are not needed any more. leat.log_begin refers to this event.
// A state of the past, from before the log.dropped event, may contain messages whose first
// events are gone.
//
// # Gaps
//
// A partition that was dropped by hand leaves a gap in the log: positions that no partition
// covers (leat.log_gaps). Store.Maintain logs an error, and queries refuse to read there
// (queries/gone.go). TrimGaps makes streams begin after the gap. If it was the partition for
// new events, make_partitions makes it again (TestGapInLog, TestGapInStream,
// TestGapWhereItIsWritten). If the last partition was dropped, only the chain of seals shows
// it.
//
// # Restores
//
// leat.home identifies the database: by the server's system identifier, the database's oid, and
// the timeline of its write-ahead log. NoticeRestore compares these with the current ones. If
// they differ, consumers may have read messages that this database does not have. A
// log.restored event then begins a new epoch of each stream, at the stream's current end
// (leat.epochs, a view). The sequence skips all positions that the original may have issued, so
// code must not walk positions in fixed steps (TestRecoveryUnderRunningBroker, TestSkippedPositions).
//
// The number of the epoch is a time. A position would not be unique, because the same dump can
// be restored twice. Offsets of an older epoch stay valid up to the beginning of the next epoch
// (leat.past_epochs, TestNoticeRestore, TestRestoredFromDump).
//
// # Failovers
//
// All connections of a broker go through Survive. They notice a machine that died without a word, and
// take no commit for confirmed that did not wait for the synchronous standby (TestG2F28Promotions,
// TestG2CommitWithoutStandby).
//
// # Errors
//
// FromPg converts errors of PostgreSQL and of the network to an *Error with a stable Code. All
// other packages use it.
//
// # What it does not do
//
// It knows nothing about queues. Commands append events through SQL functions that change the
// queue views in the same transaction. A reader of the log brings its own statement, and stops
// at SettledPosition.
//
// Reading order: event.go, kind.go, package domain, pattern.go,
// sqlstate.go, locks.sql, append.sql, stream.sql, streams.sql, times.sql, store.go, holder.go,
// notifier.go, notifier.sql, head.go, tasks.go, partitions.go, exclusive.go, gaps.go, gaps.sql,
// restore.go, restore.sql, erase.sql, erase.go, chain.go, canonical.go, seal.go, segments.go, verify.go, redact.go,
// checkpoint.go, prove.go, retention.go,
// retention.sql, compact.go, kept.go, archive.go, replica.go. Connections are in pgsession, retries in supervise.
package eventstore
