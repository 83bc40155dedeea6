// Package commands carries out what callers ask for: publish, poll, ack and the others.
//
// Its SQL functions check a command and append its events. In the same transaction they call
// functions of package projections, which change the state of the queues. In front of them the
// Broker validates requests, merges them into batches, and lets polls wait for messages.
//
// # Subjects
//
// This package has the SQL, the tests and the exported names. The Go code is in internal packages, whose
// methods Broker embeds. Read their documentation with, for example, go doc -all leat/commands/internal/publish.
//
//	catalog     Change, and the other methods of Declarations
//	configure   Configure
//	publish     Publish, PublishTx, and Durable Streams
//	deliver     Poll, Consume, Ack, Nack, Extend, Release
//	transact    Transact, and the failure policy of replication points
//	deadletter  Recover, PurgeDeadLetters, OpenCircuit, CloseCircuit
//	backlog     Purge, changes of waiting messages, Sweeper
//	republish   Republish
//	erase       Erase
//	usage       Use, Touch, DeleteUnused, Declared
//	access      sessions, tickets and secrets
//	audit       NoteRead
//	relay       Relayer
//	scheduler   publishes the schedules that are due
//
// They share core (the environment and the channel cache), stmt, check, policy, batch and telemetry.
//
// # Guarantees
//
//   - G3: a receipt that is no longer valid changes nothing (projections/settle.sql).
//   - G4: the messages of a FIFO key are ordered by commit, and only one delivery of a key is
//     in flight. A publish holds the append lock of the key when it draws positions
//     (projections/write.sql, claim.sql).
//   - G5: the transaction that dead-letters a message of a FIFO key also opens the circuit of
//     the key. The rest of the key follows the message (projections/circuits.sql; TestG5…).
//   - G7: the messages of a stream have gapless offsets in the order of their commits
//     (projections/write.sql; TestG7OffsetsInCommitOrder, TestG7RepeatableRead). Publishing to
//     a stream costs no more while a session holds an old snapshot
//     (TestF40HeldHorizonOfAStream).
//   - G8: if a message is refused, nothing of its request is stored. Payloads from SQL are
//     stored as the driver sent them, or refused (TestPayloadsFromSQL).
//   - Polls and consumers that wait for a queue at one broker get equal shares of its messages,
//     and take turns (TestPollsShareEvenly, TestPollsTakeTurns, TestConsumersShareEvenly).
//   - A claim reads at most 16 MiB of large payloads, but at least one message for each poll.
//     It releases the other messages (TestPollsOfLargeMessages).
//   - A broker that stops does not wait for callers that have left (TestStopAfterCallersLeft).
//   - An erasure removes a message and all its copies from the log and from all queues, and nothing
//     else (TestErase, TestEraseWaits).
//   - A republish publishes each message of its range once and in order, even if it was killed and
//     resumed (TestG2RepublishIsResumed, TestRepublishKeepsTheOrderOfKeys). Only one caller
//     runs a republish at a time (TestRepublishIsTakenOver). If a message has to wait for another
//     publish, no later message overtakes it (TestRepublishWaitsForPublishers).
//   - A Consumer never has more outstanding deliveries than its prefetch (TestFS5Prefetch). It
//     goes on when leases end (TestF02ConsumerDoesNotStarve). When it closes, it releases all
//     deliveries without counting an attempt (TestFS3CloseReleases).
//   - An Exclusive consumer has its queue alone at all brokers (TestExclusiveConsumer). Single consumers
//     get messages one after another, in the order in which they came (TestSingleConsumers).
//   - A queue with delete_after is deleted when nobody has used it for this time, and not earlier
//     (TestDeleteAfter).
//   - A queue with a limit never takes more publishes than it may, from any number of brokers and SQL
//     callers (TestLimitHoldsExactly). Nor has a routing key more messages in flight than the queue
//     allows (TestKeyConcurrency).
//   - A relay publishes each row of a table of Watermill's SQL publisher exactly once, and
//     stores its position in the same transaction. This holds if its session is killed
//     (TestRelayExactlyOnce), if rows are committed late (TestF26RelayLateCommits), and if the
//     table is restored into another cluster (TestRelayRestored). The relay stops at a row that
//     the channel refuses, until the row is skipped (TestRelayBadRow).
//
// # How it works
//
//	publish ─▶ validation ─▶ coalescer ─▶ one SQL call, one commit ─▶ answers
//	ack ─────▶ validation ─┐
//	                       ├▶ coalescer ─▶ a round: acks and claims in one commit
//	poll ────▶ dispatcher ─┘
//
// Batches: requests that arrive while a batch runs form the next batch. A lone caller never
// waits. Callers that were answered together get a moment to come back together (gatherer.go).
// If one request makes a batch fail, the broker repeats the batch request by request. A request
// that has to wait for a lock then gets a transaction of its own.
//
// Polls: the dispatcher of a queue claims messages for all polls that wait there. A poll that
// finds no message waits for a wake-up. The fallback check finds messages that came without a
// wake-up: each second it asks in one statement for all queues with waiting polls
// (TestOneLookForAllQueues). If a claim finds fewer messages than the polls want, leat_core.share
// divides them evenly. Under load each poll gets several messages in turn, because a delivery
// costs more than a message (flow.go). A Consumer, from which the API pushes messages, waits
// like a poll whenever it has room.
//
// One write path: the broker validates a publish and routes it by its compiled copy of the links
// (internal/routing). leat_core.write_messages locks, checks what only the database knows, appends and
// projects. If the copy was stale, that function routes the messages itself, as it does for SQL callers,
// and the broker reloads (TestPublishMeetsChanges).
//
// Direct delivery: if a queue is empty and a consumer waits, the publish reserves that consumer and delivers in
// its own transaction (deliver/reservation.go). The database refuses this whenever a claim could have another
// result (TestDirectDeliveryEqualsAClaim, TestDirectDeliveryOvertakesNothing).
//
// Streams: a stream is like a FIFO queue with a single key. A publish takes the append lock of
// the stream and reads the next offset from leat.stream_heads, so a stream has one writer at a
// time. A broker sends the publishes of a stream in one batch at a time. For publishes of other
// brokers it waits in line (leat_core.hold_keys). leat_core.trim_streams removes messages that exceed the
// retention.
//
// Versions: the same lock orders the version checks of a versioned stream (projections/versions.sql;
// TestVersionsAreLinearizable, in cmd/leat).
//
// Durable Streams: a request whose producer numbers it has a transaction of its own, which holds the stream. So the check
// of the number, the messages and the new number in leat.stream_producers belong together (durable.go).
//
// Limits: a queue with a limit takes one publish at a time, like a stream, and leat.queue_sizes has the
// number of its waiting messages (projections/limits.sql). Rates are kept in memory: each broker has an
// equal share (rates.go). When the settings of a channel change, all brokers read them again.
//
// Uses: leat.queue_uses has the number of consumers that each broker has for a queue. A broker writes it when
// consumers come and go, and compares it each second. Polls and declarations are noted only for queues with
// delete_after, and rarely. A consumer registers durably. unused.sql decides whether a channel is in use, and does
// not count outages as idle time (TestDeletionNeedsProof).
//
// Wake-ups: each commit is reported to eventstore.Notifier, which wakes the waiting polls of
// this broker and of the others.
//
// Dead letters are recovered, redriven and removed in pages; a FIFO key is always in one
// transaction (projections/dead_letters.sql). A page does not wait for locks. It skips dead
// letters that another transaction holds, and the command tries them again.
//
// Republishes: a republish publishes a range of the past again. It reads only the log, not the queue
// views (republish.sql). Each page takes its messages in the order of the log, or of a stream's
// offsets, and publishes them through leat_core.write_messages. The same transaction stores in leat.republishes
// where the next page begins. That table is the view of the republish.* events. Each resume gives
// the republish a new run number, and a caller with an older number is refused.
//
// Circuits: an opening moves all waiting messages of the key to the dead letters in one
// statement. A transaction that changes a circuit holds the lock of the key's row in
// leat.lanes. A publish reads the circuit after it has taken the append lock of the key. The
// opening only tries to take that lock, so an open publish never delays a nack. The messages of
// such a publish arrive late ("late_arrivals"): they are never delivered, and the Sweeper moves
// them to the dead letters. After the cool-down the Sweeper also delivers one dead letter as a
// probe. If the probe is acked, it recovers the other dead letters.
//
// Relays: a relay reads rows by (transaction_id, offset), as Watermill's subscribers do. It
// reads only rows that are older than the oldest running transaction of the database. So a long
// transaction delays it, unless the relay deletes the rows that it has moved. Such a relay
// needs no position.
//
// A table that was restored into another cluster has transaction ids of the old cluster. A
// relay notices this by the cluster's identifier, or because its position is ahead of all
// transactions. Then it first goes through the rows that are in the table. By its old position
// and the greatest offset that it has moved, it finds the rows that are left
// (leat_core.place_relay). Every broker runs all relays, and the lock of a relay's row lets one
// broker at a time work on it.
//
// Schedules: every broker looks each second for schedules that are due. One transaction publishes the
// message and moves the schedule on, while it holds the row of the schedule. So each time has one
// message (TestG2ScheduleKilled, TestScheduleAfterADowntime).
//
// # When things fail
//
// While the queue views are lost, each function that needs them raises LE001. A publish then
// only appends to the log. The Sweepers of all brokers do the work that depends on time:
// leases, delays and expiry. Each of them skips rows that another Sweeper has locked.
//
// # Reading order
//
// channel.sql, surface_publish.sql, settle.sql, republish.sql, erase.sql, surface.sql, relay.sql, then broker.go,
// and in internal: core, batch, publish, deliver.
package commands
