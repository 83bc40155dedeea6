// Package eventstore is the root of the domain. It has the event log, positions, kinds of
// events, receipts, and the list of all errors.
//
// docs/internals/log.md explains the settled position, partitions, compaction, seals and erasure. What operators see is
// in docs/operations: archives.md, backup.md and postgresql.md.
//
// Every action of the broker is a row of leat.events. A published message has a row of its own, with the payload. Any
// other action has one row for a whole batch, which lists the messages. The package knows nothing about queues. A reader
// of the log brings its own statement, and stops at SettledPosition. FromPg converts errors of PostgreSQL and of the
// network to an *Error with a stable Code, for all other packages.
//
// # Guarantees beyond the manual
//
//   - Only an erasure changes events. It removes a message's payload, headers and routing key, and whatever other
//     events repeat of it (TestG1LogIsAppendOnly; docs/guides/erase.md has the list).
//   - A reader that waits at the Head learns of every append once it is settled, even without a
//     notification (TestF26HeadWaitsForTheSettled).
//   - The digests of seals do not depend on versions and settings (TestSealIsStable), and survive dump and restore
//     (TestChainSurvivesRestore).
//   - Retention waits for long transactions, and no other transaction waits for it (TestRetentionDoesNotWait).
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
// A broker notifies after its commits, unless it is the only broker (TestF05NotifierShares). A
// SQL caller notifies in its transaction (TestWakeAtCommit).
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
// replication points and circuits at its position. A state of the past, from before it, may contain messages whose first
// events are gone.
//
// A partition that was dropped by hand leaves positions that no partition covers (leat.log_gaps). Store.Maintain logs an
// error, queries refuse to read there, and TrimGaps makes streams begin after the gap. The partition for new events is
// made again (TestGapInLog, TestGapInStream, TestGapWhereItIsWritten). If the last partition was dropped, only the chain
// of seals shows it.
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
// # Reading order
//
// event.go, kind.go, internal/kinds, package domain, pattern.go, sqlstate.go, locks.sql, append.sql, stream.sql, streams.sql, times.sql,
// store.go, holder.go, activity.sql, notifier.go, notifier.sql, head.go, tasks.go, partitions.go, exclusive.go, gaps.go, gaps.sql,
// restore.go, restore.sql, erase.sql, erase.go, chain.go, canonical.go, seal.go, segments.go, verify.go, redact.go,
// checkpoint.go, prove.go, retention.go, retention.sql, compact.go, kept.go, archive.go, replica.go. Connections are in
// pgsession, and go through Survive, which notices failovers. Retries are in supervise.
package eventstore
